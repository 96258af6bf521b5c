package mvcc

import (
	"bytes"
	"fmt"
	"math/rand"
	"runtime"
	"slices"
	"sync"
	"testing"
	"weak"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// newTemplate returns text that is as repetitive as a pod's list of variables, and that only its seed reproduces.
func newTemplate(seed, size int) []byte {
	rng := rand.New(rand.NewSource(int64(seed)))
	var b []byte
	for i := 0; len(b) < size; i++ {
		b = fmt.Appendf(b, `{"name":"SETTING_OF_THE_APPLICATION_%d","value":"%x"},`, i, rng.Uint64())
	}
	return b[:size]
}

// newRow is like a pod's row: a name, the template with one more mention of the name, and a status that grows.
func newRow(name string, template []byte, stage int) []byte {
	half := len(template) / 2
	row := fmt.Appendf(nil, `{"name":%q,%s%s%s,"status":{`, name, template[:half], name, template[half:])
	for i := range stage {
		row = fmt.Appendf(row, `"stage%d":"of %s at %d",`, i, name, len(name)*7919*i)
	}
	return append(row, "}}"...)
}

func randomBytes(rng *rand.Rand, size int) []byte {
	b := make([]byte, size)
	rng.Read(b)
	return b
}

// editAtRandom returns a copy of b with a few insertions, deletions and repetitions.
func editAtRandom(rng *rand.Rand, b []byte) []byte {
	b = slices.Clone(b)
	for range rng.Intn(5) {
		at := rng.Intn(len(b))
		size := min(rng.Intn(1<<rng.Intn(11)), len(b)-at-1)
		switch rng.Intn(3) {
		case 0:
			b = slices.Insert(b, at, randomBytes(rng, size)...)
		case 1:
			b = slices.Delete(b, at, at+size)
		default:
			b = append(b, b[at:at+size]...)
		}
	}

	return b
}

// checkBaseAccounting compares the table of bases with the users that the caller has counted, by number.
func checkBaseAccounting(t *testing.T, s *State, users map[uint32]int) {
	t.Helper()
	unusedBytes := 0
	for i, b := range s.bases.list {
		number := uint32(i)
		if b == nil {
			if users[number] > 0 || number > 0 && !slices.Contains(s.bases.free, number) {
				t.Fatalf("base %d is gone; it has %d users, and the free ones are %v", i, users[number], s.bases.free)
			}
			continue
		}

		if b.number != number || b.users != users[number] || slices.Contains(s.bases.unused, number) != (b.users == 0) {
			t.Fatalf("base %d counts %d users, and has %d; unused are %v", i, b.users, users[number], s.bases.unused)
		}
		if b.users == 0 {
			unusedBytes += len(b.value)
		}
	}

	if unusedBytes != s.bases.unusedBytes || unusedBytes > bytesPerSlot*len(s.bases.list) {
		t.Fatalf("unused bases have %d bytes, and %d are counted", unusedBytes, s.bases.unusedBytes)
	}
}

// sharingStore is a state with a copy of what its keys should have.
type sharingStore struct {
	*testing.T
	s    *State
	seq  uint64
	want map[string][]byte
}

func newSharingStore(t *testing.T) *sharingStore {
	t.Helper()
	return &sharingStore{T: t, s: newTestState(t), want: map[string][]byte{}}
}

func (x *sharingStore) run(op []byte) {
	x.seq++
	runOne(x.T, x.s, x.seq, 1, x.seq, op)
}

func (x *sharingStore) put(key string, value []byte) {
	x.want[key] = value
	x.run(EncodeTxn(&Txn{Then: []Op{{Kind: PutKey, Key: key, Value: value}}}))
}

func (x *sharingStore) remove(key string) {
	delete(x.want, key)
	x.run(EncodeTxn(&Txn{Then: []Op{{Kind: DeleteKey, Span: KeySpan(key)}}}))
}

// liveBytes drops the history, checks all values, and returns the bytes of the records and of the bases.
func (x *sharingStore) liveBytes() int {
	x.run(EncodeAdvance(x.s.rev + 1))
	for x.s.historyStart > 0 {
		x.run(EncodeBeginTerm())
	}

	checkArenaAccounting(x.T, x.s)
	v := x.s.View()
	for key, want := range x.want {
		if !bytes.Equal(v.Get(key, v.Rev).Value(), want) {
			x.Fatalf("%s has another value", key)
		}
	}

	size := x.s.arena.live
	for _, b := range x.s.bases.list {
		if b != nil {
			size += len(b.value) + 4*len(b.blocks)
		}
	}

	return size
}

// TestSimilarValuesAreStoredOnce takes the pods of several sets through their lives. Apart from a few copies of each
// template, a pod's memory must not depend on the size of its template.
func TestSimilarValuesAreStoredOnce(t *testing.T) {
	scale.Gate(t)

	const sets, replicas, bytesPerPod, copiesPerTemplate = 3, 150, 400, 5

	for _, size := range []int{3 << 10, 60 << 10} {
		x, rng := newSharingStore(t), rand.New(rand.NewSource(1))
		check := func(after string) {
			t.Helper()
			got, limit := x.liveBytes(), sets*(replicas*bytesPerPod+copiesPerTemplate*size)
			t.Logf("templates of %d bytes, after %s: %d bytes for a pod", size, after, got/sets/replicas)
			if got > limit {
				t.Errorf("templates of %d bytes, after %s: %d bytes, want at most %d", size, after, got, limit)
			}
		}

		var templates [sets][]byte
		nameOf := func(pod int, tag string) string { return fmt.Sprintf("app%d-%s%d", pod%sets, tag, pod/sets) }
		putAll := func(order []int, tag string, stage int) {
			for _, pod := range order {
				x.put(nameOf(pod, tag), newRow(nameOf(pod, tag), templates[pod%sets], stage))
			}
		}

		for i := range templates {
			templates[i] = newTemplate(i, size)
		}

		inOrder := slices.Sorted(slices.Values(rng.Perm(sets * replicas)))
		putAll(inOrder, "a", 0)
		check("the creation")

		// Admission adds the same sidecar to each pod.
		for i := range templates {
			templates[i] = slices.Concat(templates[i], newTemplate(100+i, max(size/12, 1<<10)))
		}

		putAll(rng.Perm(sets*replicas), "a", 0)
		for stage := range 3 {
			putAll(rng.Perm(sets*replicas), "a", 1+stage)
		}
		check("changes in random order")

		// A rollout changes a tenth of the template, and the first new pod is beside an old one.
		for i := range templates {
			copy(templates[i], newTemplate(200+i, size/10))
		}

		for _, pod := range inOrder {
			putAll([]int{pod}, "b", 0)
			putAll([]int{pod}, "b", 3)
			x.remove(nameOf(pod, "a"))
		}
		check("a rollout")

		x.s = throughSnapshot(t, x.s)
		check("a restart")

		for key := range x.want {
			x.remove(key)
		}
		if got := x.liveBytes(); got != 0 {
			t.Errorf("%d bytes are left without a key", got)
		}
	}
}

func TestUnlikeValuesGetNoBase(t *testing.T) {
	x, rng := newSharingStore(t), rand.New(rand.NewSource(1))
	for i := range 20 {
		x.put(fmt.Sprint("random", i), randomBytes(rng, 4<<10))
		x.put(fmt.Sprint("small", i), make([]byte, minSharedSize-1))
		x.put("repeated", newRow(fmt.Sprint(i), newTemplate(1, 4<<10), i))
	}

	x.liveBytes()
	if len(x.s.bases.list) > 0 {
		t.Errorf("there are %d bases", len(x.s.bases.list)-1)
	}
}

func TestSmallValueKeepsNoLargeBase(t *testing.T) {
	x, large := newSharingStore(t), newTemplate(1, 100<<10)
	for _, key := range []string{"a", "b", "c"} {
		x.put(key, large)
	}

	x.put("bb", large[:2<<10])
	x.put("c", large[:3<<10])
	x.remove("a")
	x.remove("b")
	if got := x.liveBytes(); got > 8<<10 {
		t.Errorf("5 KiB of values take %d bytes", got)
	}
}

func TestBaseIsFreedWithItsLastReader(t *testing.T) {
	x, template := newSharingStore(t), newTemplate(1, 4<<10)
	x.put("a", template)
	x.put("b", template)
	kept := x.s.View().Get("b", x.s.rev)
	shared := weak.Make(kept.base)

	// Another base takes the number of the first one.
	x.remove("b")
	x.liveBytes()
	x.put("c", newTemplate(2, 4<<10))
	x.put("d", newTemplate(2, 4<<10))
	runtime.GC()
	if !bytes.Equal(kept.Value(), template) || x.s.liveVersion("d").base.number != kept.base.number {
		t.Error("a version has lost its value, or the number of its base was not reused")
	}

	runtime.GC()
	if shared.Value() != nil {
		t.Error("the state keeps a base without users")
	}

	runtime.KeepAlive(x)
}

// Readers use old views while the writer makes bases, drops them, and gives their numbers to others.
func TestViewsAreReadWhileBasesComeAndGo(t *testing.T) {
	const rounds, keys = 40, 4
	x := newSharingStore(t)
	var readers sync.WaitGroup
	defer readers.Wait()

	for round := range rounds {
		template := newTemplate(round, 2<<10)
		for i := range keys {
			x.put(fmt.Sprint(i), newRow(fmt.Sprint(i), template, 1))
		}

		x.liveBytes()
		v := x.s.View()
		readers.Go(func() {
			for i := range 50 * keys {
				key := fmt.Sprint(i % keys)
				if !bytes.Equal(v.Get(key, v.Rev).Value(), newRow(key, template, 1)) {
					t.Errorf("key %s of round %d has another value", key, round)
					return
				}
				runtime.Gosched()
			}
		})
	}

	if slots := len(x.s.bases.list); slots < 2 || slots > rounds/4 {
		t.Errorf("the list of bases has %d slots, so no number was reused", slots)
	}
}

// A receipt keeps a result only up to a size. A node that has shared the values must agree with one that has not.
func TestReceiptsCountWholeValues(t *testing.T) {
	l, template := newTicketLog(t), newTemplate(1, maxKeptReads/4)
	for i := range uint64(5) {
		l.run(Ticket{Client: 1, Seq: 1 + i}, Op{Kind: PutKey, Key: fmt.Sprint(i), Value: template})
	}

	read := Op{Kind: GetKey, Span: Span{Inf: true}}
	l.run(Ticket{Client: 2, Seq: 1}, read)
	if got := l.run(Ticket{Client: 2, Seq: 1}, read); got.Status != ResultLost {
		t.Errorf("the copy has status %d", got.Status)
	}
}

func TestReclaimSharedValues(t *testing.T) {
	scale.Gate(t)

	testReclaim(t, func(rng *rand.Rand, key string, step int) string {
		// Neighbours have the same template, which changes now and then.
		seed := int(key[len(key)-1])/8 + step/100
		return string(editAtRandom(rng, newTemplate(seed, minSharedSize+300*(seed%4))))
	})
}

func FuzzDelta(f *testing.F) {
	rng := rand.New(rand.NewSource(1))
	f.Add([]byte{}, []byte("shorter than a block"), 100)
	f.Add(make([]byte, 100), make([]byte, 1000), 100)
	for seed := range 50 {
		template := newTemplate(seed, 100+rng.Intn(3000))
		f.Add(template, editAtRandom(rng, template), rng.Intn(1000))
	}

	f.Fuzz(func(t *testing.T, source, value []byte, limit int) {
		var s deltaSource
		s.reset(source)
		limit %= 1 << 30

		delta, fits := s.appendDelta(nil, value, limit)
		if fits && (len(delta) > limit || !bytes.Equal(appendExpanded(nil, source, delta), value)) {
			t.Errorf("a delta of %d bytes gives another value, or exceeds %d", len(delta), limit)
		}
		if !fits && limit > 20*len(value) {
			t.Errorf("a value of %d bytes has no delta of %d", len(value), limit)
		}
	})
}

// BenchmarkLargeValues measures one overwrite, and one read, of 4 KiB among 10,000 keys.
func BenchmarkLargeValues(b *testing.B) {
	const keys = 10_000
	rng := rand.New(rand.NewSource(1))
	for kind, newValue := range map[string]func(key int) []byte{
		"random":  func(int) []byte { return randomBytes(rng, 4<<10) },
		"similar": func(key int) []byte { return newRow(benchKey(key), newTemplate(key/100, 4<<10), 3) },
	} {
		s, values := &bench{State: New()}, make([][]byte, keys)
		if _, err := s.ApplyGroup(1, 1, Group{Seq: 1}, nil); err != nil {
			b.Fatal(err)
		}

		put := func(key int) {
			s.value = values[key]
			s.put(b, 1, func(int) int { return key })
		}

		for key := range values {
			values[key] = newValue(key)
			put(key)
		}

		b.Run(kind+"/put", func(b *testing.B) {
			for b.Loop() {
				put(rng.Intn(keys))
			}
		})

		b.Run(kind+"/get", func(b *testing.B) {
			v := s.View()
			for b.Loop() {
				v.Get(benchKey(rng.Intn(keys)), v.Rev).Value()
			}
		})
	}
}
