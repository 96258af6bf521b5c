package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podfiles"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/podevents"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// step is one thing that is done for a pod before each run. What is done already is not repeated, so a pod that has run
// here needs no majority to run again. Either function may be nil.
type step struct {
	prepare func(rc *reconciler, ctx context.Context, r *runner.Running) error
	// undo must not rely on prepare having been called, and fails only when the agent stops.
	undo func(rc *reconciler, p *workload.Pod) error
	when undoTime
}

type undoTime int

const (
	whenStopped  undoTime = iota // the pod will not run here again, and the node is about to say so
	whenFinished                 // the cluster knows that it has finished
	whenGone                     // it has left the node
)

// ownSteps are in the order of their preparation. They are undone in reverse.
func ownSteps() []step {
	return []step{
		{prepare: (*reconciler).delayEvicted},
		{prepare: (*reconciler).admit},
		{prepare: (*reconciler).leaveOldAddress},
		{prepare: (*reconciler).announceAddresses, undo: (*reconciler).freeAddresses, when: whenFinished},
		{prepare: (*reconciler).markLimits},
		// What follows the record is undone even if the node process dies. The directory has the log, so it stays with
		// the row.
		{prepare: (*reconciler).writeRecord, undo: (*reconciler).removeDirectory, when: whenGone},
		{prepare: (*reconciler).makeVolumes},
		{prepare: (*reconciler).connect, undo: (*reconciler).disconnect, when: whenFinished},
		{prepare: (*reconciler).makeFiles, undo: (*reconciler).releaseFiles},
		{prepare: (*reconciler).openAccount, undo: (*reconciler).forgetAccount},
		{prepare: (*reconciler).checkKeptFiles},
	}
}

// prepare takes all steps, and returns what the runner is to get.
func (rc *reconciler) prepare(ctx context.Context, p *workload.Pod) (*runner.Running, error) {
	r := rc.describe(p)
	rc.undoneBefore, rc.attempts.run = whenStopped, nil
	for _, s := range rc.agent.steps {
		if s.prepare == nil {
			continue
		}
		if err := cmp.Or(s.prepare(rc, ctx, r), ctx.Err()); err != nil {
			if ctx.Err() == nil {
				rc.noteFailedStep(err, r.Image)
			}
			return r, err
		}
	}

	if rc.attempts.stepFailed {
		rc.attempts.stepFailed = false
		rc.changeStatus(func(s *workload.PodStatus) { s.Message, s.Reason = "", "" })
	}

	return r, nil
}

// noteFailedStep gives the pod a reason only for a fault of its own. Otherwise it is still being prepared.
func (rc *reconciler) noteFailedStep(err error, image string) {
	rc.attempts.stepFailed, rc.attempts.isPodsFault = true, isPodsFault(err)
	rc.attempts.backsOff = false

	o := describeObstacle(err, image)
	rc.tellObstacle("", o)
	if !rc.attempts.isPodsFault {
		o.reason = ""
	}

	rc.changeStatus(func(s *workload.PodStatus) {
		s.Ready = false
		s.Cause, s.Message, s.Reason = o.code, o.message, o.reason
	})
}

// undo reports whether all steps that are due are undone.
func (rc *reconciler) undo(p *workload.Pod, now undoTime) bool {
	if p.KeepFiles && !rc.keepsFiles(p) { // an earlier call may have left them
		rc.undoneBefore = whenStopped
	}

	for _, s := range slices.Backward(rc.agent.steps) {
		if s.undo != nil && rc.undoneBefore <= s.when && s.when <= now && s.undo(rc, p) != nil {
			return false
		}
	}
	rc.undoneBefore = max(rc.undoneBefore, now+1)
	return true
}

// describe returns the part of a Running that follows from the pod alone.
func (a *Agent) describe(p *workload.Pod) *runner.Running {
	r := &runner.Running{
		Pod: *p, Fence: p.PlacementFence(), Dir: a.cfg.Dirs.Work(p.Key()), StateDir: a.cfg.Dirs.Of(p.Key()),
		Network: a.cfg.Network.Sockets(p.Status.Addrs, nil), Lease: a.cfg.Timings.Lease, Logger: a.cfg.Logger,
	}
	r.PodStateDir, r.Volumes = r.StateDir, a.cfg.Volumes(&r.Pod)
	a.cfg.Describe(r)
	return r
}

// describe has the labels and the image of the pod's row as it is now, and the status as the node knows it.
func (rc *reconciler) describe(p *workload.Pod) *runner.Running {
	current := *p
	if row, here := rc.agent.pods.Get(rc.key); here && row.Value.Status.Placement == p.Status.Placement {
		current.Labels, current.Annotations = row.Value.Labels, row.Value.Annotations
		if row.Value.Status.Stop == "" { // otherwise they may be those of its next placement
			current.Image, current.Debug = row.Value.Image, row.Value.Debug
		}
	}

	if rc.mayRun { // those of the containers that are to be found again
		current.Image, current.Init, current.Containers = rc.record.Image, rc.record.Init, rc.record.Containers
	}

	rc.withSizeForRun(&current, rc.mayRun)
	current.Status = rc.currentStatus()
	r := rc.agent.describe(&current)
	r.Resumed = rc.mayRun
	return r
}

// announceAddresses stores the pod's addresses, and waits until all nodes know them and its policies.
func (rc *reconciler) announceAddresses(ctx context.Context, r *runner.Running) (err error) {
	if rc.record != nil {
		return rc.refreshHostAddrs(ctx, r)
	}

	assigned, err := rc.assignAddresses(ctx, &r.Pod)
	if err != nil {
		return err
	}

	rc.changeStatus(func(s *workload.PodStatus) {
		s.HostAddrs = assigned.HostAddrs
		s.Addrs, s.Ports, s.Phase, s.Ready, s.Message = assigned.Addrs, assigned.Ports, workload.Starting, false, ""
	})

	rev, err := rc.awaitRow(ctx, func(row *workload.Pod) bool { return len(row.Status.Addrs) > 0 })
	if err == nil {
		err = rc.agent.cfg.WaitSettled(ctx, rev, rc.key, false)
	}

	*r = *rc.describe(&r.Pod) // only now are its claims sure to be known
	return err
}

func (rc *reconciler) freeAddresses(*workload.Pod) error {
	rc.agent.addresses.Free(rc.key, rc.currentStatus(), rc.agent.pods.Latest())
	return nil
}

func (rc *reconciler) writeRecord(_ context.Context, r *runner.Running) error {
	if rc.record != nil && rc.record.Image == r.Image {
		return nil
	}
	started := r.Pod
	if err := rc.agent.cfg.Dirs.Record(&started); err != nil {
		return err
	}

	rc.record = &started
	rc.noteCluster()
	return nil
}

func (rc *reconciler) removeDirectory(p *workload.Pod) error {
	if rc.judgeFiles(p) == podrun.SetFilesAside {
		rc.setDirectoryAside(p)
	}

	if err := rc.agent.cfg.Dirs.Remove(rc.key); err != nil {
		rc.log.Warn("the directory of a pod is not removed", "pod", rc.key, "error", err)
	}
	rc.record = nil
	return nil
}

// makeVolumes waits for a claim that has lost its directory, until an operator has made one.
func (rc *reconciler) makeVolumes(ctx context.Context, r *runner.Running) error {
	for said := ""; len(r.Volumes) > 0; {
		lost, err := rc.agent.cfg.Provision(&r.Pod)
		if lost != said {
			said = lost
			rc.changeStatus(func(s *workload.PodStatus) {
				s.Ready, s.Message, s.Reason = false, events.Shorten(lost), ""
				if lost != "" {
					s.Cause, s.Reason = cause.MountFailed, events.FailedMount
				}
			})

			if lost != "" {
				rc.tell("", podevents.FailedMount, lost)
			}
		}

		if lost == "" || !retry.Sleep(ctx, time.Second) {
			return err
		}
	}

	return nil
}

func (rc *reconciler) makeFiles(ctx context.Context, r *runner.Running) error {
	hasHostPath := slices.ContainsFunc(r.Pod.Volumes, func(v workload.Volume) bool { return v.HostPath != "" })
	read := func(ctx context.Context) error {
		if hasHostPath && !r.Resumed {
			defer rc.sayIfSlow("it waits for the mount of a hostPath")()
		}
		return rc.agent.cfg.Files.Prepare(ctx, r)
	}

	return rc.awaitSources(ctx, r.MainName(), rc.changeStatus, read)
}

// retellAfter is how often the event of a lasting wait is repeated, so that the event does not expire.
const retellAfter = 2 * time.Minute

// awaitSources repeats read while it waits for a ConfigMap or a Secret. It reads the node's own copy, so asking often
// costs little.
func (rc *reconciler) awaitSources(
	ctx context.Context, container string, changeStatus func(func(*workload.PodStatus)),
	read func(context.Context) error,
) error {
	var said obstacle
	var toldAt time.Time
	for {
		err := read(ctx)

		var o obstacle
		wait, waits := errors.AsType[*podfiles.WaitError](err)
		waits = waits && ctx.Err() == nil
		if waits {
			o = obstacle{code: cause.MountFailed, message: events.Shorten(wait.Error())}
			if wait.ForVariable {
				o.code, o.reason = cause.CannotStart, reasonConfigError
			}
		}

		if waits && (o != said || time.Since(toldAt) >= retellAfter) {
			toldAt = time.Now()
			rc.tellObstacle(container, o)
		}

		if o != said {
			said = o
			changeStatus(func(s *workload.PodStatus) {
				s.Ready = s.Ready && !waits
				s.Cause, s.Message, s.Reason = o.code, o.message, o.reason
			})
		}

		if !waits || !retry.Sleep(ctx, 250*time.Millisecond) {
			return err
		}
	}
}

func (rc *reconciler) releaseFiles(p *workload.Pod) error {
	rc.agent.cfg.Files.Release(p)
	return nil
}

// connect gives the pod its resolver, and its namespace if pods have one.
func (rc *reconciler) connect(ctx context.Context, r *runner.Running) (err error) {
	network := rc.agent.cfg.Network
	if rc.link == nil {
		fromAddon := func() (*os.File, error) { return rc.agent.cfg.NewNetNS(ctx, *r) }
		rc.link, err = network.Connect(rc.record.Status.Addrs, rc.mayRun, fromAddon)
		if err != nil {
			return fmt.Errorf("connecting its namespace: %w", err)
		}
	}

	if rc.link != nil {
		r.Network, r.NetNS = network.Sockets(r.Status.Addrs, rc.link), rc.link.Path()
	}

	r.DNS = network.DNSOf(&r.Pod)
	return nil
}

func (rc *reconciler) disconnect(*workload.Pod) error {
	rc.closeLink()
	if s := rc.currentStatus(); rc.agent.addresses.Owns(rc.key, s) {
		if err := rc.agent.cfg.Network.Disconnect(s.Addrs); err != nil {
			rc.log.Warn("the link of a pod is not removed", "pod", rc.key, "error", err)
		}
	}
	return nil
}

// closeLink lets go of the pod's namespace. A pod that runs on keeps it.
func (rc *reconciler) closeLink() {
	if rc.link != nil {
		rc.link.Close()
		rc.link = nil
	}
}
