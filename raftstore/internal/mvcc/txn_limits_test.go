package mvcc

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"
)

// newFilledState has the keys k/0 and so on, of 100 bytes each.
func newFilledState(t *testing.T, keys int) *State {
	t.Helper()
	s, puts := newTestState(t), &Txn{}
	for i := range keys {
		puts.Then = append(puts.Then, Op{Kind: PutKey, Key: fmt.Sprint("k/", i), Value: make([]byte, 100)})
	}
	applyEncoded(t, s, EncodeTxn(puts), nil)
	return s
}

func bytesAllocatedBy(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

var readAll = Op{Kind: GetKey, Span: PrefixSpan("k/")}

func TestReplicaWithoutACallerCollectsOnlyAReceipt(t *testing.T) {
	s := newFilledState(t, 100_000)
	ops := append(slices.Repeat([]Op{readAll}, 20), Op{Kind: PutKey, Key: "last"})
	op := EncodeOnce(Ticket{Client: 1, Seq: 1}, EncodeTxn(&Txn{Then: ops}))

	// One whole read takes 2.4 MB, and five times as much while its slice grows.
	if n := bytesAllocatedBy(func() { applyEncoded(t, s, op, nil) }); n > 4<<20 {
		t.Errorf("%d bytes were allocated", n)
	}
	if !s.liveVersion("last").Exists() {
		t.Error("the write after the reads is missing")
	}

	applyEncoded(t, s, op, func(_ int, copied Outcome) {
		if copied.Status != ResultLost {
			t.Errorf("a copy has status %d", copied.Status)
		}
	})
}

func TestResultForACallerIsBounded(t *testing.T) {
	s := newFilledState(t, 5000)
	ops := append(slices.Repeat([]Op{readAll}, 400), Op{Kind: PutKey, Key: "last"})
	applyEncoded(t, s, EncodeTxn(&Txn{Then: ops}), func(_ int, out Outcome) {
		keys := 0
		for _, op := range out.Res.Ops {
			keys += len(op.Read)
		}
		if !out.IsTruncated || !out.HasWritten || keys > MinResultLimit/KeyOverhead {
			t.Errorf("%d keys; truncated %v, written %v", keys, out.IsTruncated, out.HasWritten)
		}
	})
}

func TestSortedReadKeepsOnlyItsLimit(t *testing.T) {
	v := newFilledState(t, 5000).View()
	if got := v.Query(readAll.Span, v.Rev, 1, false, &Query{By: ByMod, Order: Descending}); cap(got.Read) > 2 {
		t.Errorf("one key holds the memory of %d", cap(got.Read))
	}
}

func TestResultBudgetAllowsWhatTheStoreHolds(t *testing.T) {
	s := newTestState(t)
	applyEncoded(t, s, EncodeTxn(&Txn{Then: []Op{{Kind: PutKey, Key: "k", Value: make([]byte, 1<<20)}}}), nil)
	mebibytes := func(n int) []Version { return slices.Repeat([]Version{s.liveVersion("k")}, n) }

	small := ResultBudget{}
	if !small.Spend(mebibytes(1000), true) || !small.Spend(mebibytes(127), true) || small.Spend(mebibytes(1), true) {
		t.Errorf("beside one large read: %+v", small)
	}

	large := ResultBudget{StoreSize: 1 << 30}
	for range 10 {
		if !large.Spend(mebibytes(100), true) {
			t.Fatalf("a tenth of the store: %+v", large)
		}
	}
}

func TestScansThatCostTooMuchAreFound(t *testing.T) {
	s := newFilledState(t, 5000)
	old := s.rev
	for i := range 5000 {
		ops := []Op{{Kind: PutKey, Key: "hot"}, {Kind: PutKey, Key: fmt.Sprint("gone/", i)}}
		applyEncoded(t, s, EncodeTxn(&Txn{Then: ops}), nil)
	}
	applyEncoded(t, s, EncodeTxn(&Txn{Then: []Op{{Kind: DeleteKey, Span: PrefixSpan("gone/")}}}), nil)

	all := readAll.Span
	ops := func(n int, o Op) *Txn { return &Txn{Then: slices.Repeat([]Op{o}, n)} }
	conds := func(n int, c Cond) *Txn { return &Txn{Conds: slices.Repeat([]Cond{c}, n)} }
	for _, c := range []struct {
		name         string
		txn          *Txn
		isAffordable bool
	}{
		{"some reads", ops(1000, readAll), true},
		{"small ranges", ops(4096, Op{Kind: GetKey, Span: PrefixSpan("k/10")}), true},
		{"an Update", conds(4096, Cond{Field: Unchanged, Span: PrefixSpan("k/10"), Number: old}), true},
		{"counts", ops(4096, Op{Kind: GetKey, Span: all, Limit: 1}), false},
		{"sorts", ops(200, Op{Kind: GetKey, Span: all, Limit: 1, Query: &Query{By: ByMod, Order: Descending}}), false},
		{"old versions", ops(4096, Op{Kind: GetKey, Span: KeySpan("hot"), Query: &Query{At: old}}), false},
		{"tombstones", ops(4096, Op{Kind: DeleteKey, Span: PrefixSpan("gone/")}), false},
		{"conditions", conds(4096, Cond{Field: Count, Span: all}), false},
		{"conditions on history", conds(4096, Cond{Field: Unchanged, Span: all, Number: old}), false},
		{"a nested branch", &Txn{Else: []Op{{Kind: Nested, Txn: ops(4000, readAll)}}}, false},
	} {
		if got := s.View().CanAfford(c.txn); got != c.isAffordable || !c.txn.HasManyScans() {
			t.Errorf("%s: affordable %v", c.name, got)
		}
	}

	if ops(MaxFreeScans, readAll).HasManyScans() || ops(4096, Op{Kind: GetKey, Span: KeySpan("k")}).HasManyScans() {
		t.Error("an ordinary transaction needs the check")
	}
}

func TestSharedValuesCompareLikeWholeOnes(t *testing.T) {
	s, template := newTestState(t), newTemplate(1, 8<<10)
	for _, name := range []string{"a", "b", "c"} {
		put := Op{Kind: PutKey, Key: name, Value: newRow(name, template, 1)}
		applyEncoded(t, s, EncodeTxn(&Txn{Then: []Op{put}}), nil)
	}

	v, rng := s.liveVersion("c"), rand.New(rand.NewPCG(1, 2))
	if !v.isShared() {
		t.Fatal("the value is not shared")
	}

	whole := v.Value()
	others := [][]byte{nil, whole, append(v.Value(), 0)}
	for range 200 {
		edited := v.Value()
		edited[rng.IntN(len(edited))] = byte(rng.Uint32())
		others = append(others, edited, whole[:rng.IntN(len(whole))])
	}

	for _, other := range others {
		if got, want := v.compareValue(other), bytes.Compare(whole, other); got != want {
			t.Errorf("with %d bytes: got %d, want %d", len(other), got, want)
		}
	}
}
