// Package ledger is the store's side of a node's claims and volumes: it takes in what the node has found on its disk,
// and decides what a worker may write. It runs on a server, for that server or for one of its workers.
package ledger

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/volume"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// Ledger implements volume.Ledger for one node. It is safe for concurrent use.
type Ledger struct {
	Store *raftstore.Store
	Node  string
	// IsTrusted is for a server. A worker's word adds to the store only while its row is from before a restore, since
	// data attracts pods, and those bring their Secrets.
	IsTrusted bool
}

// claimRows and volumeRows have no Admit.
func (l Ledger) claimRows() *table.Table[workload.Claim] {
	return schema.Unchecked[workload.Claim](l.Store, schema.Claims)
}

func (l Ledger) volumeRows() *table.Table[workload.PersistentVolume] {
	return schema.Unchecked[workload.PersistentVolume](l.Store, schema.Volumes)
}

// isRowFromBackupTx reports whether the node has yet to join since a restore. In an earlier version's row only the
// store's ID tells.
func (l Ledger) isRowFromBackupTx(tx *raftstore.Tx) bool {
	row, err := table.New[state.NodeInfo](l.Store, schema.Nodes).GetTx(tx, l.Node)
	store := l.Store.Stats()
	if s := row.Value.Status; s.Cluster != "" {
		return s.Cluster != store.Cluster
	}
	return l.IsTrusted && err == nil && row.Value.Status.ID != store.ID
}

// Survey returns what the node is to look for on its disk.
func (l Ledger) Survey(ctx context.Context) (s volume.Survey, err error) {
	isRestored := false
	if _, err := l.Store.Update(ctx, func(tx *raftstore.Tx) error {
		isRestored, s.WantsPods = l.isRowFromBackupTx(tx), l.mayReportPodsTx(tx)
		return nil
	}); err != nil {
		return s, err
	}

	s.Cluster = l.Store.Stats().Cluster
	s.Deleted, err = l.listDeleted(ctx, s.Cluster)
	if err != nil {
		return s, err
	}

	s.Rivals, err = l.listRivals(ctx)
	if err != nil || !isRestored {
		return s, err
	}

	s.Attached, err = findRows(ctx, l.Store, schema.Volumes, `"`+l.Node+`"`, func(v workload.PersistentVolume) bool {
		return v.Status.Attachment(l.Node) != nil
	})

	return s, err
}

// findRows decodes only the rows that have a text, since thousands of workers may ask at once.
func findRows[T any](
	ctx context.Context, store *raftstore.Store, prefix, text string, matches func(T) bool,
) (keys []string, err error) {
	for kv, err := range store.Range(ctx, raftstore.Range{Prefix: prefix}) {
		if err != nil {
			return nil, err
		}
		if !schema.MayMention(kv.Value, text) {
			continue
		}
		if row := new(T); json.Unmarshal(kv.Value, row) == nil && matches(*row) {
			keys = append(keys, kv.Key[len(prefix):])
		}
	}

	return keys, nil
}

// Enter stores a finding. It may be repeated.
func (l Ledger) Enter(ctx context.Context, f volume.Finding) (warnings []volume.Warning, err error) {
	if len(f.Keys) > volume.MaxKeys {
		return nil, fmt.Errorf("a finding has %d keys, and may have %d", len(f.Keys), volume.MaxKeys)
	}

	var enter func(context.Context, string) error
	switch f.Kind {
	case volume.Recorded:
		return l.restoreVolume(ctx, f.Record, f.Boot)
	case volume.Present:
		return l.adoptClaims(ctx, f.Keys, f.Retain)
	case volume.Kept:
		return l.adoptFiles(ctx, f.Pod)
	case volume.Unmounted:
		enter = l.doubtAttachment
	case volume.MovedAside:
		enter = l.dropNote
	case volume.Missing:
		enter = l.withdrawDirectory
	default:
		return nil, fmt.Errorf("a finding has the unknown kind %.40q", f.Kind)
	}

	for _, key := range f.Keys {
		if err := enter(ctx, key); ignoreUnreadable(err) != nil {
			return nil, err
		}
	}

	return nil, nil
}

// ignoreUnreadable passes over a row that is missing or damaged.
func ignoreUnreadable(err error) error {
	if _, isDamaged := errors.AsType[*table.DecodeError](err); isDamaged || errors.Is(err, raftstore.ErrNotFound) {
		return nil
	}
	return err
}
