package wal_test

import (
	"bytes"
	"errors"
	"fmt"
	"testing"

	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

func TestSalvage(t *testing.T) {
	appendNamed := func(l *wal.Log, index, term uint64) error {
		return l.Append([]wal.Record{{Index: index, Term: term, Data: fmt.Appendf(nil, "<%d/%d>", index, term)}})
	}

	names := func(records []wal.Record) (s string) {
		for _, r := range records {
			s += string(r.Data)
		}
		return s
	}

	for _, c := range []struct {
		name, first, last string // the damage reaches from the text first to the text last
		from              uint64
		want              string
	}{
		{"an entry", "<2/1>", "<2/1>", 1, "<1/1> <3/2><4/2><5/3>"},
		{"before from", "<2/1>", "<2/1>", 3, "<3/2><4/2><5/3> "},
		{"between entries of one term", "early", "early", 1, "<1/1><2/1><3/2><4/2><5/3> "},
		{"a truncation", "later", "<3/2>", 1, "<1/1><2/1><3/1> <4/2><5/3>"},
		{"the end of a segment", "<4/2>", "<4/2>", 1, "<1/1><2/1><3/2> <5/3>"},
		{"a header", "cpwal", "cpwal", 1, "<1/1><2/1><3/2><4/2><5/3> "},
	} {
		d := disk.New()
		cfg := config(d)
		l := open(t, cfg)
		err := errors.Join(appendNamed(l, 1, 1), l.SetStable("early", nil), appendNamed(l, 2, 1), appendNamed(l, 3, 1),
			l.SetStable("later", nil), l.TruncateBack(2), appendNamed(l, 3, 2), appendNamed(l, 4, 2), l.Close())

		l = open(t, cfg)
		if err := errors.Join(err, appendNamed(l, 5, 3), l.Close()); err != nil {
			t.Fatal(err)
		}

		b, _ := d.ReadFile(wal.SegmentPath(cfg.Dir, 1))
		clear(b[bytes.Index(b, []byte(c.first)) : bytes.Index(b, []byte(c.last))+1])
		d.WriteFile(wal.SegmentPath(cfg.Dir, 1), b)
		s, err := wal.Salvage(cfg, c.from)

		got := names(s.Records) + " " + names(s.Stranded)
		if err != nil || got != c.want || s.Last != 5 || d.OpenFiles() != 0 {
			t.Errorf("%s: %q up to %d, %v; want %q", c.name, got, s.Last, err, c.want)
		}
	}
}
