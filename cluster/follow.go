package cluster

import (
	"context"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/control/dataplane"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/conditions"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// loadCaches opens the caches and starts all that follows them.
func (w *wiring) loadCaches(ctx context.Context) error {
	v, err := view.Open(ctx, w.Share.KV, &w.Share.Tables) // first, since it begins before the store can be read
	if err != nil {
		return err
	}

	if kv, err := w.Share.KV.Get(ctx, schema.Settings); err == nil {
		if err := w.cfg.agreedSettings().Check(kv.Value); err != nil {
			v.Close()
			w.stopForFault(err)
			return err
		}
	}

	w.caches.Store(v)
	close(w.loaded)
	w.startFollowers(v)
	if w.parts.WatchOnly && w.waitLocally(ctx, w.replica.Revision()) == nil {
		w.markReady()
	}

	<-ctx.Done()
	return nil
}

func (w *wiring) startFollowers(v *view.View) {
	w.planes.Start(w.ctx, dataplane.Watches{
		Pods:            table.WatchBorrowed(v.Pods),
		Nodes:           v.Nodes.Watch,
		Services:        v.Services.Watch,
		Slices:          v.Slices.Watch,
		Namespaces:      v.Namespaces.Watch,
		Policies:        v.Policies.Watch,
		ClusterPolicies: v.ClusterPolicies.Watch,
		PodCount:        v.Pods.Len(),
	}, w.keepRunning)

	w.keepRunning("routes", w.network.Maintain)
	w.keepRunning("reach", w.network.CheckReach)
	w.keepRunning("network troubles", w.watchNetwork)
	if w.DNS != nil {
		w.keepRunning("resolver", w.resolveForPods)
	}

	if w.agent != nil {
		w.keepRunning("pods", w.agent.Follow)
		w.keepRunning("limits on disk", w.agent.Disk().HoldLimits)
		w.keepRunning("volumes", w.volumes.Run)
		w.keepRunning("persistent volumes", w.volumes.RunPersistent)
		w.keepRunning("configuration", w.followConfiguration)
		w.keepRunning("files of pods", w.files.Run)
	}

	w.role.follow(v)
}

func (w *wiring) watchNetwork(ctx context.Context) error {
	w.conditions.WatchNetwork(ctx, conditions.Network{
		Unserved:           w.unservedServices,
		Unreachable:        w.network.Unreachable,
		PartWarnings:       w.hostWarningsOfParts,
		PodNetworkWarnings: w.network.HostWarnings,
		HasPodLinks:        w.cfg.PodNetwork.Mode == Namespaces,
	})
	return nil
}

// unservedServices returns, by key, why this node's proxy does not serve a service.
func (w *wiring) unservedServices() map[string]string {
	if w.Proxy == nil {
		return nil
	}
	return w.network.ExplainUnserved(w.ctx, w.Proxy.Problems())
}

func (w *wiring) hostWarningsOfParts() (lines string) {
	if w.Proxy != nil {
		lines = w.Proxy.Stats().HostWarnings
	}
	if w.Enforcer != nil {
		lines += "\n" + w.Enforcer.Stats().HostWarnings
	}
	return lines
}

// resolveForPods has the pods' queries come to this node once it knows all names. Until then another node answers.
func (w *wiring) resolveForPods(ctx context.Context) error {
	if err := w.planes.WaitNames(ctx, w.replica.Revision()); err != nil {
		return err
	}
	if w.Policy != nil { // they say which names a pod may resolve
		if err := w.Policy.WaitRevision(ctx, 0); err != nil {
			return err
		}
	}

	if err := w.network.SetResolving(true); err != nil {
		return err
	}
	<-ctx.Done()
	return nil
}

// awaitCaches waits until the caches are loaded.
func (w *wiring) awaitCaches(ctx context.Context) (*view.View, error) {
	if w.KV == nil {
		return nil, ErrNoStore
	}

	select {
	case <-w.loaded:
		return w.caches.Load(), context.Cause(w.ctx)
	case <-w.ctx.Done():
		return nil, context.Cause(w.ctx)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// waitLoaded waits until the node's replica and its caches have reached a revision.
func (w *wiring) waitLoaded(ctx context.Context, rev raftstore.Revision) error {
	v, err := w.awaitCaches(ctx)
	if err != nil {
		return err
	}

	if err := w.replica.WaitRevision(ctx, rev); err != nil {
		return err
	}
	return v.WaitRevision(ctx, rev)
}

// waitLocally waits until all that follows the tables on this node has reached a revision.
func (w *wiring) waitLocally(ctx context.Context, rev raftstore.Revision) error {
	if err := w.waitLoaded(ctx, rev); err != nil {
		return err
	}

	waits := []func(context.Context, uint64) error{w.planes.WaitRevision, w.parts.WaitRevision}
	if w.agent != nil {
		waits = append(waits, w.agent.WaitRevision, w.volumes.WaitRevision)
	}

	waits = append(waits, w.role.catchUp)
	for _, a := range w.attachedAddons() {
		waits = append(waits, a.WaitRevision)
	}

	for _, wait := range waits {
		if wait == nil {
			continue
		}
		if err := wait(ctx, rev); err != nil {
			return err
		}
	}

	return nil
}

func (w *wiring) waitRevision(ctx context.Context, rev raftstore.Revision) error {
	if w.KV == nil {
		return ErrNoStore
	}
	ctx, cancel := w.untilStopped(ctx)
	defer cancel()
	return w.barrier.waitForAll(ctx, rev)
}
