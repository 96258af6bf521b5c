package cluster

import (
	"context"
	"errors"
	"iter"
	"net/netip"
	"path/filepath"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/mirror"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/agent"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podfiles"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podlog"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/conditions"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/podevents"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/podorigin"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/runner/process"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// podAccess is how the code that runs pods reaches the cluster. Each role has its own.
type podAccess struct {
	reports agent.Reports
	// knownRevision returns the latest revision that the node has heard of, which its caches may not have reached.
	knownRevision func() raftstore.Revision
	othersRunPods func() bool
}

func (w *wiring) wirePodEvents(send podevents.Sender) {
	w.podEvents = podevents.NewOutbox()
	w.loops.Go(func() { w.podEvents.Run(w.ctx, send) })
}

// wirePods connects what runs pods to the node's caches and tables.
func (w *wiring) wirePods(access podAccess) (err error) {
	dirs := poddir.Root(filepath.Join(w.cfg.Dir, "pods"))
	w.podLogs = &podlog.Logs{Root: dirs, FileSize: w.parts.LogFileSize, Files: w.parts.LogFiles}

	if err := podfiles.CloseDirs(dirs, slices.ContainsFunc(w.cfg.Addons, runsImages)); err != nil {
		w.log.Warn("the system has refused to close directories of pods to other users", "error", err)
	}

	if w.cfg.Run == nil {
		if left := dirs.Count(); left > 0 {
			w.log.Warn("Config.Run is not set, so pods that an earlier program has left running are not stopped",
				"pods", left)
		}
		return nil
	}

	for _, pod := range process.KillOrphans(w.name, string(dirs)) {
		w.log.Warn("a pod whose record is gone was killed", "pod", pod)
	}

	w.volumes = w.newVolumes(dirs, access)
	w.files = w.newPodFiles(dirs)

	w.agent, err = agent.New(w.agentConfig(dirs, access))
	if err != nil {
		return err
	}

	w.internals.Files, w.internals.Volumes = w.files, w.volumes
	w.agent.AddStep(w.volumes.Step())
	return nil
}

func (w *wiring) agentConfig(dirs poddir.Root, access podAccess) agent.Config {
	pods := func(v *view.View) *table.Cache[*workload.Pod] { return v.Pods }
	nodeOf := func(p *workload.Pod) string { return p.Status.Node }

	cfg := agent.Config{
		Node:            w.name,
		Timings:         w.timings,
		Run:             w.cfg.Run,
		Probe:           w.cfg.Probe,
		Describe:        w.completeRunning,
		Pods:            ownRows(w, access, pods, nodeOf),
		Reports:         access.reports,
		Tell:            w.podEvents.Add,
		LeaseEnd:        w.heartbeat.LeaseEnd,
		WaitSettled:     w.barrier.waitSettled,
		Network:         w.network,
		Dial:            w.cfg.PodNetwork.Network,
		Dirs:            dirs,
		Logs:            w.podLogs,
		Files:           w.files,
		Volumes:         w.volumes.Dirs,
		Disks:           w.listPodDirs,
		Logger:          w.log,
		Guards:          podrun.Guards{Waived: slices.Clone(w.cfg.Waive), Written: w.writtenGuards},
		RunsImages:      slices.ContainsFunc(w.cfg.Addons, runsImages),
		NewNetNS:        w.newAddonsNetNS,
		Pretends:        w.parts.PretendChecks,
		Provision:       w.volumes.Provision,
		OthersRunPods:   access.othersRunPods,
		Allocatable:     w.readAllocatable,
		IsBareManifest:  w.isBareManifest,
		DiskHasFailed:   func() bool { return w.conditions.Has(conditions.DiskFailure) },
		WriteConditions: w.heartbeat.WriteAttributes,
	}
	if w.cfg.PodNetwork.Mode == SharedAddress {
		cfg.SharedAddrs = w.machineAddrs
	}
	if w.cfg.PodNetwork.Mode == Loopback && w.Policy != nil {
		cfg.Guards.Policies = w.Policy
	}

	return cfg
}

func (w *wiring) readAllocatable() map[string]int64 {
	row, _ := w.caches.Load().Nodes.Get(w.name)
	return row.Value.ForScheduler().Allocatable
}

func (w *wiring) isBareManifest(ctx context.Context, p *workload.Pod) (bool, error) {
	return podorigin.IsBareManifest(ctx, w.Share.KV, p)
}

func (w *wiring) completeRunning(r *Running) {
	r.Store = w.Store
	r.KV = w.KV
	r.LocalKV = w.Share.KV

	if w.rejectsPrograms {
		r.RejectPrograms = w.rejectPrograms
	}
}

// ownRows returns the rows of a cache that are on this node. The result is used only once the caches are loaded.
func ownRows[T any](
	w *wiring, access podAccess, cache func(*view.View) *table.Cache[T], nodeOf func(T) string,
) mirror.Source[T] {
	isOwn := func(row T) (T, bool) { return row, nodeOf(row) == w.name }

	return mirror.Source[T]{
		Watch: func(ctx context.Context) iter.Seq2[clusterparts.Event[T], error] {
			return clusterparts.Map(cache(w.caches.Load()).Watch, isOwn)(ctx)
		},
		Sync: func(ctx context.Context, atLeast uint64) (uint64, error) {
			rev := max(atLeast, access.knownRevision())
			if err := w.replica.WaitRevision(ctx, rev); err != nil {
				return 0, err
			}
			return rev, cache(w.caches.Load()).WaitRevision(ctx, rev)
		},
	}
}

// startAgent lets pods run. clusterID is that of the store, which a restore changes.
func (w *wiring) startAgent(clusterID string, prefixes []netip.Prefix) {
	if w.agent != nil {
		w.volumes.Start(clusterID)
		w.notePrefixes(prefixes)
		w.agent.SetCluster(clusterID)
		w.agent.Start(prefixes)
	}
}

// podReports writes what the agent reports straight to the table.
type podReports struct{ *workload.Pods }

func (r podReports) Report(ctx context.Context, p *workload.Pod, change func(*workload.PodStatus)) error {
	_, err := r.Pods.Report(ctx, p, change)
	return err
}

func (r podReports) Release(ctx context.Context, p *workload.Pod, why string) (uint64, error) {
	return r.Pods.Release(ctx, p, why)
}

func (r podReports) Evict(ctx context.Context, p *workload.Pod, why string) error {
	_, err := r.Pods.Evict(ctx, p.Key(), why, raftstore.If(p.PlacementFence()))
	if !errors.Is(err, raftstore.ErrConflict) {
		return err
	}
	return nil
}

func (w *wiring) clearPods() error {
	if w.agent == nil {
		return nil
	}
	if err := w.agent.Clear(); !errors.Is(err, raftstore.ErrVersion) {
		// The pods of a later program are not this one's to clear.
		return err
	}
	return nil
}

// clearPodsIfRemoved kills the pods of a node that was forgotten or replaced, or is refused as a clone. They run
// elsewhere, and no later Open would hear of that.
func (w *wiring) clearPodsIfRemoved() error {
	if !errors.Is(w.cause(), raftstore.ErrRemoved) && !errors.Is(w.cause(), ErrCloned) {
		return nil
	}
	return w.clearPods()
}

// HaltPods is that of an addonhost.Node.
func (w *wiring) HaltPods(ctx context.Context, chosen func(*workload.Pod) bool) (resume func(), err error) {
	switch {
	case w.ctx.Err() != nil:
		return nil, w.cause()
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case w.agent == nil:
		return func() {}, nil
	}

	filter := func(p *workload.Pod) bool {
		defer func() {
			if value := recover(); value != nil {
				w.log.Error("the filter of pods to halt has panicked", "pod", p.Key(), "panic", value)
			}
		}()
		return chosen == nil || chosen(p)
	}

	// The halt must outlast the node's context, or the pods could start while the node closes.
	halted, resume := context.WithCancel(context.Background())
	detach := context.AfterFunc(ctx, resume)

	err = w.agent.Halt(halted, filter)
	if !detach() {
		err = ctx.Err()
	}
	if err != nil {
		resume()
		return nil, err
	}

	return resume, nil
}
