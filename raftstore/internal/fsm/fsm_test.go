package fsm

import (
	"fmt"
	"slices"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/internal/proposals"
	"github.com/clusterparts/clusterparts/raftstore/internal/watch"
)

// TestPassed checks that a lagging hub still sees the writes before a compaction, so that its watchers are not reset.
func TestPassed(t *testing.T) {
	m := New(Config{
		Out:        proposals.NewQueue(),
		MaxVersion: ^uint16(0),
		OnLeases:   func([]int64, bool) {},
		OnFault:    func(err error) { t.Fatal(err) },
	})

	index := uint64(0)
	apply := func(session, seq uint64, op []byte) {
		index++
		entry := mvcc.AppendGroup(mvcc.AppendEntry(nil, mvcc.EntryVersion), session, seq, min(1, len(op)))
		m.ApplyBatch([]*raft.Log{{Index: index, Term: 1, Type: raft.LogCommand, Data: append(entry, op...)}})
	}

	apply(0, 1, nil) // opens session 1
	put := func(key string) {
		apply(1, index, mvcc.EncodeTxn(&mvcc.Txn{Then: []mvcc.Op{{Kind: mvcc.PutKey, Key: key}}}))
	}

	late := func(key string) *watch.Cursor {
		return m.Hub.NewCursor(watch.Selection{Span: mvcc.KeySpan(key)}, m.View().Rev, m.View)
	}
	idle, busy := late("idle"), late("busy")
	defer idle.Close()
	defer busy.Close()

	for i := range 5 {
		put(fmt.Sprint(i))
		put("busy")
		put(fmt.Sprint(i))
		apply(1, index, mvcc.EncodeCompact(m.View().Rev))
	}

	if n := len(m.retained); n != 5 {
		t.Errorf("%d views were kept", n)
	}

	views := m.TakeViews()
	if len(m.retained) != 0 || !slices.IsSortedFunc(views, func(a, b *mvcc.View) int {
		return int(a.Rev) - int(b.Rev)
	}) {
		t.Error("not those that passed")
	}

	for _, v := range views {
		m.Hub.Advance(v)
	}

	none := func(_, _ mvcc.Version) bool { t.Error("a change"); return false }
	if tk := idle.Poll(false, none); tk.Oldest != 0 || tk.Rev != m.View().Rev {
		t.Errorf("nobody wrote what it follows: %+v", tk)
	}

	changes := 0
	count := func(_, _ mvcc.Version) bool { changes++; return false }
	if tk := busy.Poll(false, count); tk.Oldest != 0 || changes != 5 {
		t.Errorf("%d of 5 changes were kept: %+v", changes, tk)
	}
}

// TestCatchesUp checks that a node with a backlog publishes views only periodically, and the final one immediately.
func TestCatchesUp(t *testing.T) {
	m := New(Config{
		Out:        proposals.NewQueue(),
		MaxVersion: ^uint16(0),
		OnLeases:   func([]int64, bool) {},
		OnFault:    func(err error) { t.Fatal(err) },
	})

	const all = 1000
	m.RaftStarted(func() uint64 { return all })

	views, last := 0, m.View()
	for i := uint64(1); i <= all; i++ {
		m.ApplyBatch([]*raft.Log{{Index: i, Term: 1, Type: raft.LogNoop}})
		v := m.View()
		if v != last {
			views++
		}
		last = v
		if i > all-catchUpLag && v.Applied != i || v.Applied+maxUnpublished < i {
			t.Fatalf("after entry %d the view has %d", i, v.Applied)
		}
	}

	if most := catchUpLag + all/maxUnpublished; views > most {
		t.Errorf("%d views, want %d at most", views, most)
	}
}

// A follower that catches up can apply more than the whole history in one batch.
func TestBatchLargerThanTheHistoryOvertakesNoWatcher(t *testing.T) {
	m := New(Config{
		Out:        proposals.NewQueue(),
		MaxVersion: ^uint16(0),
		OnLeases:   func([]int64, bool) {},
		OnFault:    func(err error) { t.Fatal(err) },
	})

	var batch []*raft.Log
	add := func(session uint64, op []byte) {
		index := uint64(len(batch) + 1)
		entry := mvcc.AppendGroup(mvcc.AppendEntry(nil, mvcc.EntryVersion), session, index, min(1, len(op)))
		batch = append(batch, &raft.Log{Index: index, Term: 1, Type: raft.LogCommand, Data: append(entry, op...)})
	}

	add(0, nil) // opens session 1
	for i := range uint64(10) {
		add(1, mvcc.EncodeTxn(&mvcc.Txn{Then: []mvcc.Op{{Kind: mvcc.PutKey, Key: "other"}}}))
		add(1, mvcc.EncodeCompact(i+2))
	}

	idle := m.Hub.NewCursor(watch.Selection{Span: mvcc.KeySpan("idle")}, m.View().Rev, m.View)
	defer idle.Close()

	m.ApplyBatch(batch)
	for _, v := range m.TakeViews() {
		m.Hub.Advance(v)
	}

	if tk := idle.Poll(false, nil); tk.Oldest != 0 || tk.Rev != 11 || m.View().Floor != 11 {
		t.Errorf("%+v, with the floor at %d", tk, m.View().Floor)
	}
}
