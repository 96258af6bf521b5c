package mvcc

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// checkArenaAccounting recounts the live records, from each key's newest version to the first purged one, and compares
// the arena's counters.
func checkArenaAccounting(t *testing.T, s *State) {
	t.Helper()
	pending := map[ref]bool{}
	for _, r := range s.log {
		pending[r] = true
	}

	live, baseUsers := make([]int, len(s.arena.use)), map[uint32]int{}
	s.keys.tree.Scan(func(it item) bool {
		key := s.versionAt(it.ref).Key()
		for r := it.ref; r != 0; r = s.versionAt(r).previousRef() {
			v := s.versionAt(r)
			if v.Key() != key {
				t.Fatalf("the record before one of %q is of %q", key, v.Key())
			}
			live[r.chunkIndex()] += v.arenaSize()
			if v.isShared() {
				baseUsers[v.baseNumber()]++
			}
			if !pending[r] {
				break
			}
		}

		return true
	})

	checkBaseAccounting(t, s, baseUsers)
	checkExpiryIndex(t, s)

	size, sum := 0, 0
	for i, u := range s.arena.use {
		if u.live != live[i] {
			t.Fatalf("chunk %d: %d bytes are needed, the arena counts %d", i, live[i], u.live)
		}
		if (s.arena.table[i] == nil) != (u.size == 0) || u.size != 0 && len(s.arena.table[i].mem) != u.size ||
			u.used > u.size {
			t.Fatalf("chunk %d: %+v", i, u)
		}
		size, sum = size+u.size, sum+u.live
	}

	if size != s.arena.size || sum != s.arena.live {
		t.Fatalf("the arena counts %d bytes, %d needed; there are %d and %d", s.arena.size, s.arena.live, size, sum)
	}

	n := 0
	last := item{}
	s.attached.tree.Scan(func(it item) bool {
		v := s.versionAt(it.ref)
		if newest, r := s.newestVersion(v.Key()); r != it.ref || newest.Lease() != int64(it.rank) {
			t.Fatalf("lease %d has %q, whose newest version is on %d", int64(it.rank), v.Key(), newest.Lease())
		}

		n++
		if n > 1 && (last.rank > it.rank || last.rank == it.rank && s.versionAt(last.ref).compareKey(v) >= 0) {
			t.Fatal("keys of leases are out of order")
		}

		last = it
		return true
	})

	s.keys.tree.Scan(func(it item) bool {
		if s.versionAt(it.ref).Lease() != 0 {
			n--
		}
		if it.rank != keyRank(s.keys.prefix, s.versionAt(it.ref).Key()) {
			t.Fatal("a key has another's rank")
		}
		return true
	})

	if n != 0 {
		t.Fatalf("%d keys more are in the index of leases than are on leases", n)
	}
}

// pinnedView is a view or a frozen state, with its expected contents.
type pinnedView struct {
	view  *View
	revs  []map[string]nkey
	want  []string
	f     *Frozen
	bytes []byte
}

func (h *pinnedView) check(t *testing.T, rng *rand.Rand) {
	t.Helper()
	if h.f != nil {
		var b bytes.Buffer
		if err := h.f.Write(&b, func() error { return nil }); err != nil || !bytes.Equal(b.Bytes(), h.bytes) {
			t.Fatalf("a frozen state has changed: %v", err)
		}
		h.f.Release()
		return
	}

	v := h.view
	for _, rev := range []uint64{v.Rev, v.Floor, v.Floor + uint64(rng.Int63n(int64(v.Rev-v.Floor)+1))} {
		m := h.revs[rev-1]
		n := 0
		check := func(x Version) bool {
			n++
			got := nkeyOf(x)
			if got != m[x.Key()] {
				t.Fatalf("a view of %d: %q at %d is %.40v, want %.40v", v.Rev, x.Key(), rev, got, m[x.Key()])
			}
			return true
		}

		v.Walk(Span{Inf: true}, rev, rng.Intn(2) == 0, check)
		if n != len(m) {
			t.Fatalf("a view of %d has %d keys at %d, want %d", v.Rev, n, rev, len(m))
		}

		for k := range m {
			check(v.Get(k, rev))
		}
	}

	var got []string
	for x := range v.Since(v.Floor - 1) {
		got = append(got, fmt.Sprint(x.Mod(), x.Key(), string(x.Value()), string(v.Previous(x).Value())))
	}

	if !slices.Equal(got, h.want) {
		t.Fatalf("a view of %d has another history", v.Rev)
	}
}

// changes lists the changes in revs, each with the previous value.
func changes(revs []map[string]nkey, floor uint64) (out []string) {
	for r := max(floor, 2); r <= uint64(len(revs)); r++ {
		was, is := revs[r-2], revs[r-1]
		both := maps.Clone(was)
		maps.Copy(both, is)

		for _, k := range slices.Sorted(maps.Keys(both)) {
			before := was[k].value
			if r <= floor {
				before = ""
			}
			if x, ok := is[k]; !ok || x.mod == r {
				out = append(out, fmt.Sprint(r, k, x.value, before))
			}
		}
	}

	return out
}

// TestReclaim writes, deletes and compacts at random, with long-lived views and snapshots, in memory that is unreadable
// once freed. The views and snapshots must not change, and memory use must be bounded by the live data.
func TestReclaim(t *testing.T) {
	scale.Gate(t)

	testReclaim(t, func(rng *rand.Rand, _ string, _ int) string {
		size := rng.Intn(600)
		if rng.Intn(50) == 0 {
			size = rng.Intn(40 << 10) // more than a chunk
		}
		return strings.Repeat(string(rune('a'+rng.Intn(26))), size)
	})
}

func testReclaim(t *testing.T, newValue func(rng *rand.Rand, key string, step int) string) {
	t.Helper()
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	reclaimed := 0
	for seed := range scale.N(4) { // fixed seeds: the bounds on memory below are typical, not worst-case
		rng := rand.New(rand.NewSource(int64(seed)))
		s := newTestState(t)
		s.maxHistoryChanges, s.maxHistoryBytes = 300, 100<<10
		revs := []map[string]nkey{{}}

		for id := range 3 {
			runOne(t, s, 1, 1, uint64(1+id), EncodeGrant(int64(1+id), 1, ""))
		}

		var holds []pinnedView
		common := strings.Repeat("k", rng.Intn(12))
		for step := range 1500 {
			m := maps.Clone(revs[len(revs)-1])
			rev := uint64(len(revs) + 1)

			var ops []Op
			used := map[string]bool{}
			for range 1 + rng.Intn(3) {
				k := fmt.Sprintf("%s%x", common, rng.Intn(60))
				if rng.Intn(20) == 0 {
					k = fmt.Sprintf("%x", rng.Intn(60))
				}
				if used[k] {
					continue
				}

				used[k] = true
				old, there := m[k]
				if rng.Intn(4) == 0 {
					ops = append(ops, Op{Kind: DeleteKey, Span: KeySpan(k)})
					delete(m, k)
					continue
				}

				v := nkey{newValue(rng, k, step), rev, rev, 1, int64(rng.Intn(6)), 0}
				if v.lease > 3 {
					v.lease, v.expiry = 0, Time(1+step%maxTestTime)
				}
				if there {
					v.create, v.count = old.create, old.count+1
				}

				m[k] = v
				ops = append(ops, Op{Kind: PutKey, Key: k, Value: []byte(v.value), Lease: v.lease, Expiry: v.expiry})
			}

			chunks := s.arena.table
			out := runOne(t, s, 2, 1, uint64(10+step), EncodeTxn(&Txn{Then: ops}))
			if out.Rev == rev {
				revs = append(revs, m)
			}

			for i, c := range chunks {
				if c != nil && s.arena.table[i] != c {
					reclaimed++
				}
			}

			if rng.Intn(100) == 0 {
				runOne(t, s, 2, 1, uint64(10+step)<<20,
					EncodeCompact(s.floor+uint64(rng.Int63n(int64(s.rev-s.floor)+1))))
				s.sessions[1] = session{seq: uint64(10 + step)}
			}

			switch rng.Intn(60) {
			case 0:
				v := s.View()
				holds = append(holds, pinnedView{view: v, revs: revs, want: changes(revs, v.Floor)})
			case 1:
				holds = append(holds, pinnedView{f: s.Freeze(), bytes: dump(t, s)})
			case 2, 3:
				if len(holds) > 0 {
					i := rng.Intn(len(holds))
					holds[i].check(t, rng)
					holds = slices.Delete(holds, i, i+1)
				}
			case 4:
				checkArenaAccounting(t, s)
				if bound := s.arena.live*2 + 100<<10; s.arena.size > bound {
					t.Fatalf("seed %d: %d bytes are taken for %d", seed, s.arena.size, s.arena.live)
				}
			case 5:
				runtime.GC()
			}
		}

		for i := range holds {
			holds[i].check(t, rng)
		}

		checkArenaAccounting(t, s)
		copied := throughSnapshot(t, s)
		checkArenaAccounting(t, copied)
		if !bytes.Equal(dump(t, s), dump(t, copied)) {
			t.Fatalf("seed %d: a snapshot's snapshot differs", seed)
		}
	}

	if reclaimed < 50*scale.N(4) {
		t.Errorf("only %d chunks were given back", reclaimed)
	}
}

// TestConcurrentReaders reads views while the writer writes, compacts and frees memory.
func TestConcurrentReaders(t *testing.T) {
	s := newTestState(t)
	s.maxHistoryChanges, s.maxHistoryBytes = 500, 1<<20
	var now atomic.Pointer[View]
	var stop atomic.Bool
	now.Store(s.View())

	var wg sync.WaitGroup
	for i := range 4 {
		wg.Go(func() {
			rng := rand.New(rand.NewSource(int64(i)))
			for !stop.Load() {
				v := now.Load()
				n := 0
				check := func(x Version) bool {
					n++
					if want := fmt.Sprint(x.Key(), "@", x.Mod()); !strings.HasPrefix(string(x.Value()), want) {
						t.Errorf("%s is %.30q", want, x.Value())
						return false
					}
					return true
				}

				v.Walk(PrefixSpan("key"), v.Rev, i%2 == 0, check)
				switch {
				case n != v.Keys:
					t.Errorf("%d keys of %d", n, v.Keys)
				case n > 0:
					if x := v.Get(fmt.Sprintf("key%03d", rng.Intn(200)), v.Floor); x.Exists() {
						check(x)
					}
				}

				for x := range v.Since(v.Floor) {
					if x.Exists() && !check(x) {
						break
					}
				}

				runtime.Gosched()
			}
		})
	}

	rng := rand.New(rand.NewSource(1))
	for step := range scale.N(3000) {
		key := fmt.Sprintf("key%03d", rng.Intn(200))
		op := Op{
			Kind:  PutKey,
			Key:   key,
			Value: append(fmt.Appendf(nil, "%s@%d", key, s.rev+1), make([]byte, rng.Intn(300))...),
		}
		if rng.Intn(5) == 0 {
			op = Op{Kind: DeleteKey, Span: KeySpan(key)}
		}

		runOne(t, s, 2, 1, uint64(1+step), EncodeTxn(&Txn{Then: []Op{op}}))
		now.Store(s.View())
		if step%200 == 0 {
			runtime.GC()
		}
	}

	stop.Store(true)
	wg.Wait()
	checkArenaAccounting(t, s)
}

// TestFreed checks that a chunk is freed exactly when no view or version refers to it.
func TestFreed(t *testing.T) {
	var freed atomic.Int64
	m := heap
	m.smallest, m.largest = 4<<10, 4<<10
	m.get = func(n int) ([]byte, func()) { return make([]byte, n), func() { freed.Add(1) } }

	s := newState(m)
	if _, err := s.ApplyGroup(1, 1, Group{Seq: 1}, nil); err != nil {
		t.Fatal(err)
	}

	put := func(seq uint64) {
		runOne(t, s, 1, 1, seq, EncodeTxn(&Txn{Then: []Op{{Kind: PutKey, Key: "k", Value: make([]byte, 4000)}}}))
	}

	put(1)
	kept := s.View().Get("k", s.rev)
	put(2)
	v := s.View()

	for i := range uint64(50) {
		put(3 + i)
		runOne(t, s, 1, 1, 100+i, EncodeCompact(s.rev))
		s.sessions[1] = session{seq: 3 + i}
	}

	settles := func(want int64) bool {
		for end := time.Now().Add(time.Minute); time.Now().Before(end); {
			runtime.GC()
			if freed.Load() >= want {
				return true
			}
			time.Sleep(time.Millisecond)
		}
		return false
	}

	chunks := int64(0)
	for _, c := range s.arena.table {
		if c != nil {
			chunks++
		}
	}

	if !settles(52 - chunks - 2) {
		t.Errorf("%d of 52 chunks were freed, %d are used", freed.Load(), chunks)
	}

	if n := freed.Load(); n > 52-chunks-2 {
		t.Errorf("%d of 52 chunks were freed: one that a view holds is among them", n)
	}

	if !v.Get("k", v.Rev).Exists() || kept.Key() != "k" {
		t.Error("a view has lost its key")
	}

	runtime.KeepAlive(v)
	runtime.KeepAlive(kept)
	if !settles(52 - chunks) {
		t.Error("what a view has held is not freed")
	}

	runtime.KeepAlive(s)
}

// TestRank checks that ranks follow key order for any prefix.
func TestRank(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		text := rapid.StringOfN(rapid.RuneFrom([]rune{0, 'a', 'b', 0x7f}), 0, 14, -1)
		common, a, b := text.Draw(t, "common"), text.Draw(t, "a"), text.Draw(t, "b")
		if rapid.Bool().Draw(t, "under") {
			a = common + a
		}
		if rapid.Bool().Draw(t, "under") {
			b = common + b
		}

		x, y := keyRank(common, a), keyRank(common, []byte(b))
		if a < b && x > y || a > b && x < y || a == b && x != y {
			t.Fatalf("%q has rank %x, %q %x", a, x, b, y)
		}
	})
}
