package keeper

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// A keeper is upgraded by an exec of the node's program. It stays the same process, and so the parent that gets the
// exit codes. All else goes over in a handover.
const (
	// opUpgrade is answered with the PID if the keeper stays as it is. Otherwise the exec ends the connection.
	opUpgrade   = "upgrade"
	fileProgram = "program"

	trialName   = processName + "-trial" // the command line of a program that only reads a handover
	trialPassed = "the handover is understood"

	// upgradePatience bounds the wait for a quiet moment, and the trial. Both together fit into answerPatience.
	upgradePatience = 10 * time.Second
)

// Upgrade makes a running keeper go on with this program, and must precede all other calls. After an error the keeper
// still serves, with the program that it had.
func (c *Client) Upgrade() error {
	conn, err := net.DialUnix("unixpacket", nil, c.socket())
	if isNobodyThere(err) {
		return nil
	} else if err != nil {
		return fmt.Errorf("calling it: %w", err)
	}
	defer conn.Close()

	program, err := os.OpenFile("/proc/self/exe", unix.O_PATH, 0)
	if err != nil {
		return fmt.Errorf("opening this program: %w", err)
	}
	defer program.Close()

	var reply message
	_ = conn.SetDeadline(time.Now().Add(answerPatience))
	if err = send(conn, message{Op: opUpgrade, files: files{fileProgram: program}}); err == nil {
		reply, err = receive(conn)
	}

	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		return errors.New("it does not answer")
	case err == nil && reply.Event.PID == 0: // stored: v0.4.0
		return errors.New("its version cannot hand containers over")
	}

	// Without a reply it has this program now, or has died, and then the next keeper has it.
	return reply.Event.err()
}

// KillKeeper ends the keeper. The next call starts one of this program.
func (c *Client) KillKeeper() error { return killProcesses(c.dir.findKeepers()) }

func (s *server) serveUpgrade(c *net.UnixConn, program *os.File) {
	s.checkSocket() // the client may have found it in a directory that was moved

	var reply Event
	if !isOwnProgram(program) || hasReplacedLibrary() {
		reply = lastEvent(s.upgrade(whileConnected(c), program))
	}

	reply.PID = os.Getpid()
	answer(c, reply)
}

func isOwnProgram(program *os.File) bool {
	theirs, err := program.Stat()
	own, ownErr := os.Stat("/proc/self/exe")
	return err == nil && ownErr == nil && os.SameFile(theirs, own)
}

// hasReplacedLibrary is true after an update of libc, in a program that is linked to it.
func hasReplacedLibrary() bool {
	mappings, _ := os.ReadFile("/proc/self/maps") // then none is known
	for line := range strings.SplitSeq(string(mappings), "\n") {
		if strings.Contains(line, ".so") && strings.HasSuffix(line, procfs.DeletedSuffix) {
			return true
		}
	}
	return false
}

// upgrade returns only if it fails, and the keeper then goes on as before. ctx ends when the client has given up.
func (s *server) upgrade(ctx context.Context, program *os.File) error {
	for began := time.Now(); !s.busy.TryLock(); {
		if time.Since(began) > upgradePatience || !retry.Sleep(ctx, time.Millisecond) {
			return errors.New("it is busy with a container that does not start or end")
		}
	}
	defer s.busy.Unlock()

	// From here on output waits in its pipes, and a child that ends stays a zombie.
	s.output.Lock()
	defer s.output.Unlock()
	s.reaper.mu.Lock()
	defer s.reaper.mu.Unlock()

	var passed passedFiles
	defer passed.close()

	variable, err := s.writeHandover(&passed)
	if err != nil {
		return fmt.Errorf("writing its handover: %w", err)
	}
	s.reach("upgrade prepared")

	env := append(os.Environ(), variable)
	if err := tryProgram(ctx, program, env); err != nil {
		return fmt.Errorf("trying the new program: %w", err)
	}
	s.reach("upgrade tried")

	return os.NewSyscallError("exec", unix.Exec(fdPath(program), os.Args, env))
}

// tryProgram lets a child read the handover first, since there is no way back from an exec. The caller holds the
// reaper's lock, or the reaper would take the child's status.
func tryProgram(ctx context.Context, program *os.File, env []string) error {
	ctx, cancel := context.WithTimeout(ctx, upgradePatience)
	defer cancel()

	cmd := exec.CommandContext(ctx, fdPath(program))
	cmd.Args, cmd.Env, cmd.WaitDelay = []string{trialName}, env, time.Second

	output, err := cmd.CombinedOutput()
	if err != nil {
		return fmt.Errorf("%w: %.300s", err, output)
	}
	if !strings.HasSuffix(string(output), trialPassed) {
		return errors.New("it has not read the handover")
	}

	return nil
}

// runTrial is the other side of tryProgram, and does not return.
func runTrial() {
	if AfterStep != nil {
		AfterStep("upgrade on trial")
	}
	if _, err := readHandover(); err != nil {
		exit(err)
	}

	fmt.Fprint(os.Stdout, trialPassed)
	os.Exit(0)
}
