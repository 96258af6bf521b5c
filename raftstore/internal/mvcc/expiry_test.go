package mvcc

import (
	"bytes"
	"cmp"
	"fmt"
	"math/rand"
	"slices"
	"testing"
	"unsafe"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// checkExpiryIndex compares the index of expiries with the newest versions of the keys.
func checkExpiryIndex(t *testing.T, s *State) {
	t.Helper()
	var got, want []item
	s.expiring.Scan(func(it item) bool { got = append(got, it); return true })
	s.keys.tree.Scan(func(it item) bool {
		if expiry := s.versionAt(it.ref).Expiry(); expiry != 0 {
			want = append(want, item{uint64(expiry), it.ref})
		}
		return true
	})

	slices.SortStableFunc(want, func(a, b item) int { return cmp.Compare(a.rank, b.rank) })
	if !slices.Equal(got, want) || s.expiring.len != len(want) {
		t.Fatalf("the index of expiries has %d items: %v, want %v", s.expiring.len, got, want)
	}
}

func runNext(t *testing.T, s *State, op []byte) Outcome {
	t.Helper()
	last, _ := s.LastSequence(1)
	return runOne(t, s, s.applied+1, 1, last+1, op)
}

func numberedKey(i int) string { return fmt.Sprintf("k%07d", i) }

func putExpiring(t *testing.T, s *State, key int, expiry Time) {
	t.Helper()
	runNext(t, s, EncodeTxn(&Txn{Then: []Op{{Kind: PutKey, Key: numberedKey(key), Expiry: expiry}}}))
}

func TestSearchForDueKeys(t *testing.T) {
	const keys = 600
	s, rng := newTestState(t), rand.New(rand.NewSource(1))

	// Long runs of plain keys and of expiring ones make both searches take several rounds.
	model := make([]nkey, keys)
	for i := range model {
		model[i].expiry = Time(i / 100 % 2 * (1 + rng.Intn(100)))
		putExpiring(t, s, i, model[i].expiry)
	}

	v := s.View()
	for range 3000 {
		lo, now, limit, reverse := rng.Intn(keys), Time(rng.Intn(100)), 1+rng.Intn(150), rng.Intn(2) == 0
		hi := lo + rng.Intn(keys-lo)
		span, inSpan := Span{Lo: numberedKey(lo), Hi: numberedKey(hi)}, slices.Clone(model[lo:hi])
		if reverse {
			slices.Reverse(inSpan)
		}

		first := slices.IndexFunc(inSpan, func(k nkey) bool { return k.isDue(now) })
		whole, page := v.HasDueKey(span, now), v.PageHasDueKey(span, reverse, limit, now)
		if whole != (first >= 0) || page != (first >= 0 && first < limit) {
			t.Fatalf("%v at %d, limit %d: %t and %t, but key %d is due", span, now, limit, whole, page, first)
		}
	}
}

func TestDueKeyLeavesTheTicketUnused(t *testing.T) {
	s, add := newTestState(t), &Txn{Then: []Op{{Kind: AddKey, Key: "n", Delta: 1, Expiry: 5}}}
	runNext(t, s, EncodeTxn(add))

	for i, c := range []struct {
		now  Time
		want Status
		rev  uint64
	}{{5, KeyDue, 2}, {4, OK, 3}, {5, OK, 3}} {
		got := runNext(t, s, EncodeOnce(Ticket{Client: 1, Seq: 1}, EncodeTxnUnlessDue(add, c.now)))
		if got.Status != c.want || s.rev != c.rev {
			t.Errorf("copy %d: status %d at revision %d", i, got.Status, s.rev)
		}
	}

	if got := EncodeTxnUnlessDue(&Txn{}, 5); !bytes.Equal(got, []byte{5, byte(Transaction), 0, 0, 0, 5}) {
		t.Errorf("the format has changed: %v", got)
	}
}

func TestKeysExpireAfterDefragmentation(t *testing.T) {
	const keys, hot = 300, 300
	s := newTestState(t)
	s.maxHistoryChanges = 50

	var written []ref
	for i := range keys {
		putExpiring(t, s, i, Time(1+i%2))
		written = append(written, s.log[len(s.log)-1])
		for range 20 {
			putExpiring(t, s, hot, 0)
		}
	}
	if _, at := s.newestVersion(numberedKey(keys / 4)); at == written[keys/4] {
		t.Fatal("the record was not moved")
	}
	checkArenaAccounting(t, s)

	runNext(t, s, EncodeExpireKeys(1, 1, keys))
	checkArenaAccounting(t, s)
	if v := s.View(); v.Keys != keys/2+1 || v.NextExpiry() != 2 {
		t.Errorf("%d keys are left, and the next expires at %d", v.Keys, v.NextExpiry())
	}
}

// heapBytes returns the size of a subtree, with each allocation rounded up to its size class.
func (n *treeNode) heapBytes() int {
	if n == nil {
		return 0
	}

	rounded := func(size uintptr) int { return int(size+63) &^ 63 }
	total := rounded(unsafe.Sizeof(*n)) + rounded(unsafe.Sizeof(*n.ranks))
	if n.children != nil {
		total += rounded(unsafe.Sizeof(*n.children))
		for _, child := range n.children {
			total += child.heapBytes()
		}
	}
	return total
}

func TestMemoryOfAnExpiry(t *testing.T) {
	scale.Gate(t)

	const keys = 10_000
	rng := rand.New(rand.NewSource(1))
	for name, c := range map[string]struct {
		expiry func(step int) Time
		most   int // bytes a key
	}{
		"none":       {func(int) Time { return 0 }, 0},
		"equal":      {func(int) Time { return 1 }, 48},
		"ascending":  {func(step int) Time { return Time(1 + step) }, 48},
		"descending": {func(step int) Time { return MaxTime - Time(step) }, 48},
		"random":     {func(int) Time { return Time(1 + rng.Int31()) }, 48},
	} {
		s := newTestStateIn(t, heap)
		for i := range keys {
			putExpiring(t, s, i, c.expiry(i))
		}
		if perKey := s.arena.live / keys; perKey != 48+len(numberedKey(0)) {
			t.Errorf("%s: a record has %d bytes", name, perKey)
		}
		fresh := s.expiring.root.heapBytes() / keys

		// Extending random keys thins out the index.
		for step := keys; step < 5*keys; step++ {
			putExpiring(t, s, rng.Intn(keys), c.expiry(step))
		}
		extended := s.expiring.root.heapBytes() / keys
		restored := throughSnapshot(t, s).expiring.root.heapBytes() / keys

		t.Logf("%s: %d bytes a key, %d after extensions, %d after a restart", name, fresh, extended, restored)
		if max(fresh, extended, restored) > c.most {
			t.Errorf("%s: want at most %d", name, c.most)
		}
	}
}
