// Package view has a node's copy of the tables that its parts follow. A change is decoded once for all of them.
package view

import (
	"context"
	"errors"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// View is safe for concurrent use.
type View struct {
	Pods            *table.Cache[*workload.Pod]
	Claims          *table.Cache[workload.Claim]
	Volumes         *table.Cache[workload.PersistentVolume]
	Nodes           *table.Cache[state.NodeInfo]
	Services        *table.Cache[clusterparts.Service]
	Slices          *table.Cache[clusterparts.EndpointSlice]
	Namespaces      *table.Cache[clusterparts.Namespace]
	Policies        *table.Cache[netpolicy.NetworkPolicy]
	ClusterPolicies *table.Cache[netpolicy.ClusterPolicy]

	caches []anyCache
}

type anyCache interface {
	WaitRevision(context.Context, raftstore.Revision) error
	Close() error
}

// Open returns once the tables are loaded, with all that was written before the call. ctx limits only that wait.
func Open(ctx context.Context, store table.Store, t *state.Tables) (v *View, err error) {
	v = &View{}
	pods := t.Pods

	_, isServer := store.(*raftstore.Store)
	if isServer { // so that the pods are decoded while the store waits for a leader
		pods = workload.NewTablesOn(store, pods.Logger).Pods
		pods.Local = true
	}

	v.Pods, err = pods.OpenCache(ctx)
	if err != nil {
		return nil, err
	}

	v.caches = append(v.caches, v.Pods)
	err = errors.Join(
		addCache(ctx, v, &v.Claims, t.Claims.Table), addCache(ctx, v, &v.Nodes, t.Nodes),
		addCache(ctx, v, &v.Services, t.Services),
		addCache(ctx, v, &v.Volumes, table.NewOn[workload.PersistentVolume](store, t.PersistentVolumes.Prefix())),
		addCache(ctx, v, &v.Slices, t.Slices), addCache(ctx, v, &v.Namespaces, t.Namespaces),
		addCache(ctx, v, &v.Policies, t.Policies), addCache(ctx, v, &v.ClusterPolicies, t.ClusterPolicies))
	if err == nil && isServer { // the other snapshots are linearizable
		err = v.Pods.WaitRevision(ctx, v.Claims.Revision())
	}

	if err != nil {
		v.Close()
		return nil, err
	}

	return v, nil
}

func addCache[T any](ctx context.Context, v *View, into **table.Cache[T], t *table.Table[T]) (err error) {
	*into, err = table.OpenCache(ctx, t)
	if err == nil {
		v.caches = append(v.caches, *into)
	}
	return err
}

// WaitRevision waits until all caches have reached a revision. Without it, the watch of a table that the revision did
// not touch would report it only after a while.
func (v *View) WaitRevision(ctx context.Context, rev raftstore.Revision) error {
	for _, c := range v.caches {
		if err := c.WaitRevision(ctx, rev); err != nil {
			return err
		}
	}
	return nil
}

// Close stops the caches. They keep their rows.
func (v *View) Close() {
	for _, c := range v.caches {
		_ = c.Close() // it never fails
	}
}
