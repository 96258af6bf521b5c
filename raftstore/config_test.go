package raftstore_test

import (
	"crypto/tls"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

func TestBadConfig(t *testing.T) {
	leak.Check(t)
	_, err := raftstore.Open(raftstore.Config{
		Name:             "no spaces",
		Listen:           "nowhere",
		Advertise:        "x",
		Cluster:          strings.Repeat("c", 64),
		BootstrapExpect:  10,
		Learner:          true,
		Join:             []string{"ok:1", "bad", "host:0"},
		HeartbeatTimeout: time.Millisecond,
		SnapshotBytes:    1,
		Quota:            -1,
		HistoryBytes:     1,
		TLS:              &tls.Config{},
	})

	want := []string{
		"Name", "Dir", "Listen", "Advertise", "Cluster", "BootstrapExpect", "Learner", "Join[1]", "Join[2]",
		"HeartbeatTimeout", "Quota", "HistoryBytes", "SnapshotBytes", "TLS",
	}
	if got := fieldErrorPaths(err); !slices.Equal(got, want) {
		t.Errorf("refused %q, want %q: %v", got, want, err)
	}

	_, err = raftstore.Open(raftstore.Config{Name: "a", Dir: t.TempDir(), Listen: ":0"})
	if got := fieldErrorPaths(err); !slices.Equal(got, []string{"Advertise"}) {
		t.Errorf("%v", err)
	}

	for _, a := range []string{"0.0.0.0:1", "[::]:1", "[::ffff:0.0.0.0]:1"} {
		_, err := raftstore.Open(raftstore.Config{Name: "a", Dir: t.TempDir(), Advertise: a})
		if !slices.Equal(fieldErrorPaths(err), []string{"Advertise"}) {
			t.Errorf("advertising %s: %v", a, err)
		}
	}
}

func TestVoterCannotReopenAsLearner(t *testing.T) {
	leak.Check(t)
	dir := t.TempDir()
	s := openStore(t, raftstore.Config{Name: "a", Dir: dir, BootstrapExpect: 1})
	mustPut(t, timeoutContext(t, realTimeout), s, "k", "v")
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}

	_, err := raftstore.Open(raftstore.Config{Name: "a", Dir: dir, Learner: true})
	if !slices.Equal(fieldErrorPaths(err), []string{"Learner"}) {
		t.Error(err)
	}

	s = openStore(t, raftstore.Config{Name: "a", Dir: dir})
	wantValue(t, timeoutContext(t, realTimeout), s, "k", "v")
}

// The reason names what is wrong with an address.
func TestBadAddresses(t *testing.T) {
	for addr, want := range map[string]string{
		"127.0.0.1:99999": "wrong port", "127.0.0.1:x": "wrong port", "127.0.0.1": "not host:port", ":7000": "no host",
	} {
		_, err := raftstore.Open(raftstore.Config{Name: "a", Dir: t.TempDir(), Join: []string{addr}, Advertise: addr})
		got := fieldErrorPaths(err)
		if !slices.Equal(got, []string{"Advertise", "Join[0]"}) || strings.Count(err.Error(), want) != 2 {
			t.Errorf("%s: %v", addr, err)
		}
	}

	_, err := raftstore.Open(raftstore.Config{Name: "a", Dir: t.TempDir(), Listen: "127.0.0.1:99999"})
	got := fieldErrorPaths(err)
	if !slices.Equal(got, []string{"Listen"}) || !strings.Contains(err.Error(), "wrong port; 0 to") {
		t.Error(err)
	}
}

func TestAdvertised(t *testing.T) {
	for advertise, host := range map[string]string{
		"":            "127.0.0.1",
		"127.0.0.2:0": "127.0.0.2",
		"[::1]:0":     "[::1]",
		"localhost:0": "localhost",
	} {
		s := openStore(t, raftstore.Config{Name: "a", Dir: "data", FS: disk.New(), Advertise: advertise})
		want := fmt.Sprint(host, ":", s.Addr().Port())
		if addr, _ := netip.ParseAddrPort(want); s.AdvertisedHost() != want || s.Advertised() != addr {
			t.Errorf("Advertise %q: %s and %v, want %s", advertise, s.AdvertisedHost(), s.Advertised(), want)
		}
	}

	_, err := raftstore.Open(raftstore.Config{
		Name:      "a",
		Dir:       "data",
		FS:        disk.New(),
		Advertise: "0.0.0.0:0",
		Join:      []string{"127.0.0.1:0"},
	})
	if !slices.Equal(fieldErrorPaths(err), []string{"Advertise", "Join[0]"}) {
		t.Error(err)
	}
}
