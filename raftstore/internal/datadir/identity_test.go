package datadir

import (
	"bytes"
	"errors"
	"math/rand"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

func TestMain(m *testing.M) { leak.Main(m) }

func TestIdentitySurvives(t *testing.T) {
	d := disk.New()
	if err := d.MkdirAll("dir"); err != nil {
		t.Fatal(err)
	}

	f, err := OpenIdentity(d, "dir", "a", "c")
	if err != nil {
		t.Fatal(err)
	}

	id := f.Get().ID
	if !id.Valid() || id.Name() != "a" {
		t.Fatal(id)
	}

	p := &Proposal{Ballot: 3, Cluster: NewClusterID(), Members: []Member{{id, "x:1"}, {"b#0123456789abcdef", "y:2"}}}
	if err := f.Update(func(i *Identity) { i.Cluster, i.Proposal, i.LogStarted = p.Cluster, p, true }); err != nil {
		t.Fatal(err)
	}

	for name, next := range map[string]*disk.Disk{"kill": d.Kill()} {
		g, err := OpenIdentity(next, "dir", "a", "c")
		if err != nil {
			t.Fatal(name, err)
		}

		got := g.Get()
		if got.ID != id || got.Cluster != p.Cluster || !got.LogStarted || got.Proposal.Ballot != 3 ||
			!slices.Equal(got.Proposal.Members, p.Members) {
			t.Errorf("%s: %+v", name, got)
		}

		if _, err := OpenIdentity(next, "dir", "b", "c"); !errors.Is(err, ErrForeign) {
			t.Errorf("another name opens it: %v", err)
		}
		if _, err := OpenIdentity(next, "dir", "a", ""); !errors.Is(err, ErrForeign) {
			t.Errorf("another cluster opens it: %v", err)
		}
	}
}

// A crash at any call leaves the old identity or the new one.
func TestIdentityCrash(t *testing.T) {
	for at := range 12 {
		rng := rand.New(rand.NewSource(int64(at)))
		d := disk.New()
		if err := d.MkdirAll("dir"); err != nil {
			t.Fatal(err)
		}

		f, err := OpenIdentity(d, "dir", "a", "c")
		if err != nil {
			t.Fatal(err)
		}

		id, n := f.Get().ID, 0
		d.Intercept(func(disk.Op) disk.Fault {
			n++
			if n > at {
				return disk.Fault{Err: disk.ErrPowerLost}
			}
			return disk.Fault{}
		})

		err = f.Update(func(i *Identity) { i.LogStarted = true })
		g, oerr := OpenIdentity(d.Crash(rng), "dir", "a", "c")
		if oerr != nil {
			t.Fatalf("crash at call %d: %v", at, oerr)
		}

		if got := g.Get(); got.ID != id || err == nil && !got.LogStarted {
			t.Errorf("crash at call %d: %+v after %v", at, got, err)
		}

		if err != nil && f.Get().LogStarted {
			t.Errorf("crash at call %d: seen before it was durable", at)
		}
	}
}

func TestDamagedIdentity(t *testing.T) {
	i := Identity{
		ID:       "a#0123456789abcdef",
		Proposal: &Proposal{Ballot: 1, Cluster: NewClusterID(), Members: []Member{{"a#0123456789abcdef", "x:1"}}},
	}

	good := i.encodeFile()
	for k := range good {
		bad := slices.Clone(good)
		bad[k] ^= 0x10
		if _, err := decodeIdentity(bad); err == nil {
			t.Errorf("byte %d", k)
		}
		if _, err := decodeIdentity(good[:k]); err == nil {
			t.Errorf("cut at %d", k)
		}
	}

	newer := slices.Clone(good)
	newer[len(identityMagic)-1]++
	if _, err := decodeIdentity(newer); !errors.Is(err, ErrVersion) {
		t.Error(err)
	}
}

func TestBadName(t *testing.T) {
	for s, ok := range map[string]bool{
		"a":                      true,
		"A-1_b.c":                true,
		"":                       false,
		"a b":                    false,
		"a#b":                    false,
		"ä":                      false,
		string(make([]byte, 64)): false,
	} {
		if got := CheckNodeName(s) == ""; got != ok {
			t.Errorf("%q: %v", s, got)
		}
	}
}

func FuzzProposal(f *testing.F) {
	p := &Proposal{
		Ballot:  1,
		Cluster: NewClusterID(),
		Members: []Member{{"a#0123456789abcdef", "x:1"}, {"b#0123456789abcdef", "y:1"}},
	}

	f.Add(p.Append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		d := &codec.Decoder{B: b}
		p := DecodeProposal(d)
		if d.End() == nil && !bytes.Equal(p.Append(nil), b) {
			d := &codec.Decoder{B: p.Append(nil)}
			if q := DecodeProposal(d); d.End() != nil || !slices.Equal(q.Members, p.Members) {
				t.Error("does not survive")
			}
		}
	})
}

func FuzzIdentity(f *testing.F) {
	f.Add((&Identity{ID: "a#0123456789abcdef"}).encodeFile())
	f.Fuzz(func(t *testing.T, b []byte) { _, _ = decodeIdentity(b) })
}
