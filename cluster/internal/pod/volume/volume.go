// Package volume keeps the directories of the claims that are on a node, and its persistent volumes that need no CSI
// driver.
package volume

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/mirror"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/rmtree"
)

// Config is what the volumes need of their node.
type Config struct {
	Node   string
	Dir    string                        // has a directory for each claim
	Claims mirror.Source[workload.Claim] // those on this node
	// InUse reports whether a pod on this node may use a claim. When in doubt it says true.
	InUse func(context.Context, workload.Claim) bool
	// Release says that the data of a deleted claim is gone.
	Release func(ctx context.Context, key string) error
	// MarkProvisioned sets Status.Provisioned, unless the row has changed since that revision.
	MarkProvisioned func(ctx context.Context, key string, rev uint64) error
	// ClaimOf returns any claim that a pod on this node names, or the zero value.
	ClaimOf    func(key string) workload.Claim
	Persistent PersistentConfig
	Pods       poddir.Root // whose kept files Reconcile reports
	Logger     *slog.Logger
}

// Volumes is safe for concurrent use.
type Volumes struct {
	cfg        Config
	claims     *mirror.Mirror[workload.Claim]
	persistent *persistent
	unmarked   chan struct{} // a claim may have a directory that its row does not know of
	unswept    chan struct{} // the directory of an ephemeral volume may have lost its row
	unsynced   chan struct{} // a claim's reclaim policy and its mark may differ
	ephemeral  chans.Locks   // by claim, while such a directory or its mark changes

	mu       sync.Mutex
	removing map[string]bool
}

// New returns volumes that know no claim until Run is called.
func New(cfg Config) *Volumes {
	return &Volumes{
		cfg:        cfg,
		claims:     mirror.New(cfg.Claims),
		persistent: newPersistent(cfg.Persistent, cfg.Dir),
		unmarked:   make(chan struct{}, 1),
		unswept:    make(chan struct{}, 1),
		unsynced:   make(chan struct{}, 1),
		removing:   map[string]bool{},
	}
}

// WaitRevision waits until the claims are known up to a revision.
func (v *Volumes) WaitRevision(ctx context.Context, rev uint64) error {
	return errors.Join(v.claims.WaitRevision(ctx, rev), v.persistent.own.WaitRevision(ctx, rev))
}

// RunPersistent makes, grows and deletes the volumes of the built-in drivers, until ctx or their watch ends.
func (v *Volumes) RunPersistent(ctx context.Context) error { return v.persistent.run(ctx) }

// Dirs returns the directory of each of a pod's claims that is on this node, by the claim's name.
func (v *Volumes) Dirs(p *workload.Pod) (dirs map[string]string) {
	for _, name := range p.Claims {
		key, dir := p.Namespace+"/"+name, ""
		if _, here := v.claims.Get(key); here {
			dir = v.dirOfKey(key)
		} else if pv, bound := v.persistent.OfClaim(key); bound {
			dir = v.persistent.dirOf(pv)
		}

		if dir != "" {
			if dirs == nil {
				dirs = map[string]string{}
			}
			dirs[name] = dir
		}
	}

	return dirs
}

func (v *Volumes) dirOf(c workload.Claim) string { return v.dirOfKey(c.Key()) }

// Run follows the claims until ctx or their watch ends, and removes the directories of those that were deleted. A claim
// that is merely missing keeps its data, since that is also how an emptied or restored store looks.
func (v *Volumes) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	wg.Go(func() { v.markProvisioned(ctx) })
	wg.Go(func() { v.sweepEphemeral(ctx) })
	wg.Go(func() { v.followRetention(ctx) })
	return v.claims.Follow(ctx, func(key string) {
		if row, _ := v.claims.Get(key); hasRetain(row.Value) || v.hasRetentionMark(key) {
			chans.Signal(v.unsynced)
		}
		if row, _ := v.claims.Get(key); row.Value.PodUID == "" || row.Value.Status.ReclaimPolicy != "" {
			chans.Signal(v.unswept)
		}
		if row, here := v.claims.Get(key); here && !row.Value.Status.Provisioned {
			chans.Signal(v.unmarked)
		}
		v.mu.Lock()
		defer v.mu.Unlock()
		if row, _ := v.claims.Get(key); isToBeRemoved(row.Value) && !v.removing[key] {
			v.removing[key] = true
			wg.Go(func() { v.removeWhileDeleted(ctx, key) })
		}
	})
}

// isToBeRemoved is false for a retained directory that a server of an earlier version has marked. The leader makes it a
// volume.
//
// stored: v0.5.0
func isToBeRemoved(c workload.Claim) bool {
	return c.Status.Deleting && c.Status.ReclaimPolicy != workload.ReclaimRetain
}

// removeWhileDeleted goes on if the claim has been put and deleted again meanwhile.
func (v *Volumes) removeWhileDeleted(ctx context.Context, key string) {
	for {
		v.mu.Lock()
		row, _ := v.claims.Get(key)

		due := isToBeRemoved(row.Value) && ctx.Err() == nil
		if !due {
			delete(v.removing, key)
		}
		v.mu.Unlock()

		if !due {
			return
		}

		v.remove(ctx, row.Value)
		_ = v.claims.CatchUp(ctx, 0) // it fails only when the node stops
	}
}

func (v *Volumes) remove(ctx context.Context, c workload.Claim) {
	for wait := (retry.Backoff{First: 20 * time.Millisecond, Max: time.Second}); retry.Sleep(ctx, wait.Next()); {
		if v.cfg.InUse(ctx, c) {
			continue
		}

		// Before the node joined, it may have called off a deletion that came out of a backup.
		if v.claims.CatchUp(ctx, 0) != nil {
			continue
		}

		if row, _ := v.claims.Get(c.Key()); !isToBeRemoved(row.Value) {
			return
		}

		err := rmtree.Remove(v.dirOf(c))
		if err == nil {
			err = v.cfg.Release(ctx, c.Key())
		}
		if err == nil {
			return
		}

		if ctx.Err() == nil {
			v.cfg.Logger.Warn("claim not removed", "claim", c.Key(), "error", err)
			retry.Sleep(ctx, time.Minute)
		}
	}
}
