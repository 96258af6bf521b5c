package credentials

import (
	"context"
	"maps"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/keyring"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Replica is a keeper with its node's store, which cannot be opened without the keeper.
type Replica struct {
	*Keeper
	Store     *raftstore.Store
	SecretKey keyring.PrivateKey // zero if the node has none

	// FindWaitingPods lists the pods of a node that must not run twice. Serve needs it.
	FindWaitingPods func(ctx context.Context, node string) ([]string, error)
}

// Follow learns what the store has, until ctx ends. It takes a write whole, so that no server hands out a new authority
// without knowing who was shut out before it.
func (r Replica) Follow(ctx context.Context) error {
	if !r.cfg.OnlyWorkers {
		if err := r.AwaitJoined(ctx); err != nil {
			return err
		}
	}

	var stored trust.StoredAuthority
	news, isSynced, isNew := trust.Grants{}, false, true
	for ev, err := range r.Store.Watch(ctx, raftstore.Range{Prefix: schema.Trust}, raftstore.ProgressOn(r.ask)) {
		if err != nil {
			return err
		}

		switch id, isGrant := strings.CutPrefix(ev.Key, schema.Grants); {
		case ev.Key == schema.Authority:
			stored = trust.DecodeAuthority(ev.Value.Value)
		case isGrant && ev.Op == clusterparts.Put:
			news[id] = trust.DecodeGrant(ev.Value.Value)
		case ev.Op == clusterparts.Reset:
			isSynced = false
		case ev.Op == clusterparts.Synced, ev.Op == clusterparts.Progress && isSynced:
			if isNew {
				r.learnStored(stored, news)
				chans.Signal(r.unsent)
			}
			clear(news)
			isSynced, isNew = true, false
			r.reached.Set(ev.Revision)
		}

		isNew = isNew || ev.Key != ""
	}

	return nil
}

func (r Replica) learnStored(stored trust.StoredAuthority, grants trust.Grants) {
	r.learn(stored.Unlock(r.SecretKey), grants)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.isBehind = r.authority != nil && len(stored.Lineage) > len(r.authority.Lineage) &&
		stored.Lineage.Extends(r.authority.Lineage)
}

// WaitRevision waits until the node obeys the grants and the authority of a revision that its store has reached.
func (r Replica) WaitRevision(ctx context.Context, rev uint64) error {
	if have, synced := r.reached.Get(); !synced || have < rev {
		chans.Signal(r.ask)
	}
	return r.reached.Wait(ctx, rev)
}

// Publish writes what the node knows and the store does not: all of it in a new cluster, and after a restore what has
// happened since the backup. So a restore admits nobody who was shut out.
func (r Replica) Publish(ctx context.Context) error {
	if err := r.WaitRevision(ctx, 0); err != nil { // the stored authority may be the one to keep
		return err
	} else if !r.HasJoined() {
		return nil
	}

	var replaced bool
	_, err := r.Store.Update(ctx, func(tx *raftstore.Tx) error {
		a, grants := r.snapshot()
		stored, now := trust.ReadGrantsTx(tx), time.Now()
		for id, g := range grants {
			switch {
			case !stored.Lacks(id, g, now):
			case g.Role == trust.Worker && g.Revoked: // its connection ends with its row
				trust.WorkerGrant{Grant: g, ID: id}.RevokeTx(tx)
			default:
				trust.PutGrantTx(tx, id, g)
			}
		}

		for id, g := range stored {
			if g.IsObsolete(now) {
				tx.Delete(schema.Grants + id)
			}
		}

		if a.IsFounding() && len(trust.ReadAuthorityTx(tx).Lineage) == 0 {
			trust.PutJoinTokensTx(tx, a.FoundingToken(), now)
		}

		replaced = r.publishAuthorityTx(tx, a)
		if replaced {
			delete(stored, r.id)
			trust.RevokeTx(tx, stored)
		}

		return nil
	})

	if err == nil && replaced {
		r.cfg.Logger.Warn("the store's authority is replaced by this node's, which has no key for it; the earlier tokens and keys are revoked")
	}

	return err
}

// publishAuthorityTx reports whether it has overwritten an authority that has no generation in common with a.
func (r Replica) publishAuthorityTx(tx *raftstore.Tx, a *trust.Authority) bool {
	stored := trust.ReadAuthorityTx(tx)
	isOurs := a.Lineage.Extends(stored.Lineage)

	isLater := stored.Lineage.Extends(a.Lineage)
	isLocked := stored.Unlock(r.SecretKey) == nil
	switch {
	case r.cfg.OnlyWorkers && isOurs && isLater:
		stored.ShareTx(tx, a, r.SecretKey)
	case r.cfg.OnlyWorkers && !isOurs && len(stored.Holders(schema.ReadServersTx(tx))) > 0:
		// One of those gives this node its copy.
	case isOurs && isLater: // the same
		if isLocked && r.SecretKey.Public() != "" {
			trust.PutAuthorityTx(tx, a, r.SecretKey, stored.Copies)
		}
	case isOurs, !isLater && isLocked:
		trust.PutAuthorityTx(tx, a, r.SecretKey, nil)
		return !isOurs && !a.Lineage.Extends(stored.Lineage[:1])
	}

	return false
}

// KeepPublished calls Publish after each change, until ctx ends or that fails.
func (r Replica) KeepPublished(ctx context.Context) error {
	for {
		if err := r.Publish(ctx); err != nil {
			return err
		}
		select {
		case <-r.unsent:
		case <-ctx.Done():
			return nil
		}
	}
}

// ClaimName revokes the keys of the nodes that had this one's name before. It is called once the name is known to be
// this node's.
func (r Replica) ClaimName(ctx context.Context) error {
	if r.cfg.OnlyWorkers { // a key from when the cluster used tokens is needed if it goes back to them
		return nil
	}
	return r.revokeServer(ctx, r.cfg.Node, r.id)
}

// Forget revokes the keys of the named server.
func (r Replica) Forget(ctx context.Context, name string) error { return r.revokeServer(ctx, name, "") }

func (r Replica) revokeServer(ctx context.Context, name, keep string) error {
	_, err := r.Store.Update(ctx, func(tx *raftstore.Tx) error {
		keys := trust.ReadGrantsTx(tx)
		maps.DeleteFunc(keys, func(id string, g trust.Grant) bool { return id == keep || !g.IsServer(name) })
		trust.RevokeTx(tx, keys)
		if _, noRow := tx.Get(schema.Nodes + name); noRow != nil {
			tx.Delete(schema.Servers + name)
		}
		return nil
	})

	return err
}
