package mvcc

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestMain(m *testing.M) { leak.Main(m) }

// TestAgainstNaive applies random encoded operations to the state and to the naive model. It compares their results,
// every readable revision, the history, and a copy restored from a snapshot.
func TestAgainstNaive(t *testing.T) {
	for seed := range scale.Seeds(t, 150) {
		rng := rand.New(rand.NewSource(int64(seed)))
		s, n := newTestState(t), newNaive()

		sc := &script{rng: rng, n: n}
		if seed%3 == 0 {
			sc.template = newTemplate(1, minSharedSize)
		}

		for i := range 3 + rng.Intn(8) {
			sc.keys = append(sc.keys, fmt.Sprintf("%c%d", 'a'+i%3, i))
		}

		floor, index := uint64(0), uint64(0)
		for step := range 60 {
			index++
			seq := uint64(2*step + 1)
			var op []byte
			var want []string

			status := OK
			term := uint64(1)
			switch k := rng.Intn(13); {
			case k == 0:
				id, owner := int64(1+rng.Intn(3)), []string{"x", "y"}[rng.Intn(2)]
				op = EncodeGrant(id, uint64(time.Second), owner)
				if n.lease(id) {
					status = LeaseTaken
				} else {
					n.granted++
					n.leases[id] = Lease{ID: id, Serial: n.granted, TTL: time.Second, Owner: owner}
				}
			case k == 1:
				id := int64(1 + rng.Intn(3))
				owner := []string{"", "x", "y"}[rng.Intn(3)]
				op = EncodeRevoke(id, owner)
				if !n.lease(id) || owner != "" && owner != n.leases[id].Owner {
					status = NoLease
				} else {
					n.revoke(id)
				}
			case k == 2:
				id := int64(1 + rng.Intn(3))
				l := n.leases[id]
				if rng.Intn(4) == 0 {
					l.Serial++ // another lease of that ID, before or after
				}

				mark := LeaseRef{id, l.Serial, time.Duration(rng.Intn(3)) * time.Second / 2}
				op = EncodeExpire(1, []LeaseRef{mark})

				end := rng.Intn(2) == 0
				if !end {
					op = EncodeCheckpoint(1, []LeaseRef{mark})
				}

				switch {
				case rng.Intn(2) == 0:
					term = 2 // proposed by another leader, so ignored
				case l != n.leases[id] || l.Serial == 0:
				case end:
					n.revoke(id)
				default:
					l.Left = mark.Left
					n.leases[id] = l
				}
			case k == 3 && rng.Intn(3) == 0:
				r := uint64(rng.Int63n(int64(n.rev()) + 2))
				op = EncodeCompact(r)
				switch {
				case r > n.rev():
					status = Future
				case r <= floor:
					status = Compacted
				default:
					floor = r
				}
			case k == 4:
				now, limit := sc.time(), rng.Intn(4)
				op = EncodeExpireKeys(1, now, uint64(limit))
				if rng.Intn(4) == 0 {
					term = 2
				} else {
					n.expireKeys(now, limit)
				}
			default:
				var dels []Span
				tx := sc.txn(0, map[string]bool{}, &dels)
				fixUnchanged(tx, floor)
				cutoff := sc.time() * Time(rng.Intn(3)/2)
				op = EncodeTxnUnlessDue(tx, cutoff)

				hasTicket := rng.Intn(8) == 0
				if hasTicket {
					op = EncodeOnce(Ticket{Client: 1, Seq: seq}, op)
				}

				tx.Check(1<<20, func(path, reason string) {
					t.Fatalf("seed %d step %d: %s %s", seed, step, path, reason)
				})

				rev := n.rev()
				status = n.possible(tx, floor)
				if n.meetsDueKey(tx, cutoff) {
					status = KeyDue
				}
				if status == Compacted {
					rev = floor
				}

				if status == OK {
					if !n.holds(tx) {
						status = Conflict
					}

					x := &ntxn{n: n, cur: map[string]nkey{}, tested: n.testedSpans(tx)}
					for k, v := range n.now() {
						x.cur[k] = v
					}

					x.run(tx)
					want = x.out
					if x.wrote {
						n.revs = append(n.revs, x.cur)
					}
				}

				got := runOne(t, s, index, term, seq, op)
				if hasTicket { // a copy gets the same outcome from the receipt, also on a restored state
					s = throughSnapshot(t, s)
					got = runOne(t, s, index, term, seq+1, op)
				}
				if status == OK || status == Conflict {
					rev = n.rev()
				}
				if got.Status != status || got.Rev != rev {
					t.Fatalf("seed %d step %d: status %d at %d, want %d at %d",
						seed, step, got.Status, got.Rev, status, rev)
				}

				if want != nil {
					if f := flattenResult(tx, got.Res, nil); !slices.Equal(f, want) {
						t.Fatalf("seed %d step %d:\n got %q\nwant %q", seed, step, f, want)
					}
				}

				op = nil
			}

			if op != nil {
				if got := runOne(t, s, index, term, seq, op); got.Status != status {
					t.Fatalf("seed %d step %d: status %d, want %d", seed, step, got.Status, status)
				}
			}

			compareWithNaive(t, seed, s, n, max(floor, 1))
			checkExpiryIndex(t, s)
		}

		copied := throughSnapshot(t, s)
		compareWithNaive(t, seed, copied, n, max(floor, 1))
		if a, b := dump(t, s), dump(t, copied); !bytes.Equal(a, b) {
			t.Fatalf("seed %d: a snapshot's snapshot differs", seed)
		}
	}
}

// newTestState is an empty state with one open session.
func newTestState(t *testing.T) *State {
	t.Helper()
	return newTestStateIn(t, testMemory)
}

func newTestStateIn(t *testing.T, m memory) *State {
	t.Helper()
	s := newState(m)
	if id, err := s.ApplyGroup(1, 1, Group{Seq: 1}, nil); id != 1 || err != nil {
		t.Fatal(id, err)
	}
	return s
}

func runOne(t *testing.T, s *State, index, term, seq uint64, op []byte) Outcome {
	t.Helper()
	entry := append(AppendGroup(AppendEntry(nil, EntryVersion), 1, seq, 1), op...)
	var out Outcome
	err := DecodeEntry(entry, EntryVersion, func(g Group) error {
		ran, err := s.ApplyGroup(index, term, g, func(_ int, o Outcome) { out = o })
		if ran != 1 {
			t.Fatal("void")
		}
		return err
	})

	if err != nil {
		t.Fatal(err)
	}

	s.SetApplied(index, term)
	return out
}

func compareWithNaive(t *testing.T, seed uint64, s *State, n *naive, floor uint64) {
	t.Helper()
	v := s.View()
	if v.Rev != n.rev() || v.Floor != floor || v.Keys != len(n.now()) {
		t.Fatalf("seed %d: revision %d floor %d keys %d, want %d %d %d",
			seed, v.Rev, v.Floor, v.Keys, n.rev(), floor, len(n.now()))
	}

	size := int64(0)
	for k, x := range n.now() {
		size += int64(len(k) + len(x.value))
	}

	if v.Bytes != size {
		t.Fatalf("seed %d: %d bytes, want %d", seed, v.Bytes, size)
	}

	leases := map[int64]Lease{}
	v.Leases(func(l Lease) bool {
		leases[l.ID] = l
		var keys, want []string
		v.Attached(l.ID, func(k string) bool { keys = append(keys, k); return true })

		for _, k := range n.keys(n.now(), Span{Inf: true}) {
			if n.now()[k].lease == l.ID {
				want = append(want, k)
			}
		}

		if !slices.Equal(keys, want) {
			t.Fatalf("seed %d: lease %d has %q, want %q", seed, l.ID, keys, want)
		}

		return true
	})

	if !maps.Equal(leases, n.leases) {
		t.Fatalf("seed %d: leases %v, want %v", seed, leases, n.leases)
	}

	for r := floor; r <= n.rev(); r++ {
		var got, want []string
		v.Walk(Span{Inf: true}, r, false, func(x Version) bool {
			got = append(got, fmt.Sprint(x.Key(), nkeyOf(x)))
			return true
		})

		m := n.revs[r-1]
		for _, k := range n.keys(m, Span{Inf: true}) {
			want = append(want, fmt.Sprint(k, m[k]))
		}

		if !slices.Equal(got, want) {
			t.Fatalf("seed %d at revision %d of %d:\n got %q\nwant %q", seed, r, n.rev(), got, want)
		}

		// Replaying the history from any revision yields the current state.
		replay := map[string]uint64{}
		for k, x := range m {
			replay[k] = x.mod
		}

		last := r
		for x := range v.Since(r) {
			if x.Mod() < last || x.Mod() <= r {
				t.Fatalf("seed %d: history out of order", seed)
			}
			last = x.Mod()
			if !x.Exists() {
				delete(replay, x.Key())
			} else {
				replay[x.Key()] = x.Mod()
			}
		}

		if len(replay) != len(n.now()) {
			t.Fatalf("seed %d: history since %d leads elsewhere", seed, r)
		}

		for k, mod := range replay {
			if n.now()[k].mod != mod {
				t.Fatalf("seed %d: history since %d leads elsewhere", seed, r)
			}
		}
	}

	// The history lists the changes of each revision, including the floor, in key order.
	var changes, history []string
	for r := max(floor, 2); r <= n.rev(); r++ {
		was, is := n.revs[r-2], n.revs[r-1]
		both := maps.Clone(was)
		maps.Copy(both, is)

		for _, k := range slices.Sorted(maps.Keys(both)) {
			switch x, ok := is[k]; {
			case !ok:
				changes = append(changes, fmt.Sprint(r, k, "deleted"))
			case x.mod == r:
				changes = append(changes, fmt.Sprint(r, k, x.value))
			}
		}
	}

	for x := range v.Since(floor - 1) {
		what := string(x.Value())
		if !x.Exists() {
			what = "deleted"
		}
		history = append(history, fmt.Sprint(x.Mod(), x.Key(), what))
	}

	if !slices.Equal(changes, history) {
		t.Fatalf("seed %d: the history since the floor %d is\n%q, want\n%q", seed, floor, history, changes)
	}

	if _, ok := v.Readable(floor); !ok {
		t.Fatal("the floor cannot be read")
	}
	if _, ok := v.Readable(floor - 1); ok && floor <= n.rev() {
		t.Fatal("below the floor can be read")
	}
}

func dump(t *testing.T, s *State) []byte {
	t.Helper()
	var b bytes.Buffer
	f := s.Freeze()
	defer f.Release()
	if err := f.Write(&b, func() error { return nil }); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func throughSnapshot(t *testing.T, s *State) *State {
	t.Helper()
	out, err := readStateInto(newState(testMemory), bytes.NewReader(dump(t, s)), func() error { return nil })
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// Two states that apply the same entries stay bit-identical, although history is trimmed and one of them is restored
// from snapshots at random points.
func TestDeterminism(t *testing.T) {
	for seed := range scale.Seeds(t, 30) {
		rng := rand.New(rand.NewSource(int64(seed)))
		a, b := newState(testMemory), newState(testMemory)
		small := func(s *State) *State {
			s.maxHistoryChanges, s.maxHistoryBytes = 100, 40<<10
			return s
		}

		small(a)
		small(b)
		for range 3 {
			for _, s := range []*State{a, b} {
				if _, err := s.ApplyGroup(1, 1, Group{}, nil); err != nil {
					t.Fatal(err)
				}
			}
		}

		for i := range uint64(400) {
			var ops []byte
			n := 1 + rng.Intn(3)
			for range n {
				o := Op{Kind: PutKey, Key: fmt.Sprint("k", rng.Intn(50)), Value: make([]byte, rng.Intn(2<<10))}
				if rng.Intn(5) == 0 {
					o = Op{Kind: DeleteKey, Span: KeySpan(o.Key)}
				}
				ops = append(ops, EncodeTxn(&Txn{Then: []Op{o, {Kind: PutKey, Key: "x"}}})...)
			}

			entry := append(AppendGroup(AppendEntry(nil, EntryVersion), 1+i%3, 1+i/3, n), ops...)
			for _, s := range []*State{a, b} {
				err := DecodeEntry(entry, EntryVersion, func(g Group) error {
					_, err := s.ApplyGroup(i+1, 1, g, nil)
					return err
				})
				if err != nil {
					t.Fatal(err)
				}
				s.SetApplied(i+1, 1)
			}

			if rng.Intn(50) == 0 {
				b = small(throughSnapshot(t, b))
			}
		}

		if a.floor == 1 {
			t.Fatal("nothing was trimmed")
		}
		if !bytes.Equal(dump(t, a), dump(t, b)) {
			t.Fatalf("seed %d: states differ", seed)
		}
	}
}

func TestVoidGroups(t *testing.T) {
	s := New()
	index := uint64(0)
	run := func(session, seq uint64) uint64 {
		t.Helper()
		index++
		id := uint64(0)

		entry := append(AppendGroup(AppendEntry(nil, EntryVersion), session, seq, 1),
			EncodeTxn(&Txn{Then: []Op{{Kind: PutKey, Key: "k"}}})...)
		if session == 0 {
			entry = AppendGroup(AppendEntry(nil, EntryVersion), 0, seq, 0)
		}

		if err := DecodeEntry(entry, EntryVersion, func(g Group) (err error) {
			id, err = s.ApplyGroup(index, 1, g, nil)
			return err
		}); err != nil {
			t.Fatal(err)
		}

		return id
	}

	for i, c := range []struct{ session, seq, want uint64 }{
		{1, 1, 0}, {0, 99, 1}, {1, 1, 1}, {1, 1, 0}, {1, 3, 1}, {1, 2, 0}, {1, 3, 0}, {1, 4, 1}, {0, 99, 2}, {2, 7, 2},
		{3, 1, 0},
	} {
		if got := run(c.session, c.seq); got != c.want {
			t.Errorf("%d: session %d group %d: %d, want %d", i, c.session, c.seq, got, c.want)
		}
	}

	if s.rev != 5 {
		t.Errorf("revision %d, want 5", s.rev)
	}

	for i := range uint64(maxSessions) {
		if id := run(0, 1); id != 3+i {
			t.Fatalf("session %d, want %d", id, 3+i)
		}
	}

	if len(s.sessions) != maxSessions {
		t.Errorf("%d sessions are remembered", len(s.sessions))
	}
	if run(1, 5) != 0 || run(2, 8) != 0 {
		t.Error("a group of a forgotten session was applied")
	}
}

func FuzzEntry(f *testing.F) {
	f.Add(append(AppendGroup(AppendEntry(nil, EntryVersion), 1, 1, 1), EncodeTxn(&Txn{
		Conds: []Cond{{Span: KeySpan("a"), Field: Value, Bytes: []byte("x")}, {Span: PrefixSpan("p"), Number: 3}},
		Then: []Op{
			{Kind: PutKey, Key: "k", Value: []byte("v"), Lease: 1},
			{Kind: Nested, Txn: &Txn{Else: []Op{{Kind: GetKey, Span: Span{Inf: true}}}}},
		},
		Else: []Op{{Kind: DeleteKey, Span: PrefixSpan("p"), Flags: Prev}},
	})...))

	f.Add(append(AppendGroup(AppendEntry(nil, EntryVersion), 1, 1, 5),
		slices.Concat(EncodeBeginTerm(), EncodeGrant(1, 2, "n"), EncodeCheckpoint(1, []LeaseRef{{1, 1, 1}}),
			EncodeExpire(1, []LeaseRef{{1, 1, 0}}), EncodeCompact(1))...))

	for version := uint16(FirstVersion); version <= EntryVersion; version++ {
		ops := everyOp(version)
		f.Add(append(AppendGroup(AppendEntry(nil, version), 1, 1, len(ops)), slices.Concat(ops...)...))
	}

	add := &Txn{Then: []Op{{Kind: AddKey, Key: "n", Delta: 1, Expiry: 5}}}
	f.Add(slices.Concat(AppendGroup(AppendEntry(nil, EntryVersion), 1, 1, 3),
		EncodeTxn(add), EncodeTxnUnlessDue(add, 5), EncodeExpireKeys(1, 4, 1)))

	f.Fuzz(func(t *testing.T, b []byte) {
		s := newTestStateIn(t, defaultMemory()) // testMemory is never released
		_ = DecodeEntry(b, EntryVersion, func(g Group) error {
			_, err := s.ApplyGroup(1, 1, g, func(int, Outcome) {})
			return err
		})
		out, err := Read(bytes.NewReader(dump(t, s)), func() error { return nil })
		if err != nil || out.rev != s.rev {
			t.Fatalf("a state that an entry has led to does not survive a snapshot: %v", err)
		}
		checkExpiryIndex(t, s)
		checkExpiryIndex(t, out)
	})
}

func TestConfigOperations(t *testing.T) {
	s := newTestState(t)
	runOne(t, s, 1, 1, 1, EncodeRaiseVersion(2))
	want := Settings{Quota: 1000, History: 1 << 20}
	runOne(t, s, 2, 1, 2, EncodeConfigure(want))
	if s.Version() != 2 || s.currentSettings() != want {
		t.Fatal(s.Version(), s.currentSettings())
	}

	runOne(t, s, 3, 1, 3, EncodeHashCheck())
	f, index := s.TakeHashCheck()
	if f == nil || index != 3 {
		t.Fatal(f, index)
	}

	if f, _ := s.TakeHashCheck(); f != nil {
		t.Error("taken twice")
	}

	again := throughSnapshot(t, s)
	if again.Version() != 2 || again.currentSettings() != want {
		t.Error(again.Version(), again.currentSettings())
	}
}
