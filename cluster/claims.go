package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// reconcileClaims makes the store and the node's directories of claims and volumes agree, before the node first joins. They differ
// after a restore, and after the node was forgotten.
func (w *wiring) reconcileClaims(ctx context.Context) error {
	if w.volumes == nil {
		return nil
	}
	if err := w.reconcileVolumes(ctx); err != nil {
		return err
	}
	stale, err := w.setAsideDeletedClaims(ctx)
	if err != nil {
		return err
	}
	keys := slices.DeleteFunc(w.volumes.ListDirectories(), func(key string) bool { return stale[key] })
	for batch := range slices.Chunk(keys, 256) {
		if err := w.adoptClaims(ctx, batch); err != nil {
			return fmt.Errorf("cluster: adopting the directories of claims: %w", err)
		}
	}
	return w.withdrawDirectories(ctx, w.name, func(key string) bool { return !w.volumes.HasDirectory(key) })
}

// setAsideDeletedClaims moves away the directories of claims that were deleted while the node had no row, and returns those that it
// could not move.
func (w *wiring) setAsideDeletedClaims(ctx context.Context) (stale map[string]bool, err error) {
	stale, prefix := map[string]bool{}, schema.AbandonedKey(w.name, "")
	for kv, err := range w.Store.Range(ctx, raftstore.Range{Prefix: prefix}) {
		if err != nil {
			return nil, err
		}
		key := kv.Key[len(prefix):]
		row, err := w.Claims.Get(ctx, key)
		if _, damaged := errors.AsType[*table.DecodeError](err); err != nil && !damaged && !errors.Is(err, raftstore.ErrNotFound) {
			return nil, err
		}
		// If the claim is on this node, an earlier version has handed the directory out, or the row is still there.
		if row.Value.Status.Node != w.name && string(kv.Value) == w.Store.Stats().Cluster {
			if stale[key] = !w.volumes.SetAside(key, kv.Mod); stale[key] {
				continue
			}
		}
		if _, err := w.Store.Delete(ctx, kv.Key); err != nil {
			return nil, err
		}
	}
	return stale, nil
}

// adoptClaims ties to this node those of the claims that have no node, and makes the rows that are missing. So their pods come to
// their data, and the data can be deleted as any other claim's.
func (w *wiring) adoptClaims(ctx context.Context, keys []string) error {
	claims := table.New[workload.Claim](w.Store, schema.Claims) // without Admit
	store := w.Store.Stats()
	var warnings []func() // for when the transaction has gone through
	_, err := w.Store.Update(ctx, func(tx *raftstore.Tx) (err error) {
		warnings = nil
		if kv, missing := tx.Get(schema.Settings); missing == nil {
			err = w.cfg.agreedSettings().Check(kv.Value)
		}
		if err != nil {
			return nil //nolint:nilerr // joining reports it
		}
		for _, key := range keys {
			row, unread := claims.GetTx(tx, key)
			c, nodes := row.Value, nodesWithDirectory(row.Value.Status)
			switch {
			case !w.volumes.HasDirectory(key): // its deletion has ended meanwhile
				continue
			case unread != nil && !errors.Is(unread, raftstore.ErrNotFound) || c.Shared || c.Status.Volume != "":
				continue
			case c.Status.Node == "":
				c.Namespace, c.Name, _ = strings.Cut(key, "/")
				c.Status = workload.ClaimStatus{Node: w.name, Provisioned: true, Adopted: true}
				warnings = append(warnings, func() {
					w.log.Warn("a directory belongs to no claim, and becomes the claim of its name; delete that if its data is not wanted", "claim", key)
				})
			case c.Status.Deleting && c.Status.Node == w.name && w.isRowFromBackupTx(tx, store):
				c.Status.Deleting, c.Owner, c.OwnerCreated = false, "", 0 // or the garbage collector would delete it again
				warnings = append(warnings, func() {
					w.log.Warn("the deletion of a claim is called off, since its directory may be newer than the backup; delete it again if its data is not wanted", "claim", key)
				})
			case c.Status.Adopted && !c.Status.Deleting && !slices.Contains(nodes, w.name):
				c.Status.AlsoOn = strings.Join(append(nodes[1:], w.name), ",")
				warnings = append(warnings, func() { w.log.Warn("another node has a directory of this claim too, so its pods wait", "claim", key) })
			default:
				continue
			}
			err = errors.Join(err, claims.PutTx(tx, key, c))
		}
		return err
	})
	if err != nil {
		return err
	}
	for _, warn := range warnings {
		warn()
	}
	return nil
}

// isRowFromBackupTx reports whether the node has yet to join since a restore. In an earlier version's row only the store's ID tells.
func (w *wiring) isRowFromBackupTx(tx *raftstore.Tx, store raftstore.Stats) bool {
	row, err := w.Nodes.GetTx(tx, w.name)
	if s := row.Value.Status; s.Cluster != "" {
		return s.Cluster != store.Cluster
	}
	return err == nil && row.Value.Status.ID != store.ID
}

func nodesWithDirectory(s workload.ClaimStatus) []string {
	return strings.FieldsFunc(s.Node+","+s.AlsoOn, func(r rune) bool { return r == ',' })
}

// withdrawDirectories takes a node out of the claims that have a directory on several, where its own is gone.
func (w *wiring) withdrawDirectories(ctx context.Context, node string, isGone func(key string) bool) error {
	claims := table.New[workload.Claim](w.Store, schema.Claims) // without Admit
	isRival := func(s workload.ClaimStatus) bool {
		return s.AlsoOn != "" && !s.Deleting && slices.Contains(nodesWithDirectory(s), node)
	}
	for row, err := range claims.All(ctx) {
		if _, damaged := errors.AsType[*table.DecodeError](err); err != nil && !damaged {
			return err
		}
		if !isRival(row.Value.Status) || !isGone(row.Key) {
			continue
		}
		_, err := claims.Update(ctx, row.Key, func(c *workload.Claim) error {
			if isRival(c.Status) {
				rest := slices.DeleteFunc(nodesWithDirectory(c.Status), func(name string) bool { return name == node })
				c.Status.Node, c.Status.AlsoOn = rest[0], strings.Join(rest[1:], ",")
			}
			return nil
		})
		if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
			return err
		}
	}
	return nil
}

// markProvisioned does nothing if the row has changed, since the volumes then look at it again.
func (w *wiring) markProvisioned(ctx context.Context, key string, rev uint64) error {
	claims := table.New[workload.Claim](w.Store, schema.Claims) // without Admit
	_, err := claims.Update(ctx, key, func(c *workload.Claim) error { c.Status.Provisioned, c.Status.New = true, false; return nil },
		raftstore.If(raftstore.Cond{Key: schema.Claims + key, Number: rev}))
	if errors.Is(err, raftstore.ErrConflict) || errors.Is(err, raftstore.ErrNotFound) {
		return nil
	}
	return err
}
