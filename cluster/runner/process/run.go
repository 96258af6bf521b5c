//go:build unix

package process

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"golang.org/x/sys/unix"
)

// processRun is one call of Runner.Run.
type processRun struct {
	*Runner
	pod runner.Running
}

// process is a pod's process with its shim. The files are nil if an earlier run has started it.
type process struct {
	processRecord
	cgroup       cgroup
	fromShim     *os.File
	lifeline     *os.File
	armedUntil   time.Time // when the watchdog kills it
	signalled    bool      // it has not ended by itself
	shimInCgroup bool

	resizedMemory atomic.Int64 // its limit in bytes; 0 unless it was resized

	probesMu sync.Mutex
	probes   map[int]bool // the pids of those that run
}

func (p *Runner) runProcess(ctx context.Context, whole *runner.Running, r runner.Running) error {
	own := *p
	own.services = r.ServiceVariables(ctx)

	s := &processRun{Runner: &own, pod: r}
	r.Agent.IgnoresImage()
	if s.isTethered() {
		r.Agent.EndsWithNode()
	}

	if done, err := s.resumeProcess(ctx); done {
		return err
	}

	// A tethered process is stopped at each restart of the node's program, which is no failure of its own.
	if ctx.Err() == nil && !s.isTethered() && mustNotRepeat(whole, &r.Pod) {
		return &exitError{255, errors.New("it is gone without an exit status, as after a restart of its machine")}
	}

	for ctx.Err() == nil {
		if r.AtMostOne && r.Agent.GoneBy().IsZero() { // either the lease comes back, or the node ends this run
			retry.Sleep(ctx, 10*time.Millisecond)
			continue
		}
		if err := s.startAndSupervise(ctx); !errors.Is(err, errLeaseInDoubt) {
			return err
		}
		retry.Sleep(ctx, min(r.Lease/6, 500*time.Millisecond))
	}

	return nil
}

// mustNotRepeat reports whether a process that is gone has ended for good. only is whole with just that container.
func mustNotRepeat(whole *runner.Running, only *workload.Pod) bool {
	agent, fromNode := whole.Agent.(interface {
		MustNotRepeat(whole, only *workload.Pod) bool
	})
	return fromNode && agent.MustNotRepeat(&whole.Pod, only)
}

func (s *processRun) isTethered() bool { return s.EndWithNode || s.pod.AtMostOne }

func (s *processRun) reachStep(step string) {
	if s.afterStep != nil {
		s.afterStep(step)
	}
}

// warnUnenforced names the pod's limits that are not among the enforced ones.
func (s *processRun) warnUnenforced(enforced []string, reason string) {
	for _, name := range slices.Sorted(maps.Keys(s.pod.Limits)) {
		if !slices.Contains(enforced, name) {
			s.pod.Agent.WarnOnce("limit "+name, "a limit is not enforced on this node",
				"limit", name, "pod", s.pod.Key(), "reason", reason)
		}
	}
}

// resumeProcess deals with what an earlier run has left. Unless it is done, no process runs, and one is to be started.
// It does not ask Running.Resumed: a pod with AtMostOne is told to stop once before its node has a lease, and its exit
// status must survive that.
func (s *processRun) resumeProcess(ctx context.Context) (done bool, err error) {
	record, err := readProcessRecord(s.pod.StateDir)
	if err != nil {
		return true, err
	}

	p := &process{cgroup: lastCgroup(s.pod.StateDir)}
	if record == nil {
		s.clearCgroup(p)
		return false, nil
	}

	p.processRecord = *record
	switch shimAlive := p.Shim.isAlive(); {
	case shimAlive && !p.Tethered:
		if len(s.pod.Security.Guards()) == 0 {
			// An earlier version of the program may have started it, and said nothing.
			_ = s.pod.Agent.Enforces(nil, p.cgroup.enforcedLimits()) // there is nothing to refuse
		}
		s.pod.Agent.IgnoresNetwork() // only now, since no policy refuses a process that runs
		if err := s.superviseProcess(ctx, p); err != nil {
			return true, err
		}
	case shimAlive || p.Main.isAlive(): // its watchdog is about to kill it, or nobody could learn how it ends
		s.clearProcess(p)
	default: // the session's number may be another's by now, but the cgroup is still the pod's
		s.clearRemains(p, nil)
	}

	status := readProcessStatus(s.pod.StateDir)
	reported := p.Restarts < s.pod.Status.Restarts || p.Restarts > s.pod.Status.Restarts && !s.pod.Resumed
	if p.signalled || status.exited && !reported {
		return true, s.concludeProcess(p, status)
	}

	return false, nil
}

func (s *processRun) startAndSupervise(ctx context.Context) error {
	p, err := s.startProcess()
	if p == nil {
		return err
	}
	defer p.fromShim.Close()
	defer p.lifeline.Close()

	if err != nil {
		s.clearProcess(p)
		return err
	}

	if err := s.superviseProcess(ctx, p); err != nil {
		return err
	}

	status := readProcessStatus(s.pod.StateDir)
	if s.pod.AtMostOne && !status.exited && !p.signalled && time.Until(p.armedUntil) < time.Millisecond {
		s.pod.Logger.Warn("pod was killed by its watchdog, because the node process was stalled", "pod", s.pod.Key())
		return errLeaseInDoubt
	}

	s.reachStep("ended")
	return s.concludeProcess(p, status)
}

// superviseProcess returns nil when nothing is left of the process, or ErrDetached.
func (s *processRun) superviseProcess(ctx context.Context, p *process) error {
	s.identify(p)
	s.offerResize(p)
	s.offerSession(p)
	s.pod.Agent.Started(func(ctx context.Context, e runner.Exec) error { return s.runExec(ctx, p, e) })
	s.pod.MeasureWith(func() runner.Usage { return s.measure(p) })
	var helpers sync.WaitGroup
	defer helpers.Wait()

	helping, stopHelpers := context.WithCancel(context.Background())
	defer stopHelpers()

	ended := make(chan struct{})
	helpers.Go(func() { p.awaitShim(helping); close(ended) })
	if adoptsOrphans() {
		helpers.Go(func() { p.keepReaping(helping) })
	}

	var feed <-chan time.Time
	if s.pod.AtMostOne && p.lifeline != nil {
		ticker := time.NewTicker(s.pod.Lease / 6)
		defer ticker.Stop()
		feed = ticker.C
	}

	for stop, over := ctx.Done(), false; !over; {
		kill := false
		select {
		case <-ended:
			over = true
		case <-feed:
			over = s.feedWatchdog(p) != nil // without a watchdog it must not run
			continue
		case <-stop:
			stop = nil
		case <-s.pod.Kill:
			kill = true
		}

		if !p.Tethered && !s.isTethered() && errors.Is(context.Cause(ctx), runner.ErrNodeClosed) {
			// Even if it has just ended: the node would not record that any more, and the next node process will.
			return runner.ErrDetached
		}

		if !over && !p.signalled && p.Main.isAlive() {
			p.signalled = true
			p.Main.sendSignal(syscall.SIGTERM)
		}

		over = over || kill
	}

	s.clearProcess(p)
	return nil
}

// keepReaping does for a running pod what the machine's init would.
func (p *process) keepReaping(ctx context.Context) {
	for retry.Sleep(ctx, time.Second) {
		if hasEndedChild() && p.Shim.isAlive() {
			p.reapOrphans([]int{p.Shim.PID})
		}
	}
}

// awaitShim returns when the shim has ended, or ctx has.
func (p *process) awaitShim(ctx context.Context) {
	if p.fromShim == nil {
		awaitForeignProcess(ctx, p.Shim)
		return
	}
	defer context.AfterFunc(ctx, func() { p.fromShim.Close() })()
	_, _ = io.Copy(io.Discard, p.fromShim)
}

func pollProcess(ctx context.Context, id processID, interval time.Duration) {
	for id.isAlive() && retry.Sleep(ctx, interval) {
	}
}

// killPatience is how long a killed process may take to go. One that takes longer is stuck in the kernel, or is another
// user's.
const killPatience = 10 * time.Second

// clearProcess kills all that is left of a process, and waits until it has let go of its ports and files. The shim or
// the process must have been alive a moment ago, so that the numbers of their sessions and groups cannot be those of
// others.
func (s *processRun) clearProcess(p *process) {
	var leaders []int
	if shim := inspectProcess(p.Shim.PID); shim.start == "" || shim.start == p.Shim.Start || p.Shim.Start == "" {
		leaders = append(leaders, p.Shim.PID)
	}
	if main := inspectProcess(p.Main.PID); p.Main.PID > 1 && (main.start == "" || main.start == p.Main.Start) {
		leaders = append(leaders, p.Main.PID)
	}

	if p.signalled || p.Main.isAlive() { // the shim first, or it would record the kill as the pod's own end
		p.Shim.sendSignal(syscall.SIGKILL)
	} else if p.Main.PID > 1 { // it is about to record the end
		patience, cancel := context.WithTimeout(context.Background(), time.Second)
		pollProcess(patience, p.Shim, time.Millisecond)
		cancel()
	}

	p.Main.sendSignal(syscall.SIGKILL)
	if !repeatUntilGone(func() bool { return killSessions(leaders) || p.Main.isAlive() || p.Shim.isAlive() }) {
		s.pod.Logger.Warn("processes of a pod do not end after SIGKILL", "pod", s.pod.Key(), "session", p.Shim.PID)
	}

	s.clearRemains(p, leaders)
}

// clearRemains follows the end of the pod's sessions, whose leaders it gets if their numbers are sure to be the pod's.
func (s *processRun) clearRemains(p *process, leaders []int) {
	s.clearCgroup(p)
	p.awaitCopier()
	if adoptsOrphans() {
		repeatUntilGone(func() bool { return p.reapOrphans(leaders) })
	}
	p.Shim.reap()
}

func repeatUntilGone(killSome func() (found bool)) (gone bool) {
	ctx, cancel := context.WithTimeout(context.Background(), killPatience)
	defer cancel()
	for wait := (retry.Backoff{First: 200 * time.Microsecond, Max: 50 * time.Millisecond}); killSome(); {
		if !retry.Sleep(ctx, wait.Next()) {
			return false
		}
	}
	return true
}

func (s *processRun) clearCgroup(p *process) {
	if p.cgroup.wasOOMKilled() {
		markOutOfMemory(s.pod.StateDir)
	}
	if !repeatUntilGone(func() bool { return p.cgroup.destroy() != nil }) {
		s.pod.Logger.Warn("the cgroup of a pod is not removed", "pod", s.pod.Key(), "error", p.cgroup.destroy())
	}
}

// concludeProcess returns Run's result. The end of a process that the node has stopped is not the pod's, so a later run
// must not find it.
func (s *processRun) concludeProcess(p *process, status processStatus) error {
	var err error
	if p.signalled {
		err = removeProcessRecord(s.pod.StateDir)
	}

	const killed = 128 + int(syscall.SIGKILL)
	limit := cmp.Or(p.resizedMemory.Load(), s.pod.Limits["memory"])
	switch signal := unix.SignalName(syscall.Signal(status.code - 128)); {
	case status.exited && status.code == 0:
		return err
	case status.oomKilled && limit == 0:
		cause := errors.New("OOMKilled: its machine ran out of memory")
		return &exitError{cmp.Or(status.code, killed), outOfMemoryError{cause}}
	case status.oomKilled:
		cause := fmt.Errorf("OOMKilled: it ran out of memory, with a limit of %d bytes", limit)
		return &exitError{cmp.Or(status.code, killed), outOfMemoryError{cause}}
	case !status.exited:
		return &exitError{killed, fmt.Errorf("exit status %d (SIGKILL)", killed)}
	case status.code > 128 && signal != "":
		return &exitError{status.code, fmt.Errorf("exit status %d (%s)", status.code, signal)}
	}

	// The log itself is not quoted, since the status is shown to more people.
	return newPlainExit(status.code)
}
