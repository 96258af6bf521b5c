package container_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// ticking is the beginning of a script that makes the file "ticks" grow for as long as it runs.
func ticking() string {
	return fmt.Sprintf("while :; do echo >>/shared/ticks; sleep %g; done &", interval.Seconds())
}

func (m *machine) countTicks() int {
	m.awaitFile("ticks")
	return len(must(os.ReadFile(m.shared("ticks"))))
}

func (m *machine) wantFrozen() {
	m.Helper()
	pods := cgroup.Path(os.Getenv(cgroupEnv)).Child("pods")
	ticks := m.countTicks()

	// The kernel may add the last moments before the freeze a little later.
	m.await("a time without any use of CPU", func() bool {
		_, before := pods.Usage()
		time.Sleep(10 * *interval)
		_, after := pods.Usage()
		return after == before || m.countTicks() != ticks
	})
	m.equal("the ticks of a paused pod", m.countTicks(), ticks)
}

func (m *machine) wantThawed() {
	m.Helper()
	before := m.countTicks()
	m.await("a tick", func() bool { return m.countTicks() > before })
	m.wantNone("pods/*/*/frozen", "pods/*/*/paused")
}

func TestPauseFreezesEachCgroupOfThePod(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) {
		m.require(hasLimits(), "cgroups")
		f := m.startForFiles("trap 'touch /shared/stopped; exit' TERM;"+ticking(), workload.Pod{
			Grace: time.Hour,
			Containers: []workload.Container{{
				Name:    "side",
				Image:   busybox,
				Command: shell(ticking() + idle),
				Mounts:  []workload.Mount{{Volume: "shared", Path: "/shared"}},
			}},
			Liveness: &workload.Probe{
				Command: []string{"true"}, Period: 5 * *interval, Timeout: *patience, Failures: 1,
			},
		})

		m.awaitFile("ticks")
		m.ok(nil, m.Pods.Pause(m.ctx(), "default/a"))
		m.wantFrozen()

		err := m.Exec(m.ctx(), "default/a", cluster.ExecOptions{Command: []string{"true"}})
		f.refuses("a command", err, session.ErrPaused)
		m.ok(nil, f.write("/dev/shm/f", "while paused"))

		m.stop(unix.SIGKILL)
		m.start()
		m.awaitNil(func() error { return f.write("/f", "found again") })
		m.wantFrozen()

		m.ok(nil, m.Pods.Resume(m.ctx(), "default/a"))
		m.wantThawed()
		m.awaitPod("a", isReady)
		m.equal("its file", m.exec("a", "cat /dev/shm/f"), "while paused")

		m.ok(nil, m.Pods.Pause(m.ctx(), "default/a"))
		m.remove("a")
		m.awaitFile("stopped")
	})
}

func TestPausedCgroupIsKilled(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.require(hasLimits(), "cgroups")
		m.startForFiles(ticking(), workload.Pod{AtMostOne: true})
		m.put("b", "sleep 3601 & wait", workload.Pod{SharePID: true})
		m.awaitPod("b", isReady)
		m.awaitProcess("sleep 3600")
		m.awaitProcess("sleep 3601")

		m.awaitFile("ticks")
		m.ok(nil, errors.Join(m.Pods.Pause(m.ctx(), "default/a"), m.Pods.Pause(m.ctx(), "default/b")))
		ticks := m.countTicks()

		m.stop(unix.SIGKILL)
		m.await("the end of the pod with AtMostOne", func() bool { return findProcess("sleep 3600") == 0 })
		m.equal("its ticks", m.countTicks(), ticks)

		m.ok(nil, container.KillAll(m.ctx(), m.Runtime))
		m.equal("the other pod's process", findProcess("sleep 3601"), 0)
		m.start()
	})
}

func TestPauseKilledAtEachStep(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.require(hasLimits(), "cgroups")
		m.startForFiles(ticking(), workload.Pod{})
		m.awaitFile("ticks")

		pause := func(ctx context.Context) error { return m.Pods.Pause(ctx, "default/a") }
		resume := func(ctx context.Context) error { return m.Pods.Resume(ctx, "default/a") }
		for _, at := range sampleTraps("freezing", "thawing", "frozen", "paused", "thawed") {
			var err error
			isInResume := at.step == "thawing" || at.step == "thawed"
			if !isInResume {
				err = m.springTrap(at, pause)
			}
			m.ok(nil, pause(m.ctx()))
			m.wantFrozen()

			if isInResume {
				err = m.springTrap(at, resume)
			}
			m.ok(nil, resume(m.ctx()))
			m.wantThawed()

			if at.victim == "keeper" { // its death does not even fail the call
				m.ok(nil, err)
			}
			m.awaitPod("a", isReady)
		}
	})
}
