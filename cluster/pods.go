package cluster

import (
	"context"
	"errors"
	"iter"
	"net/netip"
	"path/filepath"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/agent"
	"github.com/clusterparts/clusterparts/cluster/internal/mirror"
	"github.com/clusterparts/clusterparts/cluster/internal/poddir"
	"github.com/clusterparts/clusterparts/cluster/internal/podlog"
	"github.com/clusterparts/clusterparts/cluster/internal/podrun"
	"github.com/clusterparts/clusterparts/cluster/internal/view"
	"github.com/clusterparts/clusterparts/cluster/internal/volume"
	"github.com/clusterparts/clusterparts/cluster/runner/process"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// wirePods connects what runs pods to the node's caches and tables.
func (w *wiring) wirePods() (err error) {
	dirs := poddir.Root(filepath.Join(w.cfg.Dir, "pods"))
	w.podLogs = &podlog.Logs{Root: dirs, FileSize: w.parts.LogFileSize, Files: w.parts.LogFiles}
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

	var sharedAddrs func() []netip.Addr
	if w.cfg.PodNetwork.Mode == SharedAddress {
		sharedAddrs = w.machineAddrs
	}

	w.volumes = volume.New(volume.Config{
		Node: w.name, Dir: filepath.Join(w.cfg.Dir, "claims"), Logger: w.log,
		Claims: ownShare(w, func(v *view.View) *table.Cache[workload.Claim] { return v.Claims },
			func(c workload.Claim) string { return c.Status.Node }),
		InUse: func(ctx context.Context, c workload.Claim) bool { return w.agent.UsesClaim(ctx, c) },
		Release: func(ctx context.Context, key string) error {
			_, err := w.Claims.Release(ctx, key, w.name)
			return err
		},
		MarkProvisioned: w.markProvisioned, Persistent: w.wirePersistentVolumes(dirs),
	})

	w.files = w.newPodFiles(dirs)
	var reports agent.Reports = podReports{w.Pods}
	if w.worker != nil {
		reports = w.worker.uplink
	}

	w.agent, err = agent.New(agent.Config{
		Node:     w.name,
		Timings:  w.timings,
		Run:      w.cfg.Run,
		Probe:    w.cfg.Probe,
		Describe: func(r *Running) { r.Store, r.KV, r.LocalKV = w.Store, w.KV, w.Share.KV },
		Pods: ownShare(w, func(v *view.View) *table.Cache[*workload.Pod] {
			return v.Pods
		}, func(p *workload.Pod) string { return p.Status.Node }),
		Reports:         reports,
		LeaseEnd:        w.heartbeat.LeaseEnd,
		WaitSettled:     w.barriers.waitSettled,
		Network:         w.network,
		Dial:            w.cfg.PodNetwork.Network,
		Dirs:            dirs,
		Logs:            w.podLogs,
		Files:           w.files,
		Volumes:         w.volumes.Dirs,
		Logger:          w.log,
		Guards:          podrun.Guards{Waived: slices.Clone(w.cfg.Waive), Written: w.writtenGuards},
		RunsImages:      slices.ContainsFunc(w.cfg.Addons, runsImages),
		Pretends:        w.parts.PretendChecks,
		Provision:       w.volumes.Provision,
		SharedAddrs:     sharedAddrs,
		OthersRunPods:   w.othersRunPods,
		WriteConditions: w.heartbeat.WriteAttributes,
	})

	if err == nil {
		w.agent.AddStep(w.volumes.Step())
	}

	return err
}

// ownShare returns the rows of a cache that are on this node. It is used only once the caches are loaded.
func ownShare[T any](w *wiring, cache func(*view.View) *table.Cache[T], nodeOf func(T) string) mirror.Source[T] {
	return mirror.Source[T]{
		Watch: func(ctx context.Context) iter.Seq2[clusterparts.Event[T], error] {
			return clusterparts.Map(cache(w.caches.Load()).Watch, func(row T) (T, bool) {
				return row, nodeOf(row) == w.name
			})(ctx)
		},
		Sync: func(ctx context.Context, atLeast uint64) (uint64, error) {
			rev := max(atLeast, w.replica.Revision())
			if w.worker != nil {
				rev = max(rev, w.worker.store.Revision())
			}
			if err := w.replica.WaitRevision(ctx, rev); err != nil {
				return 0, err
			}
			return rev, cache(w.caches.Load()).WaitRevision(ctx, rev)
		},
	}
}

func (w *wiring) startAgent(prefixes []netip.Prefix) {
	if w.agent != nil {
		w.volumes.Start(w.clusterID())
		w.agent.Start(prefixes)
	}
}

// clusterID returns that of the store, which a restore changes.
func (w *wiring) clusterID() string {
	if w.worker != nil {
		return w.worker.uplink.Cluster()
	}
	return w.Store.Stats().Cluster
}

// othersRunPods is a guess on a worker. A pod that has nowhere else to go comes back, and then stays longer.
func (w *wiring) othersRunPods() bool {
	if w.worker != nil {
		return true
	}

	for _, row := range w.caches.Load().Nodes.All() {
		i := row.Value
		if i.Name != w.name && i.Status.RunsPods && i.Status.State == Up && !i.ForScheduler().Unschedulable {
			return true
		}
	}

	return false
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
