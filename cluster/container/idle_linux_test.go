package container_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const useUpMemory = "dd if=/dev/zero of=/dev/null bs=200M count=1"

// survives runs scripts that may fail, and expects the same container to take commands after each.
func (p commandPod) survives(scripts ...string) {
	p.Helper()
	for _, script := range scripts {
		p.runFor(commandOf(script))
		p.wantRun(commandOf("echo alive"), "alive\n")
	}
	p.equal("the restarts", p.awaitPod(p.name, isReady).Restarts, 0)
}

func TestIdlePodSurvivesSignals(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) {
		m.load(archiveOf("own:1", `"Entrypoint":["touch","/shared/entrypoint"],`))
		m.start()
		m.put("bare", "", workload.Pod{Idle: true, Image: "own:1", Grace: time.Hour})
		m.put("missing", "", workload.Pod{Idle: true, Command: []string{"nothing"}})
		p := m.putCommandPod("a", workload.Pod{Idle: true})

		p.survives("killall sleep", "kill -9 -1", "for signal in $(seq 64); do kill -$signal 1; done", "kill -STOP 1")
		p.wantRun(commandOf("pid=$(sleep 0.1 >&- & echo $!); while [ -e /proc/$pid ]; do sleep 0.1; done"), "")

		m.awaitExec("missing")
		m.awaitLog("missing", "init: \"nothing\" is missing, or cannot be executed\n")
		m.awaitExec("bare")
		m.equal("what has run", m.exec("bare", "ls /shared"), "began-a\n")
		m.remove("bare") // long before its grace period is over
	})
}

func TestIdlePodSurvivesItsLimits(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.require(hasLimits(), "a cgroup")
		m.start()
		p := m.putCommandPod("a", workload.Pod{
			Idle:                 true,
			SingleProcessOOMKill: true,
			Limits:               map[string]int64{"cpu": 1000, "memory": 48 << 20, "pids": 40},
		})

		m.awaitProcess("sleep 3600")
		p.wantRun(commandOf("cat /proc/self/oom_score_adj /proc/$(pidof sleep)/oom_score_adj | uniq | wc -l"), "1\n")
		p.wantRun(commandOf("[ $(cat /proc/1/oom_score_adj) -le $(cat /proc/self/oom_score_adj) ]"), "")

		p.survives(useUpMemory, "cat /dev/zero >/dev/shm/f; cat /dev/zero >/dev/f", useUpMemory)
		m.resize("a", limitsOf("", 1000, 64))
		m.awaitPod("a", isResized)
		p.survives(useUpMemory)
		m.equal("that its start command runs on", findProcess("sleep 3600") != 0, true)

		p.launch("forks", commandOf("for i in $(seq 100); do sleep 3601 & done"))
		p.awaitEnd("forks")
		m.ok(nil, p.calls().Signal(p.ctx(), "forks", 9))
		m.awaitExec("a")
		p.survives("true")
	})
}

func TestOOMKilledIsNotBlamedForALaterEnd(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.require(hasLimits(), "a cgroup")
		m.start()

		limited := limitedTo("memory", 32<<20)
		limited.SingleProcessOOMKill = true
		m.put("child", useUpMemory+"; await end; exit 137", limited)
		m.await("the keeper's note", func() bool { return len(m.glob("pods/*/*/survived.json")) == 1 })

		m.put("command", "await end; exit 137", limited)
		m.put("itself", "await end; exec "+useUpMemory, limited)
		for _, name := range []string{"command", "itself"} {
			m.awaitPod(name, isReady)
			commandPod{m, name}.runFor(session.Command{Args: strings.Fields(useUpMemory)})
		}

		m.touch("end")
		for name, reason := range map[string]string{"child": "", "command": "", "itself": "OOMKilled"} {
			exit := m.awaitPod(name, hasFailed).Exit
			m.equal("the end of "+name, fmt.Sprint(exit.Code, " ", exit.Reason), "137 "+reason)
		}
	})
}
