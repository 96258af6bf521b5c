package mvcc

import (
	"bytes"
	"fmt"
	"io"
	"math/rand"
	"runtime"
	"strconv"
	"testing"
)

// benchKeys is how many keys the benchmarks' state has; a million needs 400 MB.
var benchKeys = 1_000_000

func benchKey(i int) string { return fmt.Sprintf("/registry/pods/%08d", i) }

type bench struct {
	*State
	seq   uint64
	value []byte
}

func benchState(b *testing.B) *bench {
	b.Helper()
	n := benchKeys
	if testing.Short() {
		n /= 20
	}

	s := &bench{State: New(), value: make([]byte, 256)}
	if _, err := s.ApplyGroup(1, 1, Group{Seq: 1}, nil); err != nil {
		b.Fatal(err)
	}

	for i := 0; i < n; i += 512 {
		s.put(b, min(512, n-i), func(j int) int { return i + j })
	}

	b.ResetTimer()
	return s
}

// put applies one group.
func (s *bench) put(b testing.TB, n int, key func(int) int) {
	s.seq++
	ops := make([][]byte, n)
	for i := range ops {
		op := EncodeTxn(&Txn{Then: []Op{{Kind: PutKey, Key: benchKey(key(i)), Value: s.value}}})
		ops[i] = op[lengthOf(op):]
	}

	_, err := s.ApplyGroup(s.seq, 1, Group{Version: EntryVersion, Session: 1, Seq: s.seq, Ops: ops}, nil)
	if err != nil {
		b.Fatal(err)
	}
}

// lengthOf returns the size of an operation's length prefix.
func lengthOf(op []byte) int {
	n := 1
	for op[n-1] >= 0x80 {
		n++
	}
	return n
}

// BenchmarkOverwrite measures one overwrite, in groups of 512 with a view after each. It includes decoding, compaction
// and reclaiming.
func BenchmarkOverwrite(b *testing.B) {
	s := benchState(b)
	keys := s.live
	for done := 0; done < b.N; {
		n := min(512, b.N-done)
		s.put(b, n, func(int) int { return rand.Intn(keys) })
		_ = s.View()
		done += n
	}
	b.ReportMetric(float64(s.arena.size)/float64(keys), "B/key")
}

func BenchmarkGet(b *testing.B) {
	s := benchState(b)
	v := s.View()
	names := make([]string, 1<<16)
	for i := range names {
		names[i] = benchKey(rand.Intn(v.Keys))
	}

	b.ResetTimer()
	b.RunParallel(func(p *testing.PB) {
		for i := rand.Intn(len(names)); p.Next(); i++ {
			if !v.Get(names[i%len(names)], v.Rev).Exists() {
				b.Fail()
			}
		}
	})
}

// A range of 100 keys, with their values copied out.
func BenchmarkRange100(b *testing.B) {
	s := benchState(b)
	v := s.View()
	for b.Loop() {
		n := 0
		v.Walk(Span{Lo: benchKey(rand.Intn(v.Keys - 100)), Inf: true}, v.Rev, false, func(x Version) bool {
			_, _ = x.Key(), x.Value()
			n++
			return n < 100
		})
	}
}

func BenchmarkView(b *testing.B) {
	s := benchState(b)
	for b.Loop() {
		_ = s.View()
	}
}

// BenchmarkGC measures a full garbage collection and the live heap after it.
func BenchmarkGC(b *testing.B) {
	s := benchState(b)
	for b.Loop() {
		runtime.GC()
	}
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	b.ReportMetric(float64(m.HeapAlloc)/float64(s.live), "heap-B/key")
}

func BenchmarkWrite(b *testing.B) {
	f := benchState(b).Freeze()
	for b.Loop() {
		if err := f.Write(io.Discard, func() error { return nil }); err != nil {
			b.Fatal(err)
		}
	}
}

func BenchmarkRead(b *testing.B) {
	s := benchState(b)
	var buf bytes.Buffer

	f := s.Freeze()
	if err := f.Write(&buf, func() error { return nil }); err != nil {
		b.Fatal(err)
	}

	for b.Loop() {
		t, err := Read(bytes.NewReader(buf.Bytes()), func() error { return nil })
		if err != nil || t.live != s.live {
			b.Fatal(strconv.Itoa(t.live), err)
		}
	}
}
