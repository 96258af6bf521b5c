package container_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"sync"
	"testing"
	"testing/iotest"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/cluster/internal/testing/sessiontest"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"golang.org/x/sys/unix"
)

// commandPod is a pod that idles, for commands.
type commandPod struct {
	*machine
	name string
}

func (m *machine) putCommandPod(name string, p workload.Pod) commandPod {
	m.Helper()
	m.put(name, "touch /shared/began-"+name+idle, p)
	m.awaitPod(name, isReady)
	m.awaitFile("began-" + name) // from then on it ends on SIGTERM
	return commandPod{m, name}
}

// calls returns a session of the machine's present client.
func (p commandPod) calls() *session.Session { return p.Session("default/" + p.name) }

// ctx ends with the node's program, for whose return the client would wait.
func (p commandPod) ctx() context.Context {
	ctx, cancel := context.WithCancel(p.machine.ctx())
	ended := p.ended
	go func() { <-ended; cancel() }()
	return ctx
}

// commandOf is shell for a session, which expands nothing.
func commandOf(script string) session.Command {
	args := shell("")
	args[2] += script
	return session.Command{Args: args}
}

func (p commandPod) runFor(c session.Command) (string, error) {
	var out strings.Builder
	err := p.calls().Run(p.ctx(), c, session.Streams{Stdout: &out, Stderr: &out})
	return out.String(), err
}

func (p commandPod) wantRun(c session.Command, want string) {
	p.Helper()
	if got, err := p.runFor(c); got != want || err != nil {
		p.Errorf("%+v gives %q, %v; want %q", c, got, err, want)
	}
}

func (p commandPod) launch(id string, c session.Command) {
	p.Helper()
	p.ok(nil, p.calls().Start(p.ctx(), id, c))
}

func (p commandPod) attachFor(id string, opts session.AttachOptions) (output string, next int64, err error) {
	var out strings.Builder
	opts.Stdout, opts.Stderr = &out, &out
	next, err = p.calls().Attach(p.ctx(), id, opts)
	return out.String(), next, err
}

func (p commandPod) wantAttach(id string, opts session.AttachOptions, want string, code int) {
	p.Helper()
	got, next, err := p.attachFor(id, opts)
	if got != want || next != opts.Offset+int64(len(want)) || exitCode(err) != code && (err != nil || code != 0) {
		p.Errorf("%s from %d gives %.200q, %d, %v; want %.200q and code %d",
			id, opts.Offset, got, next, err, want, code)
	}
}

// follow attaches beside the test, with input.
func (p commandPod) follow(id string, opts session.AttachOptions) *execCall {
	ctx, cancel := context.WithCancel(p.ctx())
	call := &execCall{m: p.machine, cancel: cancel, done: make(chan error, 1)}
	opts.Stdin, call.input = io.Pipe()
	opts.Stdout, opts.Stderr = call, call
	p.Cleanup(func() { cancel(); call.input.Close() })

	go func() {
		_, err := p.calls().Attach(ctx, id, opts)
		call.done <- err
	}()
	return call
}

func (p commandPod) awaitEnd(id string) (status session.CommandStatus) {
	p.Helper()
	p.await("the end of "+id, func() bool {
		for _, s := range must(p.calls().Commands(p.ctx())) {
			if s.ID == id {
				status = s
			}
		}
		return !status.Ended.IsZero()
	})
	return status
}

func (p commandPod) wantMatch(err, want error) {
	p.Helper()
	if !errors.Is(err, want) {
		p.Errorf("the error is %v; want %v", err, want)
	}
}

func (p commandPod) wantRefused(err error, field string) {
	p.Helper()
	if e, ok := errors.AsType[*clusterparts.FieldError](err); !ok || e.Path != field {
		p.Errorf("the error is %v; want one for %s", err, field)
	}
}

// removeCommands also waits until no command has a file, and "sleep 3601" has ended.
func (p commandPod) removeCommands() {
	p.Helper()
	for _, status := range must(p.calls().Commands(p.ctx())) {
		p.ok(nil, p.calls().Remove(p.ctx(), status.ID))
	}

	p.awaitNil(func() error {
		var left []string
		for _, prefix := range []string{"command", "exec", "spawn", "runtime"} {
			left = append(left, p.glob("pods/*/*/"+prefix+"-*")...)
		}
		if len(left) > 0 || findProcess("sleep 3601") != 0 {
			return fmt.Errorf("left: %q and %v", left, listProcesses())
		}
		return nil
	})
}

func TestCommandHasItsVariablesDirectoryAndUser(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) {
		m.start()
		p := m.putCommandPod("a", workload.Pod{Env: map[string]string{"KEPT": "kept", "WORD": "old"}})
		c := commandOf(`echo $KEPT $(env | grep -e WORD -e ^GO) $(pwd)`)
		c.Env, c.WorkDir = map[string]string{"WORD": "$(KEPT)", "LISTEN_FDS": "9"}, "/etc"
		p.wantRun(c, "kept WORD=$(KEPT) /etc\n")

		secret := map[string]string{"TOKEN": "hunter22"}
		for _, c := range []session.Command{
			{Args: []string{"hunter22"}, Env: secret},
			{Args: []string{"true"}, Env: secret, WorkDir: "/hunter22"},
		} {
			_, err := p.runFor(c)
			for _, err := range []error{err, p.calls().Start(m.ctx(), "x", c)} {
				if exitCode(err) != 126 || strings.Contains(err.Error(), "hunter22") {
					m.Errorf("%+v gives %v", c, err)
				}
			}
		}
		m.equal("the number of commands", len(must(p.calls().Commands(m.ctx()))), 0)
		p.removeCommands()

		if userns.Current().HasUser(1234) {
			p.checkUsers()

			guarded := m.putCommandPod("b", workload.Pod{Security: workload.Security{User: new(1000), NonRoot: true}})
			for _, c.User = range []string{"root", "0", "00", "0:1001", "4294967296", "-1"} {
				_, err := guarded.runFor(c)
				p.wantRefused(err, "User")
			}
		}
	})
}

func (p commandPod) checkUsers() {
	p.wantRun(commandOf("echo new:x:1234:55::/new:/bin/sh >>/etc/passwd; echo extra:x:77:new >/etc/group"), "")
	c := commandOf(`echo $(id -u) $(id -G) $HOME $(grep -E '^(CapEff|Seccomp):' /proc/self/status) >/dev/stdout`)
	accounts := map[string]string{"new": "1234 55 77 /new", "app:extra": "1000 77 /home/app", "9:9": "9 9 /"}
	for user, want := range accounts {
		c.User = user
		p.wantRun(c, want+" CapEff: 0000000000000000 Seccomp: 2\n")
	}

	c.User = "new"
	p.launch("user", c)
	p.wantAttach("user", session.AttachOptions{}, "1234 55 77 /new CapEff: 0000000000000000 Seccomp: 2\n", 0)

	check(os.WriteFile(p.Dir+"/passwd", []byte("new:x:1234:55::/new:/bin/sh\n"), 0o644))
	for _, replace := range []string{"ln -s " + p.Dir + "/passwd", "mkfifo", "truncate -s 1G"} {
		p.wantRun(commandOf("rm /etc/passwd; "+replace+" /etc/passwd"), "")
		_, err := p.runFor(c)
		p.wantRefused(err, "User")
	}

	p.wantRun(commandOf("ln -sf /proc/version /etc/passwd"), "")
	if _, err := p.runFor(c); !strings.Contains(fmt.Sprint(err), "/etc/passwd is a file of the kernel") {
		p.Errorf("with a link into /proc: %v", err)
	}

	p.launch("user", c) // a repetition needs no user
}

func TestContainersKeepTheRulesOfSessions(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.start()
		sessiontest.Check(m.ctx(), m.T, m.putCommandPod("a", workload.Pod{}).calls())
	})
}

func TestCommandsInAUserNamespace(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) {
		m.useUserNamespaces(1)
		m.start()
		p := m.putCommandPod("a", workload.Pod{Security: ownUsers, ReapOrphans: true})
		p.checkInput()
		p.checkTerminal()
		p.checkSignals()
		p.checkUsers()
	})
}

func TestStartedCommands(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) {
		m.start()
		p := m.putCommandPod("a", workload.Pod{})
		p.checkRepeatedStart()
		p.checkInput()
		p.checkTerminal()
		p.checkSignals()
		p.removeCommands()

		p.launch("last", session.Command{Args: []string{"cat"}, OpenStdin: true})
		call := p.follow("last", session.AttachOptions{})
		call.say("here")
		call.expect("here")

		unix.Kill(m.awaitProcess("sleep 3600"), unix.SIGKILL)
		if err := <-call.done; exitCode(err) != 137 {
			p.wantMatch(err, state.ErrNotRunning)
		}

		m.awaitPod("a", hasSucceeded)
		p.wantMatch(p.calls().Start(m.ctx(), "late", commandOf("")), state.ErrNotRunning)
	})
}

func (p commandPod) checkRepeatedStart() {
	c := commandOf("echo ran >>/runs; echo one; await go; echo two >&2; exit 3")
	var callers sync.WaitGroup
	for range 8 {
		callers.Go(func() { p.wantMatch(p.calls().Start(p.ctx(), "x", c), nil) })
	}
	callers.Wait()
	p.wantMatch(p.calls().Start(p.ctx(), "x", commandOf("true")), fs.ErrExist)

	p.await("the first line", func() bool { return must(p.calls().Commands(p.ctx()))[0].Written == 4 })
	p.wantAttach("x", session.AttachOptions{Offset: 1, NoWait: true}, "ne\n", 0)
	_, _, err := p.attachFor("x", session.AttachOptions{Offset: 5})
	p.wantRefused(err, "Offset")
	_, _, err = p.attachFor("x", session.AttachOptions{Stdin: strings.NewReader("")})
	p.wantRefused(err, "Stdin")

	p.touch("go")
	p.wantAttach("x", session.AttachOptions{Offset: 2}, "e\ntwo\n", 3)
	p.wantAttach("x", session.AttachOptions{Offset: 8, NoWait: true}, "", 3)

	var stderr strings.Builder
	p.calls().Attach(p.ctx(), "x", session.AttachOptions{Stderr: &stderr})
	p.equal("the standard error", stderr.String(), "two\n")

	p.launch("x", c)
	p.wantRun(commandOf("cat /runs"), "ran\n")
}

// The input outlasts a connection that breaks, and ends although another writer is attached.
func (p commandPod) checkInput() {
	p.launch("closed", session.Command{Args: []string{"cat"}})
	p.wantAttach("closed", session.AttachOptions{}, "", 0)

	p.launch("cat", session.Command{Args: []string{"cat"}, OpenStdin: true})
	broken := p.follow("cat", session.AttachOptions{CloseStdin: true})
	broken.say("one")
	broken.expect("one\n")
	broken.cancel()
	p.wantMatch(<-broken.done, context.Canceled)

	_, _, err := p.attachFor("cat", session.AttachOptions{Stdin: iotest.ErrReader(fs.ErrClosed), CloseStdin: true})
	p.wantMatch(err, fs.ErrClosed)

	other := p.follow("cat", session.AttachOptions{})
	other.say("two")
	other.expect("one\ntwo\n")

	text := strings.Repeat("0123456\x00\xff", 100_000)
	p.wantAttach("cat", session.AttachOptions{Offset: 8, Stdin: strings.NewReader(text), CloseStdin: true}, text, 0)
	p.wantMatch(<-other.done, nil)
}

func (p commandPod) checkTerminal() {
	p.launch("shell", session.Command{Args: []string{"sh"}, TTY: true})
	sizes := make(chan workload.TerminalSize, 1)
	sizes <- workload.TerminalSize{Width: 101, Height: 33}

	first := p.follow("shell", session.AttachOptions{Resize: sizes})
	first.say(`code=4; until [ "$(stty size)" = "33 101" ]; do sleep 0.02; done; echo is $TERM`)
	first.expect("is xterm\r\n")
	first.cancel()
	<-first.done

	second := p.follow("shell", session.AttachOptions{})
	second.say("exit $code")
	p.equal("the exit code in a terminal", exitCode(<-second.done), 4)
}

func (p commandPod) checkSignals() {
	p.launch("group", commandOf("trap 'wait; exit 5' TERM; sleep 3601 & wait"))
	p.awaitProcess("sleep 3601")
	p.ok(nil, p.calls().Signal(p.ctx(), "group", 15))
	p.equal("the exit code", p.awaitEnd("group").Code, 5)
	p.ok(nil, p.calls().Signal(p.ctx(), "group", 9))

	p.launch("tree", commandOf("(setsid sleep 3601 &); sleep 3602"))
	p.awaitProcess("sleep 3601")
	p.removeCommands()

	p.ok(nil, p.calls().Remove(p.ctx(), "tree"))
	p.wantMatch(p.calls().Signal(p.ctx(), "tree", 15), session.ErrNoCommand)
	_, _, err := p.attachFor("tree", session.AttachOptions{})
	p.wantMatch(err, session.ErrNoCommand)
}

func TestCommandsAndTheirOutputAreBounded(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.start()
		p := m.putCommandPod("a", workload.Pod{})
		c := commandOf("echo; await attached; head -c 50000000 /dev/zero; echo end")
		c.MaxOutput = 64 << 10
		p.launch("loud", c)

		w := stalledWriter{make(chan struct{}, 1), make(chan struct{})}
		defer close(w.release)
		go p.calls().Attach(m.Context(), "loud", session.AttachOptions{Stdout: w})
		<-w.began
		m.touch("attached")

		status := p.awaitEnd("loud")
		m.equal("the bytes written", status.Written, int64(50_000_005))
		if size := must(os.Stat(m.glob("pods/*/*/command-loud.out")[0])).Size(); size > c.MaxOutput*9/8+32 {
			m.Errorf("the output takes %d bytes", size)
		}

		_, next, err := p.attachFor("loud", session.AttachOptions{Offset: status.Dropped - 1})
		p.wantMatch(err, session.ErrDropped)
		p.wantAttach("loud", session.AttachOptions{Offset: next}, strings.Repeat("\x00", 64<<10-4)+"end\n", 0)

		for i := range session.MaxCommands - 1 {
			p.launch(fmt.Sprintf("%064d", i), commandOf(""))
		}
		p.wantMatch(p.calls().Start(m.ctx(), "more", commandOf("")), session.ErrLimit)
		m.equal("the last command", must(p.calls().Commands(m.ctx()))[session.MaxCommands-1], status)
		m.ok(nil, p.calls().Remove(m.ctx(), "loud"))
		p.launch("more", commandOf(""))
	})
}

func TestCommandsOutputCountsForThePodsDisk(t *testing.T) {
	scale.Nightly(t)
	m := newMachine(t, "crun")
	m.start()
	p := m.putCommandPod("a", limitedTo("ephemeral-storage", 2<<20))
	p.launch("loud", commandOf("head -c 3000000 /dev/zero"))
	m.awaitPod("a", isEvictedWith("MiB in the output of its commands"))
}

func TestFullDiskBlocksNoCommand(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.require(!userns.Current().Nested, "root")
	m.mountOver(m.Runtime.Dir, "-t", "tmpfs", "-o", "size=8m", "tmpfs")
	m.load(archiveOf(busybox, ""))
	m.start()

	p := m.putCommandPod("a", workload.Pod{})
	c := commandOf("head -c 20000000 /dev/zero; echo end; exit 3")
	c.MaxOutput = 64 << 20
	p.launch("loud", c)

	m.equal("whether output is dropped", p.awaitEnd("loud").Dropped > 0, true)
	p.wantAttach("loud", session.AttachOptions{Offset: 20_000_000}, "end\n", 3)
	p.launch("loud", c)
	p.removeCommands()
	p.wantRun(commandOf("echo room"), "room\n")
}

func TestReapOrphans(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) {
		m.start()
		guards := workload.Security{ReadOnlyRoot: true, NoNewPrivileges: true, DropCapabilities: []string{"ALL"}}
		m.put("a", "", workload.Pod{Command: []string{"sleep", "3600"}, ReapOrphans: true, Security: guards})
		m.put("terminal", "read code; exit $code", workload.Pod{ReapOrphans: true, TTY: true, Stdin: true})
		m.equal("what is not enforced", len(m.awaitPod("a", isReady).Unenforced), 0)

		m.exec("a", "sleep 3601 >&- 2>&- &")
		orphan := m.awaitProcess("sleep 3601")
		m.kill(orphan)
		m.await("the end of the zombie", func() bool { _, exists := listProcesses()[orphan]; return !exists })

		m.awaitProcess("sleep 3600")
		check(unix.Kill(m.awaitProcess("/dev/.init sleep 3600"), unix.SIGTERM)) // as process 1, sleep would ignore it
		m.equal("the exit code", m.awaitPod("a", hasFailed).Exit.Code, 143)

		m.awaitPod("terminal", isReady)
		m.begin("terminal", state.ExecOptions{TTY: true}).say("7")
		m.equal("the exit code in a terminal", m.awaitPod("terminal", hasFailed).Exit.Code, 7)
	})
}

func TestOtherRunnerDoesNotClaimToReapOrphans(t *testing.T) {
	m := newMachine(t, "crun")
	m.start()

	p, _, err := workload.PodFromManifest(workload.PodToManifest(workload.Pod{
		Name:        "a",
		Command:     []string{"sleep", "3600"},
		ReapOrphans: true,
	}))
	m.ok(nil, err)
	m.ok(m.Pods.Put(m.ctx(), "default/a", p)) // without an image it is a process
	m.equal("what is not enforced", fmt.Sprint(m.awaitPod("a", isReady).Unenforced), "[reapOrphans]")
}
