package container_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/internal/testing/sessiontest"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// strays leave their command's group, session, parent, streams and variables. Each holds /shared/held open.
const strays = `exec 3>/shared/held
setsid sleep 3601 &
(setsid env -i /bin/sh -c 'sleep 3602 &' <&- >&- 2>&- &)
`

// forkers are strays of which one forks in a loop, and one changes its pid all the time.
const forkers = `
(setsid sh -c 'for i in $(seq 100); do (setsid sleep 3603 &); done' &)
export HOP='setsid sh -c "$HOP" &'; sh -c "$HOP"
`

func TestKillEndsAllDescendants(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) {
		m.start()
		p := m.putCommandPod("a", workload.Pod{ReapOrphans: true})
		p.wantRun(commandOf("sleep 3609 &"), "")
		bystander := m.awaitProcess("sleep 3609")

		// No list of processes could show that none is left. The end of a FIFO does.
		check(unix.Mkfifo(m.shared("held"), 0o666))
		held := must(unix.Open(m.shared("held"), unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0))
		defer unix.Close(held)
		areGone := func() bool { _, err := unix.Read(held, make([]byte, 1)); return err == nil }

		script := strays
		if hasLimits() {
			script += forkers
		}
		running := commandOf(script + "exec sleep 3604")
		start := func(id string) { p.launch(id, running); m.awaitProcess("sleep 3604") }

		start("killed")
		m.ok(nil, p.calls().Signal(m.ctx(), "killed", 9))
		m.await("the effect of signal 9", areGone)

		start("removed")
		m.ok(nil, p.calls().Remove(m.ctx(), "removed"))
		m.await("the effect of Remove", areGone)

		start("stopped")
		m.ok(nil, p.calls().Signal(m.ctx(), "stopped", 15))
		p.awaitEnd("stopped")
		m.ok(nil, p.calls().Remove(m.ctx(), "stopped"))
		m.await("the effect of Remove after signal 15", areGone)

		p.launch("ended", commandOf(strays))
		p.awaitEnd("ended")
		m.equal("whether they have ended with their command", areGone(), false)
		m.ok(nil, p.calls().Signal(m.ctx(), "ended", 9))
		m.await("the effect of signal 9 after the end", areGone)

		ctx, cancel := context.WithCancel(m.ctx())
		go p.calls().Run(ctx, running, session.Streams{})
		m.awaitProcess("sleep 3604")
		cancel()
		m.await("the effect of the end of Run", areGone)

		start("lost")
		m.kill(m.keeper())
		m.await("the effect of the keeper's death", areGone)
		p.wantReason("lost", "SupervisorDied", "supervisor has died")

		m.equal("the child of another command", findProcess("sleep 3609"), bystander)
	})
}

func TestKillFreesAContainerWithoutPIDs(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) {
		m.require(hasLimits(), "cgroups")
		m.start()
		pod := limitedTo("pids", 48)
		pod.ReapOrphans = true
		p := m.putCommandPod("a", pod)

		p.launch("greedy", commandOf("while :; do sleep 3601 & done")) // until a fork fails
		p.awaitEnd("greedy")

		// A real program starts or not by the runtime's luck.
		_, err := p.runFor(session.Command{Args: []string{"missing"}})
		m.equal("whether a failed start names the limit", strings.Contains(fmt.Sprint(err), "limit of processes"), true)

		m.ok(nil, p.calls().Signal(m.ctx(), "greedy", 9))
		m.equal("a child that is left", findProcess("sleep 3601"), 0)
		m.awaitExec("a")
	})
}

func TestBackgroundProcessesGoOnWriting(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.start()
		p := m.putCommandPod("a", workload.Pod{ReapOrphans: true})

		// In each round a server writes more than a pipe holds.
		const server = `trap "" HUP; set -e; for round in 1 2 3 4; do
			await $round; head -c 200000 /dev/zero; echo >&2; touch /shared/$NAME-$round; done & printf started`
		names := []string{"run", "run-tty", "start", "start-tty"}
		for _, name := range names {
			c := commandOf(server)
			c.Env, c.TTY = map[string]string{"NAME": name}, strings.HasSuffix(name, "tty")
			if strings.HasPrefix(name, "run") {
				p.wantRun(c, "started")
				continue
			}

			p.launch(name, c)
			p.wantAttach(name, session.AttachOptions{}, "started", 0)
			m.ok(nil, p.calls().Remove(m.ctx(), name))
		}

		p.launch("kept", commandOf("setsid sleep 3601 &"))
		m.awaitProcess("sleep 3601")

		wantRound := func(round string) {
			m.touch(round)
			for _, name := range names {
				m.awaitFile(name + "-" + round)
			}
		}

		wantRound("1")
		m.stop(unix.SIGKILL)
		wantRound("2")

		m.switchProgram()
		m.start()
		m.awaitExec("a")
		m.equal("whether the keeper is upgraded", m.isKeeperCurrent(), true)
		wantRound("3")

		m.ok(nil, p.calls().Signal(m.ctx(), "kept", 9))
		m.equal("the child from before the upgrade", findProcess("sleep 3601"), 0)

		// A terminal ends with its keeper.
		names = []string{"run", "start"}
		m.kill(m.keeper())
		m.awaitExec("a")
		wantRound("4")
	})
}

func (p commandPod) wantKilled(err error, reason, words string) {
	p.Helper()
	exit, _ := errors.AsType[*state.ExitError](err)
	if exit == nil || exit.Code != 137 || exit.Reason != reason || !strings.Contains(exit.Message, words) {
		p.Errorf("the error is %#v; want the code 137, the reason %q and the words %q", err, reason, words)
	}
}

func (p commandPod) wantReason(id, reason, words string) {
	p.Helper()
	_, _, err := p.attachFor(id, session.AttachOptions{})
	p.wantKilled(err, reason, words)
	p.equal("the reason of "+id, p.awaitEnd(id).Reason, reason)
}

func TestKilledCommandSaysWhy(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) {
		m.require(hasLimits(), "cgroups")
		m.start()
		pod := limitedTo("memory", 48<<20)
		pod.SingleProcessOOMKill = true
		p := m.putCommandPod("a", pod)
		for _, id := range []string{"inside", "signalled"} {
			p.launch(id, session.Command{Args: []string{"sleep", "3601"}})
		}

		const greedy = "dd if=/dev/zero of=/dev/null count=1 bs=128M"
		for id, script := range map[string]string{"own": "exec " + greedy, "of-child": greedy + "; exit $?"} {
			_, err := p.runFor(commandOf(script))
			p.wantKilled(err, "OOMKilled", "out of memory; the container's limit is 50331648 bytes")
			p.launch(id, commandOf(script))
			p.wantReason(id, "OOMKilled", "out of memory")
		}

		// No command ends with this kill, and none of those that follow is blamed on it.
		p.wantRun(commandOf("exec 2>&-; "+greedy+"; true"), "")
		m.ok(nil, p.calls().Signal(m.ctx(), "signalled", 9))
		p.wantReason("signalled", "", "SIGKILL")

		_, err := p.runFor(commandOf(fmt.Sprint("kill -9 ", must(p.calls().Commands(m.ctx()))[0].PID, " $$")))
		p.wantKilled(err, "", "SIGKILL")
		p.wantReason("inside", "", "SIGKILL")

		if _, err := p.runFor(commandOf("kill 1; sleep 3601")); !errors.Is(err, state.ErrNotRunning) {
			p.wantKilled(err, "ContainerEnded", "container has ended")
		}
	})
}

func TestInputAndSizeAreCallsWithAnAnswer(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.start()
		p := m.putCommandPod("a", workload.Pod{})
		sessiontest.CheckInput(m.ctx(), m.T, p.calls())

		size := workload.TerminalSize{Width: 101, Height: 33}
		p.launch("x", session.Command{Args: []string{"sh", "-c", "read line; stty size"}, TTY: true})
		if hasLimits() {
			m.ok(nil, m.Pods.Pause(m.ctx(), "default/a"))
			_, err := p.calls().Send(m.ctx(), "x", []byte("lost"), false)
			p.wantMatch(err, session.ErrPaused)
			p.wantMatch(p.calls().Resize(m.ctx(), "x", size), session.ErrPaused)
			m.ok(p.calls().Describe(m.ctx(), "x"))
			m.ok(nil, m.Pods.Resume(m.ctx(), "default/a"))
		}

		m.ok(nil, p.calls().Resize(m.ctx(), "x", size))
		m.ok(p.calls().Send(m.ctx(), "x", []byte("\n"), false))
		p.wantAttach("x", session.AttachOptions{}, "\r\n33 101\r\n", 0)

		closing := commandOf("exec sleep 3601 <&-")
		closing.OpenStdin = true
		p.launch("closing", closing)
		m.awaitProcess("sleep 3601")
		_, err := p.calls().Send(m.ctx(), "closing", make([]byte, 1<<20), false)
		p.wantMatch(err, session.ErrNoInput)
		p.removeCommands()
	})
}

// The limit of processes has room for only a few of runc's starts.
func TestEachCommandOfABurstHasItsTerminalsSize(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) {
		m.start()
		p := m.putCommandPod("a", limitedTo("pids", 100))
		stty := session.Command{Args: []string{"stty", "size"}, TTY: true}
		p.launch("default", stty)
		p.wantAttach("default", session.AttachOptions{}, "24 80\r\n", 0)

		_, err := p.runFor(session.Command{Args: []string{"missing"}, TTY: true})
		m.equal("the code of a missing program", exitCode(err), 126)

		stty.Size = workload.TerminalSize{Width: 101, Height: 33}
		var callers sync.WaitGroup
		for range 40 {
			callers.Go(func() { p.wantRun(stty, "33 101\r\n") })
		}
		callers.Wait()
	})
}
