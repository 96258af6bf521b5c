package eventlog

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"hash/maphash"
	"iter"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/podevents"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	writeInterval = time.Second
	maxPerWrite   = 100
	maxStored     = 10_000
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
	containerWarnings          []podevents.Event
	gone                       map[string]time.Time // namespaces
}

type recorder struct {
	Config
	wake chan struct{}

	// Only writeRounds uses these.
	seed   maphash.Seed
	series map[uint64]*series   // by topicOf
	goneAt map[string]time.Time // the namespaces that have lately gone

	mu           sync.Mutex
	due          backlog
	ofContainers []podevents.Event // they fill up the writes
}

// Record stores the events of pods, nodes and sets, until ctx ends or it fails. What does not fit one row a second is
// dropped.
func (cfg Config) Record(ctx context.Context) error {
	w := &recorder{
		Config: cfg,
		wake:   make(chan struct{}, 1),
		seed:   maphash.MakeSeed(),
		series: map[uint64]*series{},
		goneAt: map[string]time.Time{},
	}

	g, ctx := errgroup.WithContext(ctx)
	for _, loop := range []func(context.Context) error{
		w.followNode, w.followContainers, w.followSets, w.followNamespaces, w.writeRounds,
	} {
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
		if !isWorthStoring(e) || !e.Time.After(stored) && !e.Time.After(began) {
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

		w.noteGone(due.gone)
		err := w.writeRecords(ctx, w.chooseRecords(ctx, due))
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
	all := due.ofSets
	places := map[uint64]int{} // of the events of pods, by topic
	add := func(e record) {
		topic := w.topicOf(e)
		switch i, isChosen := places[topic]; {
		case isChosen && e.About.Kind == "Pod":
			all[i].Repeats += 1 + e.Repeats
		case len(all) >= maxPerWrite, !e.Time.After(w.goneAt[e.About.Namespace]):
		case !w.holdRepeat(&e):
			places[topic] = len(all)
			all = append(all, e)
		}
	}

	for _, seen := range slices.Concat(due.ofNodes, due.warnings) {
		add(w.translateEvent(ctx, seen))
	}
	for _, told := range due.containerWarnings {
		add(translateContainerEvent(told))
	}

	for _, seen := range due.routine {
		add(w.translateEvent(ctx, seen))
	}
	for _, told := range w.takeOfContainers(maxPerWrite - len(all)) {
		add(translateContainerEvent(told))
	}

	slices.SortStableFunc(all, func(a, b record) int { return a.Time.Compare(b.Time) })
	return all
}

// writeRecords counts the repeats of stored events, and appends the other records.
func (w *recorder) writeRecords(ctx context.Context, all []record) error {
	if len(all) == 0 {
		return nil
	}

	var fresh []record
	var serial uint64
	_, err := w.Store.Update(ctx, func(tx *raftstore.Tx) error {
		fresh = nil
		for _, e := range all {
			if s := w.series[w.topicOf(e)]; s == nil || !countRepeatTx(tx, s.place, e) {
				fresh = append(fresh, e)
			}
		}

		if len(fresh) > 0 {
			serial = appendBatch(tx, fresh)
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("storing events: %w", err)
	}

	w.rememberBatch(serial, fresh)
	return nil
}

// appendBatch begins an empty log at a number that no earlier one can have reached.
func appendBatch(tx *raftstore.Tx, all []record) (serial uint64) {
	serial = tx.Revision() * maxPerWrite
	for last := range tx.Range(raftstore.Range{Prefix: batchPrefix, Reverse: true, Limit: 1}) {
		if first, err := strconv.ParseUint(strings.TrimPrefix(last.Key, batchPrefix), 16, 64); err == nil {
			serial = first + uint64(bytes.Count(last.Value, []byte("\n")))
		}
	}

	if end := serial + uint64(len(all)); end > maxStored {
		deleteRangeTx(tx, batchPrefix, batchKey(end-maxStored))
		deleteRangeTx(tx, repeatPrefix, place{serial: end - maxStored}.repeatKey())
	}

	tx.Put(batchKey(serial), encodeBatch(serial, all))
	return serial
}

func deleteRangeTx(tx *raftstore.Tx, from, to string) {
	for old := range tx.Range(raftstore.Range{From: from, To: to, KeysOnly: true, Limit: rowsPerWrite}) {
		tx.Delete(old.Key)
	}
}
