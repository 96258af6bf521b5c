package keeper

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// runtimePatience is how long one call of the runtime may take. Only one that hangs needs so long.
const runtimePatience = 2 * time.Minute

// runtimeError is what the runtime has said of a call that failed.
type runtimeError string

func (e runtimeError) Error() string { return string(e) }

// stateDir is where the runtime keeps its own files.
func (r *run) stateDir() string {
	return filepath.Join(r.server.dir.runtimes(), filepath.Base(r.plan.Runtime))
}

// callRuntime runs a command of the runtime to its end. Of stdio, what is missing is the null device.
func (r *run) callRuntime(ctx context.Context, stdio files, args ...string) error {
	return r.callMarkedRuntime(ctx, 0, stdio, args...)
}

func (r *run) callMarkedRuntime(ctx context.Context, mark Mark, stdio files, args ...string) error {
	ctx, cancel := context.WithTimeout(ctx, runtimePatience)
	defer cancel()

	log := r.path(runtimeLogPrefix + rand.Text()[:8] + ".log")
	defer os.Remove(log) //nolint:errcheck // it goes with the run's directory

	// The environment is not the keeper's: the runtimes act on variables such as NOTIFY_SOCKET and LISTEN_FDS.
	attributes := &syscall.ProcAttr{Dir: "/", Env: []string{"PATH=" + os.Getenv("PATH")}, Sys: &syscall.SysProcAttr{}}
	if args[0] == "create" || args[0] == "pause" || args[0] == "resume" {
		// Its thread is locked. The next keeper must not find a container that is still being changed.
		attributes.Sys.Pdeathsig = unix.SIGKILL
	}

	program := filepath.Base(r.plan.Runtime)
	if args[0] == "exec" && program == "runc" {
		// It lives too briefly to gain from more threads or a collection. The command gets neither variable.
		attributes.Env = append(attributes.Env, "GOMAXPROCS=1", "GOGC=off")
	}

	nothing := r.server.null
	if r.plan.FirstID != 0 && (args[0] == "create" || args[0] == "exec") {
		pipe, err := openEmptyPipe()
		if err != nil {
			return err
		}
		defer pipe.Close()
		nothing = pipe
	}

	for _, name := range []string{fileStdin, fileStdout, fileStderr} {
		attributes.Files = append(attributes.Files, uintptr(descriptor(cmp.Or(stdio[name], nothing))))
	}

	started := func(*process) {}
	if args[0] == "exec" && (program == "crun" || program == "runc") {
		held, err := holdCommand(args)
		if err != nil {
			return err
		}
		defer held.close()

		attributes.Files = append(attributes.Files, uintptr(descriptor(held.reader)))
		started = func(p *process) {
			if program == "crun" {
				held.prepareCrun(p)
			}
			held.release()
		}
	}

	argv := slices.Concat([]string{r.plan.Runtime, "--root", r.stateDir(), "--log", log, "--log-format", "json"},
		r.plan.Flags, args)

	p, err := r.server.reaper.track(func() (int, error) { return syscall.ForkExec(r.plan.Runtime, argv, attributes) })
	if err != nil {
		return runtimeError(fmt.Sprintf("%s: %v", r.plan.Runtime, err))
	}
	defer context.AfterFunc(ctx, func() { p.signal(unix.SIGKILL) })()

	mark.setOn(p)
	started(p)
	r.server.reach("runtime " + args[0])
	<-p.ended
	if p.exit.Code == 0 {
		return nil
	}
	if ctx.Err() != nil {
		return fmt.Errorf("%s %s: %w", program, args[0], context.Cause(ctx))
	}

	status := fmt.Sprint(args[0], " ended with status ", p.exit.Code)
	return runtimeError(program + ": " + cmp.Or(lastError(log), status))
}

func lastError(log string) (text string) {
	data, _ := os.ReadFile(log) // it may have written none
	for line := range strings.Lines(string(data)) {
		var entry struct{ Level, Msg string }
		if json.Unmarshal([]byte(line), &entry) == nil && (entry.Level == "error" || entry.Level == "fatal") {
			text = entry.Msg
		}
	}
	return text
}

// spawn runs the runtime's create or exec, which leave a process behind. With tty it also returns that one's terminal.
// name is from newSpawnName, and the caller removes the file with pidSuffix.
func (r *run) spawn(
	ctx context.Context, name string, mark Mark, stdio files, tty bool, args ...string,
) (p *process, terminal *os.File, err error) {
	pidFile := r.path(name + pidSuffix)
	args = append(args, "--pid-file", pidFile)
	var console *net.UnixListener
	if tty {
		dir, err := os.Open(r.dir)
		if err != nil {
			return nil, nil, fmt.Errorf("making the socket for a terminal: %w", err)
		}
		defer dir.Close()

		console, err = net.ListenUnix("unix", &net.UnixAddr{Name: shortPath(dir, name)})
		if err != nil {
			return nil, nil, fmt.Errorf("making the socket for a terminal: %w", err)
		}
		defer console.Close()

		args = append(args, "--console-socket", shortPath(dir, name))
	}

	p, err = r.server.reaper.track(func() (int, error) {
		if err := r.callMarkedRuntime(ctx, mark, stdio, append(args, r.ref.ID())...); err != nil {
			return 0, err
		}
		if pid := readPID(pidFile); pid != 0 {
			return pid, nil
		}
		return 0, runtimeError(filepath.Base(r.plan.Runtime) + " has written no pid")
	})

	if err == nil && tty {
		terminal, err = receiveTerminal(console)
		if err != nil {
			p.signal(unix.SIGKILL)
			return nil, nil, fmt.Errorf("getting the terminal from the runtime: %w", err)
		}
	}

	return p, terminal, err
}

func receiveTerminal(console *net.UnixListener) (*os.File, error) {
	deadline := time.Now().Add(10 * time.Second) // the runtime has sent it before it ended
	_ = console.SetDeadline(deadline)

	c, err := console.AcceptUnix()
	if err != nil {
		return nil, err
	}
	defer c.Close()

	_ = c.SetDeadline(deadline)
	_, fds, err := receivePacket(c)
	if err != nil || len(fds) == 0 {
		return nil, cmp.Or(err, errors.New("no descriptor"))
	}

	err = unix.SetNonblock(fds[0], true)
	return os.NewFile(uintptr(fds[0]), fileTerminal), err
}
