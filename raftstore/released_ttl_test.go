package raftstore_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

// The data was written in virtual time, which begins at the same moment in each test. So its TTLs are still running.
func TestReleasedTTLsAndCounters(t *testing.T) {
	scale.Gate(t)

	dir := unpackArchive(t, "testdata/released/b687ffce.tar.gz")
	want, err := os.ReadFile(filepath.Join(dir, "contents.txt"))
	if err != nil {
		t.Fatal(err)
	}

	backup, err := os.ReadFile(filepath.Join(dir, "one.backup"))
	if err != nil {
		t.Fatal(err)
	}

	for _, name := range []string{"one", "restored"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				if name == "restored" {
					cfg, keep := releasedConfig(filepath.Join(dir, name)), raftstore.RestoreOptions{KeepRevisions: true}
					_, err := raftstore.RestoreWith(cfg, bytes.NewReader(backup), keep)
					if err != nil {
						t.Fatal(err)
					}
				}

				s := openReleased(t, dir, name)[0]
				if got := describeContents(t, s); got != string(want) {
					t.Fatalf("the store has:\n%s\nwant:\n%s", got, want)
				}
				checkReleasedExpiry(t, s)
			})
		})
	}
}

// describeContents lists all keys, all changes and all leases.
func describeContents(t *testing.T, s *raftstore.Store) string {
	var text strings.Builder
	describe := func(what string, kv raftstore.KV) {
		fmt.Fprintf(&text, "%s %s = %q, created %d, modified %d, version %d, lease %d, expires %s\n", what,
			kv.Key, kv.Value, kv.Create, kv.Mod, kv.Version, kv.Lease, kv.Expires.UTC().Format(time.RFC3339Nano))
	}

	for kv, err := range s.Range(t.Context(), raftstore.Range{}) {
		if err != nil {
			t.Fatal(err)
		}
		describe("key", kv)
	}

	for batch, err := range s.History(t.Context(), raftstore.Range{}, 2) {
		if err != nil {
			t.Fatal(err)
		}
		for _, change := range batch.Changes {
			describe("change", change.KV)
		}
		if batch.Revision >= s.Revision() {
			break
		}
	}

	leases, err := s.Leases(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	for _, id := range leases {
		info, err := s.TimeToLive(t.Context(), id)
		if err != nil {
			t.Fatal(err)
		}
		keys, err := s.LeaseKeys(t.Context(), id)
		if err != nil {
			t.Fatal(err)
		}
		fmt.Fprintf(&text, "lease %d of %v has %q\n", id, info.TTL, keys)
	}

	return text.String()
}

// checkReleasedExpiry checks that the counters go on, and that only the keys with a TTL of minutes expire.
func checkReleasedExpiry(t *testing.T, s *raftstore.Store) {
	time.Sleep(3 * time.Minute)

	for _, part := range []string{"snapshot/", "log/"} {
		for _, key := range []string{"minutes", "window", "touched", "kept"} {
			if _, err := s.Get(t.Context(), part+key); !errors.Is(err, raftstore.ErrNotFound) {
				t.Errorf("Get(%q) after its TTL: %v, want ErrNotFound", part+key, err)
			}
		}
		for _, key := range []string{"plain", "century", "cleared", "leased"} {
			if _, err := s.Get(t.Context(), part+key); err != nil {
				t.Errorf("Get(%q): %v", part+key, err)
			}
		}
		for key, want := range map[string]int64{"counter": 43, "negative": -6, "window": 1, "leased-counter": 4} {
			if got, err := s.Add(t.Context(), part+key, 1); got != want || err != nil {
				t.Errorf("Add(%q, 1) = %d, %v; want %d", part+key, got, err, want)
			}
		}
	}
}
