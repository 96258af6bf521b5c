package container_test

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"golang.org/x/sys/unix"
)

func TestCommandOutlivesTheNodesProgram(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.start()
		p := m.putCommandPod("a", workload.Pod{})
		c := commandOf("await gone; head -c 200000 /dev/zero; touch /shared/written; cat; exit 3")
		c.OpenStdin = true
		p.launch("x", c)

		m.stop(unix.SIGKILL)
		m.touch("gone")
		m.awaitFile("written")
		m.start()
		m.awaitExec("a")

		want := strings.Repeat("\x00", 200_000) + "back"
		p.wantAttach("x", session.AttachOptions{Stdin: strings.NewReader("back"), CloseStdin: true}, want, 3)

		// The keeper's death ends what runs, and leaves all output.
		p.launch("y", commandOf("echo before; sleep 3601 & wait"))
		m.await("the output", func() bool { return must(p.calls().Commands(m.ctx()))[1].Written > 0 })
		m.kill(m.keeper())
		p.wantAttach("x", session.AttachOptions{}, want, 3)
		p.wantAttach("y", session.AttachOptions{}, "before\n", 137)
		p.removeCommands()
	})
}

// With -pods it tries each trap, and otherwise some.
func TestCommandKilledAtEachStep(t *testing.T) {
	scale.Gate(t)

	ofRun := []string{"node command described", "runtime exec", "command spawned", "command started"}
	ofStart := slices.Concat(ofRun, []string{
		"command planned", "command recorded", "command followed", "command ended", "command concluded",
		"command killed", "command removed",
	})

	onEachRuntime(t, func(m *machine) {
		m.start()
		p := m.putCommandPod("a", workload.Pod{ReapOrphans: true})

		turn := 0
		try := func(steps []string, live func(at trap)) {
			for _, step := range steps {
				for _, victim := range []string{"node", "keeper", "both"} {
					turn++
					if *podCount > 0 || victim == "keeper" || turn%10 == 1 {
						p.withTrap(trap{step: step, victim: victim}, live)
					}
				}
			}
		}

		try(ofRun, p.runThrough)
		try(ofStart, p.startThrough)
		m.equal("the container's restarts", m.awaitPod("a", isReady).Restarts, 0)
	})
}

func (p commandPod) withTrap(at trap, live func(at trap)) {
	defer func() {
		if p.Failed() {
			p.Fatalf("the trap was %+v", at)
		}
	}()

	file := p.Dir + "/traps/" + at.step
	node := p.process
	victims := map[string]string{"node": fmt.Sprint(node.Process.Pid), "keeper": fmt.Sprint(p.keeper())}
	victims["both"] = victims["node"] + " " + victims["keeper"]
	check(os.WriteFile(file, []byte(victims[at.victim]), 0o600))

	live(at)
	p.await("the trap", func() bool {
		_, err := os.Stat(file)
		return err != nil && (at.victim == "keeper" || p.process != node || p.hasEnded())
	})

	p.repeatAfterDeath(at, func() error { _, err := p.calls().Commands(p.ctx()); return err })
	p.removeCommands()
}

// repeatAfterDeath starts the node's program again. If only the keeper dies, no call may fail.
func (p commandPod) repeatAfterDeath(at trap, call func() error) {
	p.Helper()
	p.awaitNil(func() error {
		if p.hasEnded() {
			p.start()
		}

		err := call()
		if at.victim == "keeper" {
			p.ok(nil, err)
		}
		return err
	})
}

func (p commandPod) runThrough(at trap) {
	c := commandOf("sleep 3601 & wait")
	if at.step == "node command described" { // the next keeper may be in time to run it
		c = commandOf("exit 137")
	}

	if _, err := p.runFor(c); err == nil || at.victim == "keeper" && exitCode(err) != 137 {
		p.Errorf("Run returns %v", err)
	}
}

func (p commandPod) startThrough(at trap) {
	os.Remove(p.shared("runs"))
	c := commandOf("echo ran >>/shared/runs; echo output; exit 3")
	p.repeatAfterDeath(at, func() error { return p.calls().Start(p.ctx(), "x", c) })

	var output string
	var result error
	var opts session.AttachOptions
	p.repeatAfterDeath(at, func() error {
		var part string
		part, opts.Offset, result = p.attachFor("x", opts)
		output += part
		if exitCode(result) < 0 {
			return result
		}
		return nil
	})
	p.repeatAfterDeath(at, func() error { return p.calls().Remove(p.ctx(), "x") })

	runs, _ := os.ReadFile(p.shared("runs"))
	isWhole := exitCode(result) == 3 && output == "output\n" && string(runs) == "ran\n"
	isLost := exitCode(result) == 137 && strings.Contains(result.Error(), "supervisor has died") &&
		strings.HasPrefix("output\n", output) && strings.HasPrefix("ran\n", string(runs))
	if !isWhole && (!isLost || at.victim == "node") {
		p.Errorf("the command has the runs %q, the output %q and the result %v", runs, output, result)
	}
}

func TestCommandsLeaveNoDescriptor(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.env = []string{"GOGC=off"} // or finalizers would close what is left
		m.start()
		p := m.putCommandPod("a", workload.Pod{})

		list := func(pid int) []string { // the node's sockets come and go with its clients
			return slices.DeleteFunc(listDescriptors(pid), func(target string) bool {
				return pid == m.process.Process.Pid && strings.HasPrefix(target, "socket:")
			})
		}
		before := map[int][]string{m.keeper(): list(m.keeper()), m.process.Process.Pid: list(m.process.Process.Pid)}

		p.checkSignals()
		p.checkRepeatedStart()
		p.checkInput()
		p.checkTerminal()
		missing := session.Command{Args: []string{"nothing"}, User: "root"}
		m.equal("the code of a missing program", exitCode(p.calls().Start(m.ctx(), "y", missing)), 126)

		for pid, had := range before {
			m.awaitNil(func() error {
				if now := list(pid); len(now) > len(had) {
					return fmt.Errorf("%s had %q, and has %q", listProcesses()[pid], had, now)
				}
				return nil
			})
		}
	})
}
