package wal_test

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// image is a log's files, and what the log holds.
type image struct {
	files map[string][]byte
	names []string // of the segments, the oldest first
	ends  []int64  // of the last batch in each
	model *model
}

// logImage makes a log of three segments, of which the last one has batches. Without a clean close its last mark
// is in the kernel's memory only, which a killed process leaves intact.
func logImage(t testing.TB, clean bool) *image {
	rng := rand.New(rand.NewSource(1))
	d := disk.New()
	m := newModel()

	im := &image{files: map[string][]byte{}, model: m}
	next := uint64(1)
	for i := range 3 {
		l := open(t, config(d))
		for _, s := range []step{
			stableStep("term", fmt.Sprint(i)),
			appendStep(records(rng, next, 3, 60)...),
			appendStep(records(rng, next+3, 1, 60)...),
		} {
			if err := s.log(l); err != nil {
				t.Fatal(err)
			}
			s.model(m)
		}

		next += 4
		im.ends = append(im.ends, l.End())
		if i < 2 || clean {
			closeLog(t, l)
		} else {
			if err := l.Mark(); err != nil {
				t.Fatal(err)
			}
			d = d.Kill()
			_ = l.Close() // its disk is gone
		}
	}

	for _, name := range d.Names() {
		im.files[name], _ = d.ReadFile(name)
		if strings.HasSuffix(name, ".wal") {
			im.names = append(im.names, name)
		}
	}

	if len(im.names) != 3 {
		t.Fatalf("made %v", im.names)
	}

	return im
}

// openWith opens the log with some files replaced (nil: removed).
func (im *image) openWith(changed map[string][]byte) (*disk.Disk, *wal.Log, error) {
	d := disk.New()
	for name, b := range im.files {
		if c, ok := changed[name]; ok {
			b = c
		}
		if b != nil {
			d.WriteFile(name, b)
		}
	}

	l, err := wal.Open(config(d))
	return d, l, err
}

// TestFlippedBytes flips a bit in every meaningful byte (every fifth at a commit's scale). Open must report the
// position, or return exactly the acknowledged records.
func TestFlippedBytes(t *testing.T) {
	step := int64(max(1, 0.5/scale.Factor())) // all of them cost half a second
	for _, clean := range []bool{true, false} {
		im := logImage(t, clean)
		for i, name := range im.names {
			good := im.files[name]
			end := im.ends[i]
			for at := int64(0); at < min(end+2*wal.MarkSize, int64(len(good))); at += step {
				spoilt := bytes.Clone(good)
				spoilt[at] ^= 1 << (at % 8)

				d, l, err := im.openWith(map[string][]byte{name: spoilt})
				if err == nil {
					diff := diffWithModel(l, im.model)
					closeLog(t, l)
					// The header's checksum covers its minor version and reserved bytes. Only the mark or the seal
					// follows the last batch.
					if diff != "" || at < end {
						t.Fatalf("segment %d, byte %d of %d: opened; %s", i, at, end, diff)
					}
					continue
				}

				ce := (*wal.CorruptError)(nil)
				if !errors.As(err, &ce) && !errors.Is(err, wal.ErrVersion) {
					t.Fatalf("segment %d, byte %d: %v", i, at, err)
				}
				if ce != nil && (ce.File != name || ce.Offset > at || ce.Offset < 0) {
					t.Fatalf("segment %d, byte %d: %v", i, at, err)
				}
				if d.OpenFiles() != 0 {
					t.Fatalf("%d files left open", d.OpenFiles())
				}
			}
		}
	}
}

// TestFilesMissingSwappedStale removes, swaps and reverts whole files.
func TestFilesMissingSwappedStale(t *testing.T) {
	im := logImage(t, true)
	other := logImage(t, true)

	a, b, c := im.names[0], im.names[1], im.names[2]
	cut := func(name string, n int64) []byte { return im.files[name][:n:n] }
	for what, changed := range map[string]map[string][]byte{
		"first missing":            {a: nil},
		"middle missing":           {b: nil},
		"last missing":             {c: nil},
		"first two missing":        {a: nil, b: nil},
		"last two missing":         {b: nil, c: nil},
		"first and second swapped": {a: im.files[b], b: im.files[a]},
		"last and second swapped":  {b: im.files[c], c: im.files[b]},
		"last twice":               {b: im.files[c]},
		"of another log":           {b: other.files[b]},
		"empty":                    {b: {}},
		"last empty":               {c: {}},
		"short header":             {c: cut(c, 40)},
		"no first batch":           {c: cut(c, 64)},
		"cut":                      {b: cut(b, im.ends[1]-100)},
		"last cut":                 {c: cut(c, im.ends[2]+wal.MarkSize)},
		"zeros":                    {b: make([]byte, len(im.files[b]))},
	} {
		d, l, err := im.openWith(changed)
		if err == nil {
			t.Errorf("%s: opened with %d to %d", what, l.First(), l.Last())
			closeLog(t, l)
			continue
		}

		if ce := (*wal.CorruptError)(nil); !errors.As(err, &ce) {
			t.Errorf("%s: %v", what, err)
		}

		if d.OpenFiles() != 0 {
			t.Errorf("%s: %d files left open", what, d.OpenFiles())
		}
	}

	// An interrupted truncation is not reported as a gap.
	d, l, err := im.openWith(nil)
	if err != nil {
		t.Fatal(err)
	}

	if err := errors.Join(l.TruncateFront(im.model.last()), l.Close()); err != nil {
		t.Fatal(err)
	}

	d.WriteFile(a, im.files[a])
	m := im.model.clone()
	frontStep(m.last()).model(m)
	reopen(t, d, m)
	if slices.Contains(d.Names(), a) {
		t.Error("the leftover is still there")
	}
}

// TestSectors drops, swaps and duplicates sectors, like a disk with misdirected or lost writes. Open must fail or
// return the acknowledged records. The exception is the last sector of a log that was not closed: it holds the end of
// the last batch and the only proof of its durability, so losing it discards that batch.
func TestSectors(t *testing.T) {
	for _, clean := range []bool{true, false} {
		t.Run(fmt.Sprintf("closed=%v", clean), func(t *testing.T) { testSectors(t, clean) })
	}
}

func testSectors(t *testing.T, clean bool) {
	const sector = 512
	rng := rand.New(rand.NewSource(1))
	d := disk.New()

	m := newModel()
	im := &image{files: map[string][]byte{}, model: m}
	for i := range uint64(3) { // a segment for each Open
		l := open(t, config(d))
		for j := range uint64(6) {
			s := appendStep(records(rng, 1+18*i+3*j, 3, 200)...)
			if err := s.log(l); err != nil {
				t.Fatal(err)
			}
			s.model(m)
		}

		im.ends = append(im.ends, l.End())
		if i < 2 || clean {
			closeLog(t, l)
		} else {
			if err := l.Mark(); err != nil {
				t.Fatal(err)
			}
			d = d.Kill()
			_ = l.Close() // its disk is gone
		}
	}

	torn := m.clone()
	torn.recs = torn.recs[:len(torn.recs)-3]
	for _, name := range d.Names() {
		im.files[name], _ = d.ReadFile(name)
		if strings.HasSuffix(name, ".wal") {
			im.names = append(im.names, name)
		}
	}

	refused := 0
	try := func(what string, end bool, changed map[string][]byte) {
		t.Helper()
		_, l, err := im.openWith(changed)
		if err != nil {
			if !errors.As(err, new(*wal.CorruptError)) {
				t.Errorf("%s: %v", what, err)
			}
			refused++
			return
		}

		if diff := diffWithModel(l, m); diff != "" && (clean || !end || diffWithModel(l, torn) != "") {
			t.Errorf("%s: opened; %s", what, diff)
		}

		closeLog(t, l)
	}

	at := func(b []byte, i int64) []byte { return b[i*sector : min((i+1)*sector, int64(len(b)))] }
	for n, name := range im.names {
		good := im.files[name]
		used := (im.ends[n] + sector - 1) / sector
		for i := range used {
			end := n == 2 && i == used-1
			lost := bytes.Clone(good)
			clear(at(lost, i))
			try(fmt.Sprintf("segment %d: sector %d lost", n, i), end, map[string][]byte{name: lost})

			for j := range used {
				if i == j {
					continue
				}

				stale := bytes.Clone(good)
				copy(at(stale, i), at(good, j))
				try(fmt.Sprintf("segment %d: sector %d in place of %d", n, j, i), end, map[string][]byte{name: stale})

				if j > i {
					copy(at(stale, j), at(good, i))
					try(fmt.Sprintf("segment %d: sectors %d and %d swapped", n, i, j), end || n == 2 && j == used-1,
						map[string][]byte{name: stale})
				}
			}

			for o, other := range im.names {
				if src := im.files[other]; o != n && (i+1)*sector <= int64(len(src)) {
					mixed := bytes.Clone(good)
					copy(at(mixed, i), at(src, i))
					try(fmt.Sprintf("segment %d: sector %d of segment %d", n, i, o), end,
						map[string][]byte{name: mixed})
				}
			}
		}
	}

	t.Log(refused, "refused")
	if refused < 100 {
		t.Errorf("only %d were refused", refused)
	}
}

// TestTornOrCorrupt checks that an unreadable last batch is discarded, unless its mark or a later batch proves that it
// was durable.
func TestTornOrCorrupt(t *testing.T) {
	im := logImage(t, false)
	name := im.names[2]
	good := im.files[name]
	end := im.ends[2]
	before := im.model.clone()
	before.recs = before.recs[:len(before.recs)-1]

	torn := bytes.Clone(good)
	clear(torn[end-8 : end+wal.MarkSize]) // as if neither the end nor the mark had reached the disk

	_, l, err := im.openWith(map[string][]byte{name: torn})
	if err != nil {
		t.Fatal(err)
	}

	if diff := diffWithModel(l, before); diff != "" {
		t.Error(diff)
	}
	if r := l.Report(); len(r.Cut) != 1 || r.Cut[0].File != name || r.Segments != 3 || r.Records != len(before.recs) {
		t.Errorf("reported %+v", r)
	}

	closeLog(t, l)

	rotten := bytes.Clone(good)
	clear(rotten[end-8 : end])
	if _, _, err := im.openWith(map[string][]byte{name: rotten}); !errors.As(err, new(*wal.CorruptError)) {
		t.Errorf("a rotten batch before its mark: %v", err)
	}
}

// TestCorruptionWhileOpen corrupts an uncached record. Get must fail for that record only.
func TestCorruptionWhileOpen(t *testing.T) {
	d := disk.New()
	cfg := config(d)
	cfg.CacheBytes = -1
	l := open(t, cfg)
	defer closeLog(t, l)

	marker := []byte("find me in the file")
	if err := l.Append([]wal.Record{
		{Index: 5, Data: []byte("a")},
		{Index: 6, Data: marker},
		{Index: 7, Data: []byte("c")},
	}); err != nil {
		t.Fatal(err)
	}

	name := d.Names()[0]
	b, _ := d.ReadFile(name)

	f, err := d.Open(name)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	at := int64(bytes.Index(b, marker))
	if _, err := f.WriteAt([]byte("F"), at); err != nil {
		t.Fatal(err)
	}

	ce := (*wal.CorruptError)(nil)
	if _, err := l.Get(6); !errors.As(err, &ce) || ce.File != name || ce.Offset > at {
		t.Errorf("a spoilt record: %v", err)
	}

	for _, i := range []uint64{5, 7} {
		if _, err := l.Get(i); err != nil {
			t.Error(err)
		}
	}
}

// TestMarked checks that an idle log writes its mark, so that corruption is detected after a kill, and that a busy log
// does not.
func TestMarked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := disk.New()
		l := open(t, config(d))

		var marks atomic.Int64
		d.Intercept(func(op disk.Op) disk.Fault {
			if op.Kind == disk.Write {
				marks.Add(1)
			}
			return disk.Fault{}
		})

		for i := range uint64(100) {
			if err := l.Append([]wal.Record{{Index: i + 1, Term: 1, Data: []byte("acknowledged")}}); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Millisecond)
		}

		if marks.Load() > 0 {
			t.Errorf("%d marks between batches", marks.Load())
		}

		time.Sleep(20 * time.Millisecond)
		if marks.Load() != 1 {
			t.Errorf("%d marks after a rest", marks.Load())
		}

		time.Sleep(time.Second)
		if marks.Load() != 1 {
			t.Errorf("%d marks in a log that rests", marks.Load())
		}

		end := l.End()
		d = d.Kill()
		_ = l.Close() // its disk is gone
		name := wal.SegmentPath("data/log", 1)

		b, err := d.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}

		clear(b[end-8 : end])
		d.WriteFile(name, b)
		if _, err := wal.Open(config(d)); !errors.As(err, new(*wal.CorruptError)) {
			t.Errorf("rot in the last batch: %v", err)
		}
	})
}
