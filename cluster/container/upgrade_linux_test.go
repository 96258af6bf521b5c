package container_test

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

// switchProgram gives the node's next start another file of the same program: a copy and the original in turn.
func (m *machine) switchProgram() {
	if m.program != "" {
		m.program = ""
		return
	}

	m.program = m.Dir + "/program"
	if _, err := os.Stat(m.program); err != nil {
		check(os.WriteFile(m.program, must(os.ReadFile("/proc/self/exe")), 0o755))
	}
}

func (m *machine) isKeeperCurrent() bool {
	programOf := func(pid int) string { return must(os.Readlink(fmt.Sprintf("/proc/%d/exe", pid))) }
	return programOf(m.keeper()) == programOf(m.process.Process.Pid)
}

func (m *machine) nodeLog() string { return string(must(os.ReadFile(m.Dir + "/node.log"))) }

// printsNumbers prints numbers, each line in two writes, until the test touches "end".
const printsNumbers = `i=0; until [ -e /shared/end ]; do printf $i; usleep 2000; echo .; let i++; done; echo end; exit 7`

func (m *machine) wantCounted(output string) {
	m.Helper()
	lines := strings.Fields(output)
	if len(lines) < 2 || lines[len(lines)-1] != "end" {
		m.Fatalf("the output is cut short: %.200q", output)
	}
	for i, line := range lines[:len(lines)-1] {
		if line != fmt.Sprint(i, ".") {
			m.Fatalf("line %d is %q", i, line)
		}
	}
}

func TestUpgradeReachesTheKeeper(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) {
		const echoing = `read word; echo "<$word>"; exit 5`
		m.start()
		m.put("pipes", echoing, workload.Pod{Stdin: true, StdinOnce: true})
		m.put("terminal", echoing, workload.Pod{Stdin: true, TTY: true})
		m.put("early", "sleep 3601 & await away; exit 9", workload.Pod{})
		m.put("memory", "cat /v/f 2>&- || { echo kept >/v/f; await end; exit 1; }", workload.Pod{
			Restart: workload.OnFailure,
			Volumes: []workload.Volume{{Name: "v", Memory: true}},
			Mounts:  []workload.Mount{{Volume: "v", Path: "/v"}},
		})
		p := m.putCommandPod("commands", workload.Pod{})
		m.put("counts", printsNumbers, workload.Pod{})
		for _, name := range []string{"pipes", "terminal", "early", "memory", "counts"} {
			m.awaitPod(name, isReady)
		}

		reading := commandOf("cat; exit 3")
		reading.OpenStdin = true
		p.launch("reads", reading)
		p.launch("counts", commandOf(printsNumbers))
		p.launch("shell", session.Command{Args: []string{"sh"}, TTY: true})
		p.launch("over", commandOf("echo over; exit 2"))
		p.wantAttach("over", session.AttachOptions{}, "over\n", 2)
		if hasLimits() {
			m.ok(nil, m.Pods.Pause(m.ctx(), "default/pipes"))
		}

		keeper := m.keeper()
		for range 2 { // there and back
			m.stop(unix.SIGTERM)
			m.touch("away")
			m.switchProgram()
			m.start()
			m.awaitExec("commands")
			m.equal("the keeper", m.keeper(), keeper)
			m.equal("whether it has the node's program", m.isKeeperCurrent(), true)
		}

		m.touch("end")
		m.equal("the code from between two programs", m.awaitPod("early", hasFailed).Exit.Code, 9)
		m.equal("the exit code", m.awaitPod("counts", hasFailed).Exit.Code, 7)
		m.wantCounted(m.log("counts"))
		m.equal("the runs that missed the memory volume", m.awaitPod("memory", hasSucceeded).Restarts, 1)
		m.equal("the descriptors of a command", m.exec("commands", "ls /proc/self/fd | xargs"), "0 1 2 3\n")

		if hasLimits() {
			m.ok(nil, m.Pods.Resume(m.ctx(), "default/pipes"))
		}
		for name, tty := range map[string]bool{"pipes": false, "terminal": true} {
			m.awaitExec(name)
			attached := m.begin(name, cluster.ExecOptions{TTY: tty})
			attached.say("word")
			attached.expect("<word>")
			m.equal("the code of "+name, m.awaitPod(name, hasFailed).Exit.Code, 5)
		}

		output, _, err := p.attachFor("counts", session.AttachOptions{})
		m.wantCounted(output)
		m.equal("the command's code", exitCode(err), 7)
		p.wantAttach("over", session.AttachOptions{}, "over\n", 2)
		p.wantAttach("reads", session.AttachOptions{Stdin: strings.NewReader("back"), CloseStdin: true}, "back", 3)

		terminal := p.follow("shell", session.AttachOptions{})
		terminal.say("exit 4")
		m.equal("the code in a terminal", exitCode(<-terminal.done), 4)
	})
}

func TestUpgradeKilledAtEachStep(t *testing.T) {
	scale.Gate(t)

	steps := []string{"upgrade prepared", "upgrade on trial", "upgrade tried", "taking over", "taken over"}
	for victim, code := range map[string]int{"node": 7, "keeper": 137} {
		t.Run(victim, func(t *testing.T) {
			m := newMachine(t, "crun")
			m.start()
			m.put("a", "for i in 0 1 2 3 4; do await $i; echo $i; done; await end; exit 7", workload.Pod{})
			m.awaitPod("a", isReady)

			log := ""
			for i, step := range steps {
				m.stop(unix.SIGTERM)
				m.switchProgram()

				file, pid := m.Dir+"/traps/"+step, map[string]string{"node": "node", "keeper": fmt.Sprint(m.keeper())}
				check(os.WriteFile(file, []byte(pid[victim]), 0o600))
				m.start()
				m.await(step, func() bool { _, err := os.Stat(file); return err != nil })
				if victim == "node" {
					m.await("the node's death", m.hasEnded)
					m.start()
				}

				m.awaitExec("a")
				m.equal("whether the keeper is current after "+step, m.isKeeperCurrent(), true)
				m.touch(fmt.Sprint(i))
				log += fmt.Sprintln(i)
				m.awaitLog("a", log)
			}

			m.touch("end")
			m.equal("the exit code", m.awaitPod("a", hasFailed).Exit.Code, code)
		})
	}
}

// findVictim reads a word of a trap: a pid, "self", or "node" for a node whose pid was not known yet.
func findVictim(word string) int {
	if word == "self" {
		return os.Getpid()
	}
	if word != "node" {
		return atoi(word)
	}

	for pid, command := range listProcesses() { // of the tests' own PID namespace
		environ, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid))
		isOfNode := slices.Contains(strings.Split(string(environ), "\x00"), roleEnv+"=node")
		if isOfNode && !strings.HasPrefix(command, "clusterparts-") {
			return pid
		}
	}

	panic("no node is running")
}

func TestKeeperSurvivesABrokenProgram(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.start()
	m.put("a", printsNumbers, workload.Pod{})
	m.awaitPod("a", isReady)
	m.stop(unix.SIGTERM)

	check(os.WriteFile(m.Dir+"/traps/upgrade on trial", []byte("self"), 0o600))
	m.switchProgram()
	m.start()
	m.equal("whether the keeper has the broken program", m.isKeeperCurrent(), false)
	m.equal("whether the node tells", strings.Contains(m.nodeLog(), "supervisor is outdated"), true)

	m.touch("end")
	m.equal("the exit code", m.awaitPod("a", hasFailed).Exit.Code, 7)
	m.wantCounted(m.log("a"))
}

func TestOldKeeperKeepsItsContainersAndStartsNone(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.env = []string{oldKeeperEnv + "=1"}
	m.start()
	p := m.putCommandPod("old", workload.Pod{})

	m.stop(unix.SIGTERM)
	m.env = nil
	m.start()
	m.put("new", idle, workload.Pod{})
	m.awaitPod("new", says("drain the node"))
	m.equal("whether the node tells", strings.Contains(m.nodeLog(), "startsContainers=false"), true)

	m.awaitExec("old")
	p.wantRun(commandOf("echo here"), "here\n")
	p.wantMatch(p.calls().Start(m.ctx(), "x", commandOf("")), raftstore.ErrVersion)
	p.wantMatch(m.Pods.Pause(m.ctx(), "default/old"), errors.ErrUnsupported)
	m.equal("the restarts", m.awaitPod("old", isReady).Restarts, 0)

	m.kill(m.keeper())
	m.awaitPod("new", isReady)
}

func TestDrainReplacesAKeeperThatCannotUpgrade(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.env = []string{oldKeeperEnv + "=1"}
	m.start()
	m.put("ordinary", idle, workload.Pod{})
	daemon := m.complete("echo ran >>/shared/daemon"+idle, workload.Pod{
		Restart:  workload.Always,
		SharePID: true,
		PreStop:  &workload.Hook{Command: []string{"sh", "-c", "echo hook >>/shared/daemon"}},
	})
	m.ok(m.Sets.Put(m.ctx(), "default/daemon", workload.Set{Kind: workload.DaemonSet, Pod: daemon}))
	m.awaitPod("ordinary", isReady)
	m.awaitShared("daemon", "ran\n")

	old := m.keeper()
	m.stop(unix.SIGTERM)
	m.env = nil
	m.start()

	m.awaitNil(func() error {
		row := must(m.Nodes.Get(m.ctx(), "n1"))
		row.Value.Cordoned = true
		_, err := m.Nodes.Put(m.ctx(), "n1", row.Value)
		return err
	})

	m.awaitExec("ordinary")
	m.exec("ordinary", "sleep 3") // the node looks each second
	m.equal("the keeper of a node with an ordinary pod", m.keeper(), old)

	m.remove("ordinary")
	m.awaitShared("daemon", "ran\nhook\nran\n")
	m.equal("the old keeper", listProcesses()[old], "")
	m.ok(m.Sets.Delete(m.ctx(), "default/daemon"))
}

func (m *machine) awaitShared(name, want string) {
	m.Helper()
	m.awaitNil(func() error {
		if got, _ := os.ReadFile(m.shared(name)); string(got) != want {
			return fmt.Errorf("%s has %q; want %q", name, got, want)
		}
		return nil
	})
}
