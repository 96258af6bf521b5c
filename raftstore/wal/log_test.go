package wal_test

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"pgregory.net/rapid"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/goldentest"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// TestRealDisk does the script on the operating system's file system.
func TestRealDisk(t *testing.T) {
	checkLeaks(t)
	cfg := wal.Config{Dir: filepath.Join(t.TempDir(), "a", "b"), SegmentBytes: 64 << 10, CacheBytes: -1}
	rng := rand.New(rand.NewSource(1))

	m := newModel()
	l := open(t, cfg)
	for i, s := range script(rng) {
		if err := s.log(l); err != nil {
			t.Fatalf("%s: %v", s.name, err)
		}
		s.model(m)
		if i%7 == 6 {
			closeLog(t, l)
			l = open(t, cfg)
		}
	}

	if diff := diffWithModel(l, m); diff != "" {
		t.Error(diff)
	}
	if _, err := wal.Open(cfg); !errors.Is(err, wal.ErrLocked) {
		t.Errorf("opened twice: %v", err)
	}

	closeLog(t, l)
	l = open(t, cfg)
	if diff := diffWithModel(l, m); diff != "" {
		t.Error(diff)
	}

	closeLog(t, l)
}

func TestOpenRefuses(t *testing.T) {
	checkLeaks(t)
	_, err := wal.Open(wal.Config{SegmentBytes: 1, CacheBytes: 1 << 40})
	for _, path := range []string{"Dir", "SegmentBytes", "CacheBytes"} {
		if err == nil || !strings.Contains(err.Error(), path) {
			t.Errorf("%v does not name %s", err, path)
		}
	}

	if fe := (*clusterparts.FieldError)(nil); !errors.As(err, &fe) || fe.Object != "wal.Config" {
		t.Error(err)
	}

	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := wal.Open(wal.Config{Dir: file}); err == nil {
		t.Error("a file was taken for a directory")
	}
	if _, err := wal.Open(wal.Config{Dir: filepath.Join(file, "below")}); err == nil {
		t.Error("a directory was made below a file")
	}
}

func TestRefusesAndCloses(t *testing.T) {
	d := disk.New()
	l := open(t, config(d))
	if l.First() != 0 || l.Last() != 0 {
		t.Error(l.First(), l.Last())
	}

	ok := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	refused := func(err error) {
		t.Helper()
		if err == nil || errors.Is(err, wal.ErrStorage) {
			t.Errorf("got %v", err)
		}
	}

	ok(l.Append(nil))
	refused(l.Append([]wal.Record{{Index: 0}}))
	refused(l.Append([]wal.Record{{Index: 1}, {Index: 3}}))
	ok(l.Append([]wal.Record{{Index: 1}}))
	refused(l.Append([]wal.Record{{Index: 1}}))
	refused(l.Append([]wal.Record{{Index: 3}}))
	ok(l.Reset(10))
	refused(l.Append([]wal.Record{{Index: 2}}))
	ok(l.TruncateFront(5)) // nothing there
	ok(l.TruncateBack(5))
	ok(l.Append([]wal.Record{{Index: 10}}))
	if err := l.SetStable("k", make([]byte, 1<<20)); !errors.Is(err, wal.ErrTooLarge) {
		t.Error(err)
	}

	ok(l.SetStable("k", nil))
	if v, is := l.Stable("k"); !is || len(v) != 0 {
		t.Error(v, is)
	}

	batches := l.Stats().Batches
	ok(l.TruncateFront(10))
	ok(l.TruncateBack(10))
	if l.Stats().Batches != batches {
		t.Error("a truncation that truncates nothing was written")
	}
	if l.Err() != nil {
		t.Error(l.Err())
	}

	ok(l.Close())
	ok(l.Close())
	<-l.Done()

	for _, err := range []error{
		l.Err(),
		l.Append([]wal.Record{{Index: 11}}),
		l.SetStable("k", nil),
		l.TruncateFront(11),
		l.TruncateBack(1),
		l.Reset(0),
	} {
		if !errors.Is(err, clusterparts.ErrClosed) {
			t.Error(err)
		}
	}

	if _, err := l.Get(10); !errors.Is(err, clusterparts.ErrClosed) {
		t.Error(err)
	}

	if d.OpenFiles() != 0 {
		t.Errorf("%d files left open", d.OpenFiles())
	}
}

func TestCacheKeepsOnlyTheNewestOversizedRecord(t *testing.T) {
	for cacheBytes, want := range map[int64]int{1000: 1, -1: 0} {
		cfg := config(disk.New())
		cfg.CacheBytes = cacheBytes
		l := open(t, cfg)

		large := make([]byte, 2000)
		if err := l.Append([]wal.Record{{Index: 1, Data: large}, {Index: 2, Data: large}}); err != nil {
			t.Fatal(err)
		}
		if _, err := l.Get(2); err != nil {
			t.Fatal(err)
		}

		if st := l.Stats(); st.CachedRecords != want || st.CacheHits != uint64(want) {
			t.Errorf("with a cache of %d bytes: %+v", cacheBytes, st)
		}
		closeLog(t, l)
	}
}

func TestCache(t *testing.T) {
	d := disk.New()
	cfg := config(d)
	cfg.CacheBytes = 1000
	l := open(t, cfg)
	defer closeLog(t, l)

	rng := rand.New(rand.NewSource(1))
	m := newModel()
	for i := range 30 {
		s := appendStep(records(rng, uint64(1+5*i), 5, 100)...)
		if err := s.log(l); err != nil {
			t.Fatal(err)
		}
		s.model(m)
		st := l.Stats()
		if st.CachedBytes > 1000 || st.CachedRecords == 0 || st.CachedBytes < 600 && i > 5 {
			t.Fatalf("%+v", st)
		}
	}

	if diff := diffWithModel(l, m); diff != "" {
		t.Fatal(diff)
	}

	st := l.Stats()
	if st.CacheHits != uint64(st.CachedRecords) || st.CacheHits+st.DiskReads != 150 {
		t.Errorf("%+v", st)
	}

	for _, s := range []step{
		backStep(148),
		frontStep(147),
		backStep(147),
		appendStep(records(rng, 148, 1, 10)...),
		frontStep(200),
		appendStep(records(rng, 7, 2, 10)...),
	} {
		if err := s.log(l); err != nil {
			t.Fatal(err)
		}

		s.model(m)
		if diff := diffWithModel(l, m); diff != "" {
			t.Fatalf("after %s: %s", s.name, diff)
		}
		if st := l.Stats(); st.CachedRecords > len(m.recs) {
			t.Fatalf("after %s: %+v", s.name, st)
		}
	}
}

// TestRecycles truncates a log while appending. Its size on disk must stay bounded, and old segments must be reused.
func TestRecycles(t *testing.T) {
	d := disk.New()
	l := open(t, config(d))
	rng := rand.New(rand.NewSource(1))
	for i := range uint64(400) {
		if err := l.Append(records(rng, i+1, 1, 8000)); err != nil {
			t.Fatal(err)
		}

		if i%50 == 49 {
			if err := l.TruncateFront(i - 20); err != nil {
				t.Fatal(err)
			}
		}
		if d.Used() > 700<<10 {
			t.Fatalf("%d bytes on disk at record %d", d.Used(), i)
		}
	}

	if st := l.Stats(); st.Recycled < 2 || st.Segments > 8 {
		t.Errorf("%+v", st)
	}

	closeLog(t, l)
}

// TestConcurrent reads, appends and truncates from several goroutines.
func TestConcurrent(t *testing.T) {
	d := disk.New()
	l := open(t, config(d))

	var wg sync.WaitGroup
	stop := make(chan struct{})
	for g := range 3 {
		wg.Go(func() {
			rng := rand.New(rand.NewSource(int64(g)))
			for {
				select {
				case <-stop:
					return
				default:
				}

				first, last := l.First(), l.Last()
				if last == 0 {
					continue
				}

				i := first + uint64(rng.Int63n(int64(last-first+1)))
				r, err := l.Get(i)
				if err != nil && !errors.Is(err, wal.ErrNotFound) {
					t.Error(err)
					return
				}

				if err == nil && (r.Index != i || !bytes.Equal(r.Data, fmt.Appendf(nil, "%05000d", i))) {
					t.Errorf("record %d is %d", i, r.Index)
				}

				_, _ = l.Stable("n")
				_ = l.Stats()
			}
		})
	}

	wg.Go(func() {
		for i := range 100 {
			if err := l.SetStable("n", fmt.Append(nil, i)); err != nil {
				t.Error(err)
			}
			if last := l.Last(); i%10 == 9 && last > 20 {
				if err := l.TruncateFront(last - 20); err != nil {
					t.Error(err)
				}
			}
		}
	})

	for i := uint64(1); i <= 300; i++ {
		if err := l.Append([]wal.Record{{Index: i, Data: fmt.Appendf(nil, "%05000d", i)}}); err != nil {
			t.Fatal(err)
		}
	}

	close(stop)
	wg.Wait()
	closeLog(t, l)
	l = open(t, config(d))
	defer closeLog(t, l)

	if v, _ := l.Stable("n"); l.Last() != 300 || string(v) != "99" {
		t.Errorf("last %d, n %s", l.Last(), v)
	}
}

// TestModel compares random operations, restarts and crashes with the model.
func TestModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		d := disk.New()
		cfg := config(d)
		cfg.CacheBytes = rapid.SampledFrom([]int64{-1, 3000, 1 << 20}).Draw(t, "cache")
		m := newModel()
		rng := rand.New(rand.NewSource(rapid.Int64().Draw(t, "seed")))

		var l *wal.Log
		start := func() {
			cfg.FS = d
			var err error
			l, err = wal.Open(cfg)
			if err != nil {
				t.Fatal(err)
			}
		}

		start()
		defer func() { l.Close() }()

		do := func(s step) {
			if err := s.log(l); err != nil {
				t.Fatalf("%s: %v", s.name, err)
			}
			s.model(m)
		}

		index := func(t *rapid.T) uint64 {
			return rapid.Uint64Range(max(m.firstIndex(), 2)-2, m.last()+2).Draw(t, "index")
		}

		t.Repeat(map[string]func(*rapid.T){
			"": func(t *rapid.T) {
				if diff := diffWithModel(l, m); diff != "" {
					t.Fatal(diff)
				}
			},
			"append": func(t *rapid.T) {
				next := m.last() + 1
				if m.last() == 0 {
					next = m.next
					if next == 0 {
						next = rapid.Uint64Range(1, 1000).Draw(t, "first")
					}
				}
				do(appendStep(records(rng, next, rapid.IntRange(1, 6).Draw(t, "n"),
					rapid.SampledFrom([]int{0, 20, 4000, 30000}).Draw(t, "size"))...))
			},
			"stable": func(t *rapid.T) {
				do(stableStep(rapid.StringN(0, 3, -1).Draw(t, "key"), rapid.String().Draw(t, "value")))
			},
			"front": func(t *rapid.T) { do(frontStep(index(t))) },
			"back":  func(t *rapid.T) { do(backStep(index(t))) },
			"reset": func(t *rapid.T) { do(resetStep(rapid.Uint64Range(0, 500).Draw(t, "next"))) },
			"close": func(*rapid.T) {
				if err := l.Close(); err != nil {
					t.Fatal(err)
				}
				start()
			},
			"kill": func(*rapid.T) {
				dead := l
				d = d.Kill()
				dead.Close()
				start()
			},
			"power": func(*rapid.T) {
				dead := l
				d = d.Crash(rng)
				dead.Close()
				start()
			},
		})
	})
}

// goldenLog is a segment with a record of every kind.
func goldenLog() []byte {
	return wal.BuildSegment(
		[]wal.Rec{
			{Kind: wal.KindHead, A: make([]byte, 8)},
			{Kind: wal.KindStable, A: []byte("CurrentTerm"), B: []byte{7, 0, 0, 0, 0, 0, 0, 0}},
		},
		[]wal.Rec{
			{Kind: wal.KindEntry, Type: 1, Index: 10, Term: 3, A: []byte("ten")},
			{Kind: wal.KindEntry, Index: 11, Term: 3, A: []byte("eleven"), B: []byte("ext")},
		},
		[]wal.Rec{
			{Kind: wal.KindEntry, Index: 12, Term: 4},
			{Kind: wal.KindEntry, Index: 13, Term: 4, A: []byte("gone")},
		},
		[]wal.Rec{{Kind: wal.KindBack, Index: 12}},
		[]wal.Rec{{Kind: wal.KindFront, Index: 11}, {Kind: wal.KindSkip | 5, A: []byte("from the future")}},
		[]wal.Rec{{Kind: wal.KindStable, A: []byte("vote"), B: []byte("b")}},
	)
}

// TestGolden reads a version 1.0 log and checks that the same bytes are written today.
func TestGolden(t *testing.T) {
	const name = "testdata/v1.wal"
	want := goldentest.Format(t, name, goldenLog())

	d := disk.New()
	d.WriteFile(wal.SegmentPath("data/log", 1), want)
	reopen(t, d, &model{
		first:  11,
		stable: map[string]string{"CurrentTerm": "\x07\x00\x00\x00\x00\x00\x00\x00", "vote": "b"},
		recs: []wal.Record{
			{Index: 11, Term: 3, Data: []byte("eleven"), Extensions: []byte("ext")},
			{Index: 12, Term: 4},
		},
	})
}

func TestUnknownVersion(t *testing.T) {
	newer := goldenLog()
	newer[8] = 2
	must := wal.BuildSegment([]wal.Rec{{Kind: wal.KindHead, A: make([]byte, 8)}, {Kind: 77}})
	for want, b := range map[string][]byte{"version 2.0": newer, "kind 77": must} {
		d := disk.New()
		d.WriteFile(wal.SegmentPath("data/log", 1), b)
		if _, err := wal.Open(config(d)); !errors.Is(err, wal.ErrVersion) || !strings.Contains(err.Error(), want) {
			t.Error(err)
		}
	}
}
