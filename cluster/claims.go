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

// reconcileClaims makes the store and the node's directories of claims agree, before the node first joins. They differ after a
// restore, and after the node was forgotten.
func (w *wiring) reconcileClaims(ctx context.Context) error {
	if w.volumes == nil {
		return nil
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
	return nil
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
		if row.Value.Status.Node != w.name { // otherwise an earlier version has handed the directory out, or the row is still there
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
	var adopted []string
	_, err := w.Store.Update(ctx, func(tx *raftstore.Tx) (err error) {
		adopted = nil
		if kv, missing := tx.Get(schema.Settings); missing == nil {
			err = w.cfg.agreedSettings().Check(kv.Value)
		}
		if err != nil {
			return nil //nolint:nilerr // joining reports it
		}
		status := workload.ClaimStatus{Node: w.name, Provisioned: true}
		for _, key := range keys {
			namespace, name, _ := strings.Cut(key, "/")
			switch row, unread := claims.GetTx(tx, key); {
			case !w.volumes.HasDirectory(key): // its deletion has ended meanwhile
				continue
			case errors.Is(unread, raftstore.ErrNotFound):
				err = errors.Join(err, claims.PutTx(tx, key, workload.Claim{Namespace: namespace, Name: name, Status: status}))
			case unread == nil && row.Value.Status.Node == "" && !row.Value.Shared:
				err = errors.Join(err, claims.UpdateTx(tx, key, func(c *workload.Claim) error { c.Status = status; return nil }))
			default:
				continue
			}
			adopted = append(adopted, key)
		}
		return err
	})
	if err != nil {
		return err
	}
	for _, key := range adopted {
		w.log.Warn("a directory belongs to no claim, and becomes the claim of its name; delete that if its data is not wanted", "claim", key)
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
