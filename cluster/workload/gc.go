package workload

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// garbageCollector deletes what belongs to a key that is gone. It knows nothing of the owners' types, so a leader that
// lacks one of the application's controllers leaves that controller's pods alone.
type garbageCollector struct {
	*Env
	*envCaches
	since raftstore.Revision // deletions after this revision are watched; earlier ones show in their dependents
	// The owners whose dependents are to be searched, which a mere change of a status does not need.
	suspects sync.Map
}

// dependent is a row that has an owner.
type dependent struct {
	owner   string
	created raftstore.Revision // of the owner; 0: any row with that key

	// followsOwner means that the row is never written before its owner is created. Unlike created, that also tells
	// owners apart for a row that was written in the transaction that created its owner.
	followsOwner bool
	written      raftstore.Revision // of such a row
}

func ownedBy(owner string, created raftstore.Revision) dependent {
	return dependent{owner: owner, created: created}
}

// followingPod returns d for a row that a later pod with the same key must not inherit.
func (d dependent) followingPod() dependent {
	d.followsOwner = strings.HasPrefix(d.owner, podPrefix)
	return d
}

func (d dependent) writtenAt(rev raftstore.Revision) dependent {
	if d.followsOwner {
		d.written = rev
	}
	return d
}

// ownedSet is the little that the leader keeps of each row of Tables.Sets.
type ownedSet struct {
	Owner        string             `json:"owner"`
	OwnerCreated raftstore.Revision `json:"ownerCreated"`
}

func (s ownedSet) asDependent() dependent { return ownedBy(s.Owner, s.OwnerCreated) }
func (s Set) asDependent() dependent      { return ownedBy(s.Owner, s.OwnerCreated) }
func (c Claim) asDependent() dependent    { return ownedBy(c.Owner, c.OwnerCreated) }

func (p *Pod) asDependent() dependent {
	if p.Status.Stop == Delete && !p.Finished() { // its node does the rest
		return dependent{}
	}
	return ownedBy(p.Owner, p.Origin.Created)
}

// isOrphaned interprets the result of reading the dependent's owner.
func (d dependent) isOrphaned(owner raftstore.KV, err error) bool {
	return d.owner != "" && (errors.Is(err, raftstore.ErrNotFound) ||
		err == nil && d.created != 0 && d.created != owner.Create ||
		err == nil && d.written != 0 && d.written < owner.Create)
}

func collectGarbage(ctx context.Context, env *Env) error {
	gc := &garbageCollector{Env: env, envCaches: cachesOf(env), since: env.Store.Revision()}
	return table.Reconcile(ctx, gc.statuses, gc.collectOwner, table.ReconcileConfig{ // the keys of statuses are owners
		Held: env.Held, Workers: 8, MaxBackoff: 5 * time.Second, Logger: env.Logger,
		Also: []func(context.Context, func(string)) error{
			gc.watchDeletions, gc.queueOrphanedObjects,
			watchOrphans(gc, env.PodCache, (*Pod).asDependent),
			watchOrphans(gc, gc.setCache, ownedSet.asDependent),
			watchOrphans(gc, gc.claims, Claim.asDependent),
			watchOrphans(gc, gc.routes, Route.asDependent),
			watchOrphans(gc, gc.services, ownedService.asDependent),
			watchOrphans(gc, gc.policies, policyAsDependent),
			watchOrphans(gc, gc.clusterPolicies, policyAsDependent),
		},
	})
}

// watchOrphans queues the owner of each row that appears or changes while that owner is gone.
func watchOrphans[T any](
	gc *garbageCollector, c *table.Cache[T], describe func(T) dependent,
) func(context.Context, func(string)) error {
	return func(ctx context.Context, due func(string)) error {
		var owned dependent // the last one that was no orphan, as of ownedAt; the pods of a set tend to come together
		var ownedAt raftstore.Revision
		for ev, err := range c.Watch(ctx) {
			if err != nil {
				return err
			}
			if ev.Op != clusterparts.Put {
				continue
			}

			switch d, rev := describe(ev.Value).writtenAt(ev.Revision), c.Revision(); {
			case d.owner == "" || d == owned && ev.Revision <= ownedAt:
				// A later deletion finds this version in the cache.
			case d.isOrphaned(gc.Store.Get(ctx, d.owner, raftstore.Local())):
				gc.suspects.Store(d.owner, true)
				due(d.owner)
			default:
				owned, ownedAt = d, rev
			}
		}

		return clusterparts.ErrWatchEnded
	}
}

// watchDeletions queues each deleted key. One that owns nothing costs a few look-ups.
func (gc *garbageCollector) watchDeletions(ctx context.Context, due func(string)) error {
	for batch, err := range gc.Store.History(ctx, raftstore.Range{KeysOnly: true}, gc.since+1, raftstore.NoPuts()) {
		if err != nil {
			return err // if the history was compacted, the next run looks at every dependent again
		}
		for _, change := range batch.Changes {
			gc.suspects.Store(change.KV.Key, true)
			due(change.KV.Key)
		}
	}

	return clusterparts.ErrWatchEnded
}

// queueOrphanedObjects queues the keys that were deleted before the collector began, and have left their objects
// behind.
func (gc *garbageCollector) queueOrphanedObjects(ctx context.Context, due func(string)) error {
	for kv, err := range gc.Store.Range(ctx, raftstore.Range{Prefix: schema.Objects, KeysOnly: true},
		raftstore.Local()) {
		if err != nil {
			return err
		}
		owner := kv.Key[len(schema.Objects):]
		if _, err := gc.Store.Get(ctx, owner, raftstore.Local()); errors.Is(err, raftstore.ErrNotFound) {
			gc.suspects.Store(owner, true)
			due(owner)
		}
	}

	<-ctx.Done()
	return ctx.Err()
}

// deleteOrphanedObject deletes the object of a key, unless the key exists. The tables do that themselves; a lease that
// ends, an earlier version of the program and a write to the bare store do not.
func (gc *garbageCollector) deleteOrphanedObject(ctx context.Context, owner string) (err error) {
	if _, missing := gc.Store.Get(ctx, schema.ObjectKey(owner), raftstore.Local()); missing == nil {
		_, err = gc.Store.Txn(ctx, raftstore.Txn{
			If:   []raftstore.Cond{gc.Held.Fence(), raftstore.Absent(owner)},
			Then: []raftstore.Op{{Kind: raftstore.DeleteKey, Key: schema.ObjectKey(owner)}},
		})
	}
	return err
}

func (gc *garbageCollector) deleteOrphanedServices(
	ctx context.Context, owner string, orphaned func(dependent) bool,
) error {
	if gc.Services == nil {
		return nil
	}
	return deleteOrphans(ctx, gc.Env, servicePrefix, gc.services.By(ByOwner, owner), ownedService.asDependent, orphaned,
		gc.Services.DeleteTx)
}

func (gc *garbageCollector) collectOwner(ctx context.Context, owner string) (time.Duration, error) {
	_, suspect := gc.suspects.LoadAndDelete(owner) // before the read, which then has what raised the suspicion
	kv, readErr := gc.Store.Get(ctx, owner, raftstore.Local())
	if suspect {
		orphaned := func(d dependent) bool { return d.isOrphaned(kv, readErr) }
		err := errors.Join(
			gc.deleteOrphanedObject(ctx, owner), gc.deleteOrphanedServices(ctx, owner, orphaned),
			deleteOrphans(ctx, gc.Env, routePrefix, gc.routes.By(ByOwner, owner), Route.asDependent, orphaned,
				gc.Routes.DeleteTx),
			gc.deleteOrphanedPolicies(ctx, schema.Policies, gc.policies.By(ByOwner, owner), orphaned),
			gc.deleteOrphanedPolicies(ctx, schema.ClusterPolicies, gc.clusterPolicies.By(ByOwner, owner), orphaned),
			deleteOrphans(ctx, gc.Env, setPrefix, gc.setCache.By(ByOwner, owner), ownedSet.asDependent, orphaned,
				gc.Sets.DeleteTx),
			deleteOrphans(ctx, gc.Env, podPrefix, gc.PodCache.By(ByOwner, owner), (*Pod).asDependent, orphaned,
				gc.Pods.collectTx),
			deleteOrphans(ctx, gc.Env, claimPrefix, gc.claims.By(ByOwner, owner), Claim.asDependent, orphaned,
				gc.Claims.collectTx))

		if err != nil {
			gc.suspects.Store(owner, true)
			return 0, err
		}
	}

	// If the key exists again, its controller replaces the status.
	if status, ok := gc.statuses.Get(owner); ok && errors.Is(readErr, raftstore.ErrNotFound) {
		if err := gc.deleteAdoptedReplicaSets(ctx, owner, status.Value.Templates); err != nil {
			return 0, err
		}
		return 0, gc.deleteBookkeeping(ctx, owner, status.Revision)
	}

	return 0, nil
}

// deleteOrphans deletes those of the rows, which are under prefix, that have lost their owner.
func deleteOrphans[T any](ctx context.Context, env *Env, prefix string, rows []table.Row[T], describe func(T) dependent,
	orphaned func(dependent) bool, deleteTx func(*raftstore.Tx, string) error,
) error {
	rows = slices.DeleteFunc(rows, func(r table.Row[T]) bool {
		return !orphaned(describe(r.Value).writtenAt(r.Revision))
	})

	for len(rows) > 0 {
		n := 0
		_, err := env.Store.Update(ctx, func(tx *raftstore.Tx) error {
			size := 0
			for n = 0; n < min(len(rows), maxPodsPerWrite) && size < maxBytesPerWrite; n++ {
				row := rows[n]
				stored, err := tx.Get(prefix + row.Key)

				d := describe(row.Value).writtenAt(row.Revision)
				if err != nil || stored.Mod != row.Revision || !d.isOrphaned(tx.Get(d.owner)) {
					continue // a row that has changed is queued again
				}

				if err := deleteTx(tx, row.Key); err != nil {
					return err
				}

				size += len(stored.Value)
			}

			return nil
		}, env.Fenced())

		if err != nil {
			return err
		}

		rows = rows[n:]
	}

	return nil
}

// deleteAdoptedReplicaSets is for a Deployment that is gone.
func (gc *garbageCollector) deleteAdoptedReplicaSets(ctx context.Context, owner string, all []TemplateStatus) error {
	if !slices.ContainsFunc(all, func(t TemplateStatus) bool { return t.ReplicaSet.Name != "" }) {
		return nil
	}

	_, err := gc.Store.Update(ctx, func(tx *raftstore.Tx) error {
		if _, err := tx.Get(owner); err == nil { // its controller does this
			return nil
		}

		for _, t := range all {
			deleteReplicaSetTx(tx, owner, t.ReplicaSet)
		}
		return nil
	}, gc.Fenced())

	return err
}

// deleteBookkeeping removes the status, the revisions and the readings of an owner that is gone.
func (gc *garbageCollector) deleteBookkeeping(
	ctx context.Context, owner string, statusRevision raftstore.Revision,
) error {
	_, err := gc.Store.Txn(ctx, raftstore.Txn{
		If: []raftstore.Cond{
			gc.Held.Fence(),
			raftstore.Absent(owner),
			{Key: statusPrefix + owner, Number: statusRevision},
		},
		Then: []raftstore.Op{
			{Kind: raftstore.DeleteKey, Key: statusPrefix + owner},
			{Kind: raftstore.DeleteKey, Key: takenFromKey(owner)},
			{Kind: raftstore.DeleteKey, Key: schema.RestoredSetKey(owner)},
			{Kind: raftstore.DeleteKey, Range: &raftstore.Range{Prefix: revisionKey(owner, "")}},
			{Kind: raftstore.DeleteKey, Range: &raftstore.Range{Prefix: readingPrefix + owner + "|"}},
		},
	})

	return err // a condition fails only through a change that queues the owner again
}
