package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/events"
	"github.com/clusterparts/clusterparts/cluster/internal/podfiles"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// step is one thing that is done for a pod before each run. What is done already is not repeated, so a pod that has run
// here needs no majority to run again. Either function may be nil.
type step struct {
	prepare func(w *worker, ctx context.Context, r *runner.Running) error
	// undo must not rely on prepare having been called, and fails only when the agent stops.
	undo func(w *worker, p *workload.Pod) error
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
		{prepare: (*worker).delayEvicted},
		{prepare: (*worker).leaveOldAddress},
		{prepare: (*worker).announceAddresses, undo: (*worker).freeAddresses, when: whenFinished},
		// What follows the record is undone even if the node process dies. The directory has the log, so it stays with
		// the row.
		{prepare: (*worker).writeRecord, undo: (*worker).removeDirectory, when: whenGone},
		{prepare: (*worker).makeVolumes},
		{prepare: (*worker).connect, undo: (*worker).disconnect, when: whenFinished},
		{prepare: (*worker).makeFiles, undo: (*worker).releaseFiles},
	}
}

// prepare takes all steps, and returns what the runner is to get.
func (w *worker) prepare(ctx context.Context, p *workload.Pod) (*runner.Running, error) {
	r := w.describe(p)
	w.undoneBefore, w.attempts.run = whenStopped, nil
	for _, s := range w.agent.steps {
		if s.prepare == nil {
			continue
		}
		if err := cmp.Or(s.prepare(w, ctx, r), ctx.Err()); err != nil {
			return r, err
		}
	}

	return r, nil
}

// undo reports whether all steps that are due are undone.
func (w *worker) undo(p *workload.Pod, now undoTime) bool {
	for _, s := range slices.Backward(w.agent.steps) {
		if s.undo != nil && w.undoneBefore <= s.when && s.when <= now && s.undo(w, p) != nil {
			return false
		}
	}
	w.undoneBefore = max(w.undoneBefore, now+1)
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
func (w *worker) describe(p *workload.Pod) *runner.Running {
	current := *p
	if row, here := w.agent.pods.Get(w.key); here && row.Value.Status.Placement == p.Status.Placement {
		current.Labels, current.Annotations = row.Value.Labels, row.Value.Annotations
		if row.Value.Status.Stop == "" { // otherwise they may be those of its next placement
			current.Image, current.Debug = row.Value.Image, row.Value.Debug
		}
	}

	if w.mayRun { // those of the containers that are to be found again
		current.Image, current.Init, current.Containers = w.record.Image, w.record.Init, w.record.Containers
	}

	current.Status = w.currentStatus()
	r := w.agent.describe(&current)
	r.Resumed = w.mayRun
	return r
}

// announceAddresses stores the pod's addresses, and waits until all nodes know them and its policies.
func (w *worker) announceAddresses(ctx context.Context, r *runner.Running) (err error) {
	if w.record != nil {
		return nil
	}

	assigned := r.Status
	if len(assigned.Addrs) == 0 {
		assigned, err = w.agent.addresses.Assign(ctx, &r.Pod)
		if err != nil {
			return err
		}
	}

	w.changeStatus(func(s *workload.PodStatus) {
		s.Addrs, s.Ports, s.Phase, s.Ready, s.Message = assigned.Addrs, assigned.Ports, workload.Starting, false, ""
	})

	rev, err := w.awaitRow(ctx, func(row *workload.Pod) bool { return len(row.Status.Addrs) > 0 })
	if err == nil {
		err = w.agent.cfg.WaitSettled(ctx, rev, w.key, false)
	}

	*r = *w.describe(&r.Pod) // only now are its claims sure to be known
	return err
}

func (w *worker) freeAddresses(*workload.Pod) error {
	w.agent.addresses.Free(w.key, w.currentStatus(), w.agent.pods.Latest())
	return nil
}

func (w *worker) writeRecord(_ context.Context, r *runner.Running) error {
	if w.record != nil && w.record.Image == r.Image {
		return nil
	}
	started := r.Pod
	if err := w.agent.cfg.Dirs.Record(&started); err != nil {
		return err
	}
	w.record = &started
	return nil
}

func (w *worker) removeDirectory(*workload.Pod) error {
	if err := w.agent.cfg.Dirs.Remove(w.key); err != nil {
		w.log.Warn("the directory of a pod is not removed", "pod", w.key, "error", err)
	}
	w.record = nil
	return nil
}

// makeVolumes waits for a claim that has lost its directory, until an operator has made one.
func (w *worker) makeVolumes(ctx context.Context, r *runner.Running) error {
	for said := ""; len(r.Volumes) > 0; {
		lost, err := w.agent.cfg.Provision(&r.Pod)
		if lost != said {
			said = lost
			w.changeStatus(func(s *workload.PodStatus) { s.Ready, s.Message = false, events.Shorten(lost) })
		}
		if lost == "" || !retry.Sleep(ctx, time.Second) {
			return err
		}
	}

	return nil
}

func (w *worker) makeFiles(ctx context.Context, r *runner.Running) error {
	say := func(why string) {
		w.changeStatus(func(s *workload.PodStatus) { s.Ready, s.Message = s.Ready && why == "", events.Shorten(why) })
	}
	return awaitSources(ctx, say, func(ctx context.Context) error { return w.agent.cfg.Files.Prepare(ctx, r) })
}

// awaitSources repeats read while it waits for a ConfigMap or a Secret. It reads the node's own copy, so asking often
// costs little.
func awaitSources(ctx context.Context, say func(string), read func(context.Context) error) error {
	for said := ""; ; {
		err, why := read(ctx), ""
		if wait, waits := errors.AsType[*podfiles.WaitError](err); waits && ctx.Err() == nil {
			why = wait.Error()
		}

		if why != said {
			said = why
			say(why)
		}

		if why == "" || !retry.Sleep(ctx, 250*time.Millisecond) {
			return err
		}
	}
}

func (w *worker) releaseFiles(p *workload.Pod) error {
	w.agent.cfg.Files.Release(p)
	return nil
}

// connect gives the pod its resolver, and its namespace if pods have one.
func (w *worker) connect(_ context.Context, r *runner.Running) (err error) {
	network := w.agent.cfg.Network
	if w.link == nil {
		w.link, err = network.Connect(w.record.Status.Addrs, w.mayRun)
		if err != nil {
			return fmt.Errorf("connecting its namespace: %w", err)
		}
	}

	if w.link != nil {
		r.Network, r.NetNS = network.Sockets(r.Status.Addrs, w.link), w.link.Path()
	}
	if w.link != nil || network.ResolvesOnLoopback(&r.Pod) {
		r.DNS = network.DNSOf(&r.Pod)
	}

	return nil
}

func (w *worker) disconnect(*workload.Pod) error {
	w.closeLink()
	if s := w.currentStatus(); w.agent.addresses.Owns(w.key, s) {
		if err := w.agent.cfg.Network.Disconnect(s.Addrs); err != nil {
			w.log.Warn("the link of a pod is not removed", "pod", w.key, "error", err)
		}
	}
	return nil
}

// closeLink lets go of the pod's namespace. A pod that runs on keeps it.
func (w *worker) closeLink() {
	if w.link != nil {
		w.link.Close()
		w.link = nil
	}
}
