package agent

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/bootid"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/rmtree"
)

// group is one call of runner.RunContainers: it starts a pod's containers in their order, and stops them in the
// opposite one.
type group struct {
	reconciler *reconciler
	r          runner.Running
	recorded   *workload.Pod // as it was before steps and the runner could change it
	outer      *podrun.Run
	run        func(context.Context, runner.Running) error
	containers []*container
	cause      func() error // why its containers are stopped
	isDebug    bool         // it has one of Pod.Debug, which has a record of its own

	restartAll  func()
	grace       context.Context // ends with the pod's grace period
	endGrace    context.CancelFunc
	hasFinished atomic.Bool // by itself: only its sidecars are left to stop

	// For the fields of the containers that say so; held while their record is written, to keep the writes in order.
	mu sync.Mutex
}

// groupRecord lets the next node process go on where this one was. Like the pod's record it is not synced.
type groupRecord struct {
	Boot       string                     `json:"boot"`
	Containers map[string]containerRecord `json:"containers"`
}

type containerRecord struct {
	Live     bool           `json:"live,omitempty"`   // it may be running
	Hooked   bool           `json:"hooked,omitempty"` // that run has had its PostStart
	Done     bool           `json:"done,omitempty"`   // it will not run again
	Restarts int            `json:"restarts,omitempty"`
	Exit     *workload.Exit `json:"exit,omitempty"`
	Image    string         `json:"image,omitempty"` // of its last run
}

const groupRecordFile = "pod.containers.json"

func needsGroup(p *workload.Pod) bool {
	return len(p.Init)+len(p.Containers) > 0 || p.PostStart != nil || p.PreStop != nil
}

// bootID ends with the start time of the first process, since a machine that is itself a container
// keeps the kernel's id when it is started again.
var bootID = sync.OnceValue(func() string {
	if start := procfs.ReadStat(1).Start; start != "" {
		return fmt.Sprintf("%s\n%s\n", bootid.Read(), start)
	}
	return bootid.Read() + "\n"
})

// forgetRun removes what the runner keeps about a container that has ended, or it would report that end once more.
func (rc *reconciler) forgetRun(container string) {
	dir := rc.agent.cfg.Logs.Dir(rc.key, container)
	entries, _ := os.ReadDir(dir) // it may have none
	for _, entry := range entries {
		isNodes := func(prefix string) bool { return strings.HasPrefix(entry.Name(), prefix) }
		if slices.ContainsFunc([]string{"pod.", "log", "work"}, isNodes) { // see Running.StateDir
			continue
		}
		if err := rmtree.Remove(filepath.Join(dir, entry.Name())); err != nil {
			rc.log.Warn("an init container may not run again", "pod", rc.key, "container", container, "error", err)
		}
	}
}

func loadGroupRecord(r *runner.Running, outer *podrun.Run) groupRecord {
	var saved groupRecord
	data, err := os.ReadFile(filepath.Join(r.StateDir, groupRecordFile))
	if err != nil || json.Unmarshal(data, &saved) != nil {
		saved = groupRecord{Boot: "unknown", Containers: map[string]containerRecord{}}
		if r.KeepFiles { // after Pods.Restart, only this count tells the cluster that the pod has files
			saved.Containers[r.MainName()] = containerRecord{Restarts: r.Status.Restarts}
		}

		keepsEnds := outer.RunsOnce || followsKubelet(&r.Pod)
		for _, s := range r.Status.Containers { // a crash of the machine has damaged it
			isDone := keepsEnds && s.Exit != nil && isFinal(s.Exit) && s.Started.IsZero()
			saved.Containers[s.Name] = containerRecord{Restarts: s.Restarts, Exit: s.Exit, Done: isDone}
		}
	}

	if outer.RepeatsInit() {
		saved.Boot = "unknown"
	}
	return saved
}

func (rc *reconciler) newGroup(
	ctx context.Context, r runner.Running, saved groupRecord, outer *podrun.Run,
	run func(context.Context, runner.Running) error,
) *group {
	g := &group{
		reconciler: rc,
		r:          r,
		recorded:   rc.record,
		outer:      outer,
		run:        run,
		cause:      func() error { return cmp.Or(context.Cause(ctx), context.Canceled) },
	}
	g.grace, g.endGrace = context.WithCancel(context.Background())

	// An older record has only the kernel's id.
	rebooted := !strings.HasPrefix(bootID(), saved.Boot)
	repeatsInit := rebooted && !endsByReboot(&r.Pod, outer)
	for i, spec := range r.AllContainers() {
		if sleep := rc.agent.preStopSleep(&r.Pod); sleep > 0 && i == len(r.Init) {
			spec.PreStop = &workload.Hook{Sleep: sleep}
		}

		c := newContainer(g, spec, i < len(r.Init), saved.Containers[spec.Name])
		c.record.Hooked = c.record.Hooked && !rebooted
		if repeatsInit && c.isInit && !c.Sidecar && !c.record.Live && c.record.Exit != nil && c.record.Exit.Code == 0 {
			c.record.Done = false // what it has prepared may be gone
			rc.forgetRun(c.Name)
		}

		c.resumes = c.record.Live && !rebooted
		j := slices.IndexFunc(r.Status.Containers, func(s workload.ContainerStatus) bool { return s.Name == spec.Name })
		if j >= 0 {
			c.status.ImageID = r.Status.Containers[j].ImageID
		}
		if j >= 0 && c.resumes {
			c.status.Ready, c.status.Started = r.Status.Containers[j].Ready && r.Resumed, r.Status.Containers[j].Started
		}

		g.containers = append(g.containers, c)
	}

	return g
}

// runAll returns what Run would for a single container.
func (g *group) runAll(ctx context.Context) error {
	g.update(func() {})
	g.r.MeasureWith(g.measure)
	for _, c := range g.containers { // those that run are found again, whatever the ones before them are doing
		if c.resumes && ctx.Err() == nil {
			c.begin()
		}
	}

	if g.startInOrder(ctx) {
		for _, c := range g.containers[len(g.r.Init):] {
			await(ctx, c.ended)
		}
	}

	g.hasFinished.Store(ctx.Err() == nil)
	g.stopInOrder()

	var failed error
	for _, c := range g.containers {
		switch {
		case c.detached:
			return runner.ErrDetached
		case failed == nil && c.record.Done && c.record.Exit.Code != 0:
			failed = &containerError{c.Name, *c.record.Exit}
		}
	}

	return failed
}

// await reports whether done was closed before ctx ended.
func await(ctx context.Context, done <-chan struct{}) bool {
	select {
	case <-done:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// startInOrder reports whether all containers were begun.
func (g *group) startInOrder(ctx context.Context) bool {
	for _, c := range g.containers {
		if ctx.Err() != nil {
			return false
		}

		c.begin()
		switch {
		case c.isInit && !c.Sidecar:
			if !await(ctx, c.ended) || c.record.Exit.Code != 0 {
				return false
			}
		case c.Sidecar || c.PostStart != nil:
			await(ctx, c.up)
		}
	}

	return true
}

// stopInOrder begins the preStop hooks of all containers at once, and orders only their signals. It also gives each
// container that an earlier node process may have left running its call, which stops it.
func (g *group) stopInOrder() {
	cause := g.cause()
	var sidecars []*container
	var others sync.WaitGroup
	for _, c := range g.containers {
		if c.Sidecar && !errors.Is(cause, runner.ErrNodeClosed) {
			sidecars = append(sidecars, c)
			c.stop(cause)
		} else {
			others.Go(func() { c.stopAndWait(cause) })
		}
	}

	others.Wait()
	for _, c := range slices.Backward(sidecars) {
		c.stopAndWait(cause)
	}
}

// save is update for a change of a record. A record that cannot be written costs a repeated run after a restart of the
// node.
func (g *group) save(change func()) {
	g.update(func() {
		change()
		if g.isDebug {
			return
		}

		data, _ := json.Marshal(g.collectRecords()) // plain fields
		if err := atomicfile.Write(filepath.Join(g.r.StateDir, groupRecordFile), data); err != nil {
			g.reconciler.log.Warn("the state of a pod's containers is not recorded",
				"pod", g.reconciler.key, "error", err)
		}
	})
}

// collectRecords needs the group's lock while any container runs.
func (g *group) collectRecords() groupRecord {
	saved := groupRecord{Boot: bootID(), Containers: map[string]containerRecord{}}
	for _, c := range g.containers {
		saved.Containers[c.Name] = c.record
	}
	return saved
}

// update changes containers, and derives the pod's status from them.
func (g *group) update(change func()) {
	g.mu.Lock()
	defer g.mu.Unlock()

	change()
	sum := workload.PodStatus{Ready: true}
	for _, c := range g.containers {
		c.status.Cause = cause.UnlessLone(c.status.Cause, c.status.Message)
		c.addTo(&sum)
	}

	if g.isDebug {
		g.reconciler.reportDebug(sum.Containers[0])
		return
	}

	main := sum.Containers[len(g.r.Init)]
	slices.Sort(sum.Unenforced)
	g.reconciler.changeStatus(func(s *workload.PodStatus) {
		if sum.Ready && !s.Ready {
			s.ReadySince = now()
		}
		s.Phase, s.Ready, s.Restarts, s.Exit = cmp.Or(sum.Phase, s.Phase), sum.Ready, sum.Restarts, sum.Exit
		s.Started, s.Reason, s.AwaitsStartup = main.Started, main.Reason, main.AwaitsStartup
		s.Cause = sum.Cause
		s.Message = events.Shorten(sum.Message)
		setUnenforced(s, slices.Compact(sum.Unenforced))
		if len(sum.Containers) > 1 {
			s.Containers = sum.Containers
		} else {
			s.ImageID = cmp.Or(main.ImageID, s.ImageID)
		}
	})
}

// addTo is called with the group's lock.
func (c *container) addTo(sum *workload.PodStatus) {
	s := workload.ContainerStatus{
		Name:     c.Name,
		Running:  c.running,
		Ready:    c.status.Ready,
		Restarts: c.record.Restarts,
		Exit:     c.record.Exit,
		Message:  c.status.Message,
		Cause:    c.status.Cause,
		Started:  c.status.Started,
		ImageID:  c.status.ImageID,
		Reason:   c.status.Reason,

		AwaitsStartup: c.status.AwaitsStartup && c.running,
	}

	sum.Containers, sum.Restarts, sum.Unenforced =
		append(sum.Containers, s), sum.Restarts+s.Restarts, append(sum.Unenforced, c.status.Unenforced...)

	prepared := c.isInit && c.record.Done && s.Exit.Code == 0
	if s.Exit != nil && !prepared && (sum.Exit == nil || s.Exit.Time.After(sum.Exit.Time)) {
		sum.Exit = s.Exit
	}

	sum.Ready = sum.Ready && (s.Ready || prepared)
	if !c.isInit && (s.Running || s.Exit != nil) {
		sum.Phase = workload.Running
	}

	switch {
	case sum.Message != "":
	case s.Message != "" && len(c.group.containers) == 1:
		sum.Cause, sum.Message = s.Cause, s.Message
	case s.Message != "":
		sum.Cause, sum.Message = s.Cause, "container "+c.Name+": "+s.Message
	case c.isInit && !c.Sidecar && s.Running:
		sum.Cause, sum.Message = cause.Waiting, "it waits for the init container "+c.Name
	}
}

func (g *group) measure() (sum runner.Usage) {
	for _, c := range g.containers {
		if run := c.currentRun(); run != nil {
			u := run.Usage()
			sum.Memory, sum.Disk, sum.CPU = sum.Memory+u.Memory, sum.Disk+u.Disk, sum.CPU+u.CPU
			sum.Processes += u.Processes
		}
	}
	return sum
}

// runOf returns the present run of a container, or nil.
func (g *group) runOf(name string) *podrun.Run {
	for _, c := range g.containers {
		if run := c.currentRun(); c.Name == name && run != nil && !chans.IsClosed(c.ended) {
			return run
		}
	}
	return nil
}

// containerError is the result of a pod one of whose containers has failed for good.
type containerError struct {
	name string
	exit workload.Exit
}

func (e *containerError) Error() string {
	return fmt.Sprintf("container %s: %s", e.name, e.exit.Message)
}
func (e *containerError) ExitCode() int      { return e.exit.Code }
func (e *containerError) ExitReason() string { return e.exit.Reason }
