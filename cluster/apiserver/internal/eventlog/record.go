package eventlog

import (
	"bytes"
	"context"
	"encoding/json"
	"iter"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	writeInterval = time.Second
	maxPerWrite   = 100
	maxStored     = 10_000
	// quietTime is for how long at most the same event of a pod is not stored again.
	quietTime = 5 * time.Minute
)

// Config is what [Config.Record] needs.
type Config struct {
	Store  *raftstore.Store
	Events func(context.Context) iter.Seq2[state.Event, error] // of the node
}

// backlog is what the next write takes. Its lists are bounded, and the first go first.
type backlog struct {
	ofSets                     []record
	ofNodes, warnings, routine []state.Event
	gone                       []string // namespaces
}

type recorder struct {
	Config
	wake      chan struct{}
	told      map[record]bool // without their times
	toldSince time.Time

	mu  sync.Mutex
	due backlog
}

// Record stores the events of pods, nodes and sets, until ctx ends or it fails. What does not fit one row a second is
// dropped before any work is spent on it.
func (cfg Config) Record(ctx context.Context) error {
	w := &recorder{Config: cfg, wake: make(chan struct{}, 1)}
	g, ctx := errgroup.WithContext(ctx)
	for _, loop := range []func(context.Context) error{w.followNode, w.followSets, w.followNamespaces, w.writeRounds} {
		g.Go(func() error { return loop(ctx) })
	}
	return g.Wait()
}

// followNode goes on from the last event that an earlier recorder has stored.
func (w *recorder) followNode(ctx context.Context) error {
	began := time.Now()
	stored := began.Add(-lifetime)
	for row, err := range w.Store.Range(ctx, raftstore.Range{Prefix: batchPrefix, Reverse: true}) {
		if err != nil {
			return err
		}

		for _, data := range eventsIn(row.Value) {
			if e := new(record); json.Unmarshal(data, e) == nil && e.Time.After(stored) {
				stored = e.Time
			}
		}

		if len(bytes.TrimSpace(row.Value)) > 0 { // otherwise all its events have gone with their namespace
			break
		}
	}

	for e, err := range w.Events(ctx) {
		if err != nil {
			return err
		}
		if e.Object == "" || e.Reason == "Deleted" || e.Reason == "Ready" ||
			!e.Time.After(stored) && !e.Time.After(began) {
			continue
		}

		w.mu.Lock()
		list := &w.due.routine
		if !strings.HasPrefix(e.Object, "pod ") {
			list = &w.due.ofNodes
		} else if e.Warning {
			list = &w.due.warnings
		}

		if len(*list) < maxPerWrite {
			*list = append(*list, e)
		}
		w.mu.Unlock()

		chans.Signal(w.wake)
	}

	return clusterparts.ErrWatchEnded
}

func (w *recorder) writeRounds(ctx context.Context) error {
	for {
		select {
		case <-w.wake:
		case <-ctx.Done():
			return ctx.Err()
		}

		w.mu.Lock()
		due := w.due
		w.due = backlog{}
		w.mu.Unlock()

		var err error
		if all := w.chooseRecords(ctx, due); len(all) > 0 {
			_, err = w.Store.Update(ctx, func(tx *raftstore.Tx) error { appendBatch(tx, all); return nil })
		}

		if err == nil && due.gone != nil {
			err = w.dropNamespaces(ctx, due.gone)
		}
		if err != nil {
			return err
		}

		retry.Sleep(ctx, writeInterval)
	}
}

func (w *recorder) chooseRecords(ctx context.Context, due backlog) []record {
	if time.Since(w.toldSince) > quietTime || len(w.told) > maxStored {
		w.told, w.toldSince = map[record]bool{}, time.Now()
	}

	all := due.ofSets
	for _, seen := range slices.Concat(due.ofNodes, due.warnings, due.routine) {
		if len(all) >= maxPerWrite {
			break
		}
		if e := w.translateEvent(ctx, seen); !w.told[e] {
			w.told[e] = e.About.Kind == "Pod"
			e.Time = seen.Time
			all = append(all, e)
		}
	}

	slices.SortStableFunc(all, func(a, b record) int { return a.Time.Compare(b.Time) })
	return all
}

// appendBatch begins an empty log at a number that no earlier one can have reached.
func appendBatch(tx *raftstore.Tx, all []record) {
	serial := tx.Revision() * maxPerWrite
	for last := range tx.Range(raftstore.Range{Prefix: batchPrefix, Reverse: true, Limit: 1}) {
		if first, err := strconv.ParseUint(strings.TrimPrefix(last.Key, batchPrefix), 16, 64); err == nil {
			serial = first + uint64(bytes.Count(last.Value, []byte("\n")))
		}
	}

	if end := serial + uint64(len(all)); end > maxStored {
		for old := range tx.Range(raftstore.Range{
			From:     batchPrefix,
			To:       batchKey(end - maxStored),
			KeysOnly: true,
			Limit:    rowsPerWrite,
		}) {
			tx.Delete(old.Key)
		}
	}

	tx.Put(batchKey(serial), encodeBatch(serial, all))
}
