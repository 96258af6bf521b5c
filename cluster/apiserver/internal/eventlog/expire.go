package eventlog

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	lifetime      = time.Hour
	sweepInterval = 5 * time.Minute
	rowsPerWrite  = 512
)

// Expire deletes the rows of a view that have not changed for an hour, until ctx ends or it fails. It goes by the
// revision that the store had then, so it needs no times from clients, and no lease.
func Expire(ctx context.Context, store *raftstore.Store, v *kube.View) error {
	marks := []raftstore.Revision{store.Revision()}
	for retry.Sleep(ctx, sweepInterval) {
		marks = append(marks, store.Revision())
		if len(marks) <= int(lifetime/sweepInterval) {
			continue
		}

		for _, prefix := range v.Prefixes {
			if err := deleteThrough(ctx, store, prefix, marks[0]); err != nil {
				return err
			}
		}

		marks = marks[1:]
	}

	return ctx.Err()
}

func deleteThrough(ctx context.Context, store *raftstore.Store, prefix string, last raftstore.Revision) error {
	var expired []string
	for kv, err := range store.Range(ctx, raftstore.Range{Prefix: prefix, KeysOnly: true}, raftstore.Local()) {
		if err != nil {
			return err
		}
		if kv.Mod <= last {
			expired = append(expired, kv.Key)
		}
	}

	for keys := range slices.Chunk(expired, rowsPerWrite) {
		_, err := store.Update(ctx, func(tx *raftstore.Tx) error {
			for _, key := range keys {
				if kv, err := tx.Get(key); err == nil && kv.Mod <= last {
					tx.Delete(key)
				}
			}
			return nil
		})
		if err != nil {
			return fmt.Errorf("deleting expired events: %w", err)
		}
	}

	return nil
}

// followNamespaces has the events of a namespace go with it.
func (w *recorder) followNamespaces(ctx context.Context) error {
	for ev, err := range w.Store.Watch(ctx, raftstore.Range{Prefix: schema.Namespaces, KeysOnly: true},
		raftstore.Local()) {
		if err != nil {
			return err
		}
		if ev.Op == clusterparts.Delete {
			w.mu.Lock()
			if w.due.gone == nil {
				w.due.gone = map[string]time.Time{}
			}
			w.due.gone[strings.TrimPrefix(ev.Key, schema.Namespaces)] = time.Now()
			w.mu.Unlock()
			chans.Signal(w.wake)
		}
	}

	return clusterparts.ErrWatchEnded
}

// noteGone remembers namespaces for as long as the last events of their pods may be on their way.
func (w *recorder) noteGone(gone map[string]time.Time) {
	maps.Copy(w.goneAt, gone)
	maps.DeleteFunc(w.goneAt, func(_ string, at time.Time) bool { return time.Since(at) > time.Minute })
}

func (w *recorder) dropNamespaces(ctx context.Context, gone map[string]time.Time) error {
	if err := w.dropLines(ctx, batchPrefix, gone); err != nil {
		return err
	}
	return w.dropLines(ctx, repeatPrefix, gone)
}

func (w *recorder) dropLines(ctx context.Context, prefix string, gone map[string]time.Time) error {
	for row, err := range w.Store.Range(ctx, raftstore.Range{Prefix: prefix}) {
		if err != nil {
			return err
		}

		kept := make([]byte, 0, len(row.Value))
		for line := range bytes.Lines(row.Value) {
			if namespace, _, _ := bytes.Cut(line, []byte("/")); !gone[string(namespace)].IsZero() {
				line = []byte("\n")
			}
			kept = append(kept, line...)
		}

		if len(kept) < len(row.Value) {
			_, err := w.Store.Put(ctx, row.Key, kept, raftstore.IfRevision(row.Mod))
			if err != nil && !errors.Is(err, raftstore.ErrConflict) {
				return err
			}
		}
	}

	return nil
}
