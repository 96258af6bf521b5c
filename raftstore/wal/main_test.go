package wal_test

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand"
	"os"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

func TestMain(m *testing.M) {
	if dir := os.Getenv(childDir); dir != "" {
		fmt.Fprintln(os.Stderr, runAppendingChild(dir))
		os.Exit(1)
	}
	leak.Main(m)
}

// model is what a log should hold.
type model struct {
	first, next uint64 // next is 0 if the log is empty and accepts any index
	recs        []wal.Record
	stable      map[string]string
}

func newModel() *model { return &model{stable: map[string]string{}} }

func (m *model) clone() *model {
	c := *m
	c.recs, c.stable = slices.Clone(m.recs), maps.Clone(m.stable)
	return &c
}

func (m *model) last() uint64 {
	if len(m.recs) == 0 {
		return 0
	}
	return m.first + uint64(len(m.recs)) - 1
}

func (m *model) firstIndex() uint64 {
	if len(m.recs) == 0 {
		return 0
	}
	return m.first
}

// step is one call, on the log and on the model.
type step struct {
	name  string
	log   func(*wal.Log) error
	model func(*model)
}

func appendStep(recs ...wal.Record) step {
	return step{fmt.Sprintf("append %d records from %d", len(recs), recs[0].Index),
		func(l *wal.Log) error { return l.Append(recs) },
		func(m *model) {
			if len(m.recs) == 0 {
				m.first = recs[0].Index
			}
			m.recs, m.next = append(m.recs, recs...), 0
		}}
}

func stableStep(key, value string) step {
	return step{fmt.Sprintf("set stable %q", key),
		func(l *wal.Log) error { return l.SetStable(key, []byte(value)) },
		func(m *model) { m.stable[key] = value }}
}

func frontStep(first uint64) step {
	return step{fmt.Sprintf("truncate front %d", first),
		func(l *wal.Log) error { return l.TruncateFront(first) },
		func(m *model) {
			switch {
			case len(m.recs) == 0 || first <= m.first:
			case first > m.last():
				m.recs, m.next = nil, 0
			default:
				m.recs, m.first = m.recs[first-m.first:], first
			}
		}}
}

func backStep(last uint64) step {
	return step{fmt.Sprintf("truncate back %d", last),
		func(l *wal.Log) error { return l.TruncateBack(last) },
		func(m *model) {
			switch {
			case len(m.recs) == 0 || last >= m.last():
			case last < m.first:
				m.recs, m.next = nil, 0
			default:
				m.recs = m.recs[: last-m.first+1 : last-m.first+1]
			}
		}}
}

// markStep writes the mark.
func markStep() step {
	return step{"rest", (*wal.Log).Mark, func(*model) {}}
}

func resetStep(next uint64) step {
	return step{fmt.Sprintf("reset %d", next),
		func(l *wal.Log) error { return l.Reset(next) },
		func(m *model) { m.recs, m.next = nil, next }}
}

// diffWithModel says how the log differs from the model, "" if it does not.
func diffWithModel(l *wal.Log, m *model) string {
	if l.First() != m.firstIndex() || l.Last() != m.last() {
		return fmt.Sprintf("holds %d to %d, want %d to %d", l.First(), l.Last(), m.firstIndex(), m.last())
	}

	for _, want := range m.recs {
		got, err := l.Get(want.Index)
		if err != nil {
			return err.Error()
		}
		if got.Index != want.Index || got.Term != want.Term || got.Type != want.Type ||
			!bytes.Equal(got.Data, want.Data) || !bytes.Equal(got.Extensions, want.Extensions) {
			return fmt.Sprintf("record %d is %.80v, want %.80v", want.Index, got, want)
		}
	}

	for _, i := range []uint64{0, m.firstIndex() - 1, m.last() + 1} {
		if i != 0 && i >= m.firstIndex() && i <= m.last() {
			continue
		}
		if _, err := l.Get(i); !errors.Is(err, wal.ErrNotFound) {
			return fmt.Sprintf("Get(%d) of %d to %d: %v", i, m.firstIndex(), m.last(), err)
		}
	}

	for k, v := range m.stable {
		if got, ok := l.Stable(k); !ok || string(got) != v {
			return fmt.Sprintf("stable %q is %.40q, want %.40q", k, got, v)
		}
	}

	if _, ok := l.Stable("no such key"); ok {
		return "a stable key that nobody set"
	}

	return ""
}

func data(rng *rand.Rand, n int) []byte {
	b := make([]byte, n)
	rng.Read(b)
	return b
}

// records makes n consecutive records from an index.
func records(rng *rand.Rand, from uint64, n, size int) []wal.Record {
	recs := make([]wal.Record, n)
	for i := range recs {
		recs[i] = wal.Record{
			Index: from + uint64(i),
			Term:  1 + from/10,
			Type:  uint8(rng.Intn(8)),
			Data:  data(rng, rng.Intn(size+1)),
		}
		if rng.Intn(3) == 0 {
			recs[i].Extensions = data(rng, 1+rng.Intn(20))
		}
	}

	return recs
}

func config(d *disk.Disk) wal.Config {
	return wal.Config{Dir: "data/log", FS: d, SegmentBytes: 64 << 10, CacheBytes: 8 << 10}
}

func open(t testing.TB, cfg wal.Config) *wal.Log {
	t.Helper()
	l, err := wal.Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func closeLog(t testing.TB, l *wal.Log) {
	t.Helper()
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
}

// script returns steps that cover segment rotation, recycling, truncation at both ends, and gaps.
func script(rng *rand.Rand) []step {
	var steps []step
	next := uint64(1)
	add := func(n, size int) {
		steps = append(steps, appendStep(records(rng, next, n, size)...))
		next += uint64(n)
	}

	steps = append(steps, stableStep("term", "1"), stableStep("vote", "a"))
	add(1, 10)
	steps = append(steps, markStep())
	add(3, 5000)
	steps = append(steps, stableStep("term", "2"))

	for range 4 {
		add(8, 6000)
	}

	steps = append(steps, backStep(next-5))
	next -= 4
	add(2, 100)
	steps = append(steps, frontStep(next-10), stableStep("vote", "b"))

	for range 5 {
		add(8, 6000)
	}

	steps = append(steps, frontStep(next-3))
	for range 4 { // into a recycled segment
		add(4, 8000)
		steps = append(steps, markStep())
	}

	steps = append(steps, resetStep(next+100), stableStep("term", "3"))
	next += 100
	add(2, 50000) // larger than a segment
	add(1, 0)
	steps = append(steps, backStep(next-3), resetStep(0))
	next = 7
	add(5, 20)
	steps = append(steps, frontStep(100))
	add(1, 20)
	return steps
}

// checkLeaks also finds files that a test leaves open.
func checkLeaks(t *testing.T) { t.Helper(); leak.Check(t) }
