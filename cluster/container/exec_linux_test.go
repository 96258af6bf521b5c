package container_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"golang.org/x/sys/unix"
)

// execCall is a call of Exec that runs beside the test.
type execCall struct {
	m      *machine
	input  *io.PipeWriter
	cancel func()
	done   chan error

	mu     sync.Mutex
	output []byte
}

func (m *machine) begin(name string, o cluster.ExecOptions) *execCall {
	ctx, cancel := context.WithCancel(m.ctx())
	s := &execCall{m: m, cancel: cancel, done: make(chan error, 1)}
	o.Stdin, s.input = io.Pipe()
	o.Stdout, o.Stderr = s, s
	m.Cleanup(func() { cancel(); s.input.Close() })
	go func() { s.done <- m.Exec(ctx, "default/"+name, o) }()
	return s
}

func (s *execCall) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.output = append(s.output, p...)
	return len(p), nil
}

func (s *execCall) say(line string) { must(io.WriteString(s.input, line+"\n")) }

func (s *execCall) expect(text string) {
	s.m.Helper()
	s.m.awaitNil(func() error {
		s.mu.Lock()
		defer s.mu.Unlock()
		if !bytes.Contains(s.output, []byte(text)) {
			return errors.New("the output lacks " + text + ": " + string(s.output))
		}
		return nil
	})
}

func exitCode(err error) int {
	if exit, ok := errors.AsType[*state.ExitError](err); ok {
		return exit.Code
	}
	return -1
}

func TestExec(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.start()
		m.put("a", idle, workload.Pod{
			Env:      map[string]string{"WORD": "value"},
			WorkDir:  "/etc",
			Security: workload.Security{NoNewPrivileges: true},
		})
		m.awaitPod("a", isReady)
		const confinement = "grep -E '^(Cap|Seccomp:|NoNew|Uid|Gid)' /proc/"
		m.equal("the confinement", m.exec("a", confinement+"self/status"), m.exec("a", confinement+"1/status"))

		var stdout, stderr bytes.Buffer
		input := strings.Repeat("0123456789\x00\n", 200_000)
		err := m.Exec(m.ctx(), "default/a", cluster.ExecOptions{
			Command: []string{"sh", "-c", "cat; echo $WORD $(pwd) >/dev/stderr; exit 3"},
			Stdin:   strings.NewReader(input),
			Stdout:  &stdout,
			Stderr:  &stderr,
		})

		m.equal("the exit code", exitCode(err), 3)
		m.equal("whether the output is the input", stdout.String() == input, true)
		m.equal("the standard error", stderr.String(), "value /etc\n")

		err = m.Exec(m.ctx(), "default/a", cluster.ExecOptions{Command: []string{"nothing"}})
		if code := exitCode(err); code != 126 && code != 127 || !strings.Contains(err.Error(), "nothing") {
			m.Errorf("a missing program: %v (%d)", err, code)
		}

		sizes := make(chan workload.TerminalSize, 1)
		sizes <- workload.TerminalSize{Width: 101, Height: 33}
		s := m.begin("a", cluster.ExecOptions{Command: []string{"sh"}, TTY: true, Resize: sizes})
		s.say(`until [ "$(stty size)" = "33 101" ]; do sleep 0.02; done; echo $TERM on $(tty)`)
		s.expect("xterm on /dev/pts/0\r\n")
		s.say("sleep 3601")
		m.awaitProcess("sleep 3601")
		s.say("\x03")
		m.await("the effect of Ctrl-C", func() bool { return findProcess("sleep 3601") == 0 })
		s.say("exit 4")
		m.equal("the exit code in a terminal", exitCode(<-s.done), 4)
	})
}

func TestExecEndsWithItsProcess(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.start()
		m.put("a", idle, workload.Pod{})
		m.awaitPod("a", isReady)
		m.equal("the output", m.exec("a", "sleep 3601 & echo done"), "done\n") // its child keeps the pipes open

		s := m.begin("a", cluster.ExecOptions{
			Command: []string{"sh", "-c", "(sleep 3602 &); setsid sleep 3603 & sleep 3604"},
		})

		children := []string{"sleep 3602", "sleep 3603", "sleep 3604"}
		for _, child := range children {
			m.awaitProcess(child)
		}

		s.cancel()
		for _, child := range children {
			m.await("the end of "+child, func() bool { return findProcess(child) == 0 })
		}

		m.awaitProcess("sleep 3601")

		s = m.begin("a", cluster.ExecOptions{Command: []string{"sleep", "3605"}})
		m.awaitProcess("sleep 3605")
		m.remove("a")
		if <-s.done == nil {
			m.Error("a command has succeeded although its container has ended")
		}
	})
}

func TestStdinOnceEndsWithTheFirstInput(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.start()
		m.put("a", "(while echo tick; do sleep 0.05; done) & cat; exit 5", workload.Pod{Stdin: true, StdinOnce: true})
		m.awaitPod("a", isReady)
		m.awaitExec("a")
		onlooker := stalledWriter{make(chan struct{}, 1), make(chan struct{})}
		defer close(onlooker.release)

		go m.Exec(m.Context(), "default/a", cluster.ExecOptions{Stdout: onlooker})
		m.await("the first output", func() bool { return len(onlooker.began) > 0 })
		first := m.begin("a", cluster.ExecOptions{})
		first.say("one")
		first.expect("one")
		first.input.Close()
		m.equal("the exit code", m.awaitPod("a", hasFailed).Exit.Code, 5)
		m.equal("the result", <-first.done, nil)
	})
}

func TestAttach(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.start()
		const script = `while read word && [ $word != end ]; do echo "<$word>"; echo "[$word]" >&2; done; stty size; exit 5`
		pods := map[string]bool{"pipes": false, "terminal": true}
		for name, tty := range pods { // a node that is started again may place none until its last lease has ended
			m.put(name, script, workload.Pod{Stdin: true, TTY: tty})
			m.awaitPod(name, isReady)
		}

		for name, tty := range pods {
			m.awaitExec(name)
			first := m.begin(name, cluster.ExecOptions{TTY: tty})
			first.say("one")
			first.expect("<one>")
			first.expect("[one]")
			first.input.Close() // that is not the end of the container's input
			first.cancel()
			<-first.done

			m.stop(unix.SIGTERM)
			m.start()
			m.awaitExec(name)
			sizes := make(chan workload.TerminalSize, 1)
			sizes <- workload.TerminalSize{Width: 101, Height: 33}
			second := m.begin(name, cluster.ExecOptions{TTY: tty, Resize: sizes})
			second.say("two")
			second.expect("[two]")
			if tty {
				m.exec(name, `until [ "$(stty -F /dev/pts/0 size)" = "33 101" ]; do sleep 0.02; done`)
			}

			second.say("end")
			m.equal("the result", <-second.done, nil)
			m.equal("the exit code", m.awaitPod(name, hasFailed).Exit.Code, 5)
			if log := m.log(name); !strings.Contains(log, "<one>") || !strings.Contains(log, "<two>") {
				m.Errorf("the log is %q", log)
			}
		}
	})
}

// The node's next program reads the Secret anew, while the container has what it was started with.
func TestProbeOutputHidesASecretThatHasChangedSince(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.start()
	set := func(value string) {
		m.ok(m.Secrets.Put(m.ctx(), "default/db", cluster.Secret{Data: map[string][]byte{"PW": []byte(value)}}))
	}

	set("first-password")
	m.put("a", idle, workload.Pod{EnvFrom: []workload.EnvSource{{Secret: "db"}}, Readiness: &workload.Probe{
		Command:  []string{"sh", "-c", "[ ! -e /shared/fail ] || { echo refused $PW $(PW); exit 1; }"},
		Period:   10 * *interval,
		Timeout:  *patience,
		Failures: 1,
	}})

	m.awaitPod("a", isReady)
	set("second-password")
	m.stop(unix.SIGTERM)
	m.start()
	m.awaitExec("a")
	m.touch("fail")
	m.equal("the message", m.awaitPod("a", says("refused")).Message,
		"Readiness probe failed: sh: exit status 1: refused $(PW) $(PW)")
}

// It only compares inodes, so that a failure leaves the machine's null device as it is.
func TestNoStreamIsTheMachinesNullDevice(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) {
		var null unix.Stat_t
		check(unix.Stat(os.DevNull, &null))
		machinesNull := fmt.Sprintf("%d:%d", null.Dev, null.Ino)

		listStreams := func(file string) string {
			return "exec 5<&0 6>&1 7>&2 && cd /shared && " +
				"stat -L -c %d:%i /proc/self/fd/5 /proc/self/fd/6 /proc/self/fd/7 >." + file +
				" && mv ." + file + " " + file
		}
		wantOwnStreams := func(file string) {
			m.awaitFile(file)
			streams := strings.Fields(string(must(os.ReadFile(m.shared(file)))))
			if len(streams) != 3 || slices.Contains(streams, machinesNull) {
				m.Errorf("%s: the streams are %q, and the machine's null device is %s", file, streams, machinesNull)
			}
		}

		m.start()
		probe := &workload.Probe{Command: []string{"sh", "-c", listStreams("probe")}, Timeout: *patience}
		m.put("a", listStreams("main")+idle, workload.Pod{Readiness: probe})
		m.awaitPod("a", isReady)
		wantOwnStreams("probe")
		if hasLimits() { // an ordinary user's container has the machine's devices, and cannot change them
			wantOwnStreams("main")
		}

		for name, o := range map[string]cluster.ExecOptions{
			"no-streams":  {},
			"only-stdout": {Stdout: io.Discard},
			"only-stderr": {Stderr: io.Discard},
		} {
			const useStreams = "cat && cat /dev/stdin && echo out && echo err >&2 && "
			o.Command = []string{"sh", "-c", useStreams + listStreams(name)}
			m.ok(nil, m.Exec(m.ctx(), "default/a", o))
			wantOwnStreams(name)
		}
	})
}
