package raftstore_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// releasedContents is the form of one.json and three.json; see testdata/released/README.md.
type releasedContents struct {
	Revision, Oldest uint64
	Keys             []releasedKey     // at Revision
	At               map[uint64]string // older revisions: the digest of their keys
	History          []releasedKey     // every change after Oldest
	Leases           []releasedLease
	Rows             map[string]string // of the table /rooms/
	Locked           string            // a lock that is held
	Backup           uint64            // the revision of the backup
}

// releasedKey is a version of a key. The digests in At cover the names and the order of these fields.
type releasedKey struct {
	Key, Value           string
	Create, Mod, Version uint64
	Lease                int64
	Prev                 string
}

type releasedLease struct {
	ID   raftstore.LeaseID
	TTL  time.Duration
	Keys []string
}

func TestReleasedData(t *testing.T) {
	scale.Gate(t)

	dir := unpackArchive(t, "testdata/released/195f7f2.tar.gz")
	for cluster, nodeDirs := range map[string][]string{"one": {"one"}, "three": {"three/n1", "three/n2", "three/n3"}} {
		var want releasedContents
		text, err := os.ReadFile(filepath.Join(dir, cluster+".json"))
		if err = errors.Join(err, json.Unmarshal(text, &want)); err != nil {
			t.Fatal(err)
		}

		t.Run(cluster+"/directories", func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				for _, s := range openReleased(t, dir, nodeDirs...) {
					want.checkKeys(t, s)
					want.checkHistory(t, s)
					want.checkLeases(t, s)
					want.checkRows(t, s)
					if _, err := s.Put(t.Context(), "written later", nil); err != nil {
						t.Errorf("a new write: %v", err)
					}

					time.Sleep(time.Second)
					if limit := s.HistoryLimit(); limit != 64<<20 {
						t.Errorf("the history is now limited to %d", limit)
					}
				}
			})
		})

		t.Run(cluster+"/backup", func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { want.checkBackup(t, filepath.Join(dir, cluster+".backup")) })
		})
	}
}

func (want releasedContents) checkKeys(t *testing.T, s *raftstore.Store) {
	if got := releasedKeysAt(t, s, want.Revision); !slices.Equal(got, want.Keys) {
		t.Errorf("keys are %v, want %v", got, want.Keys)
	}
	isSampled := scale.RaceSample(t, 8)
	for i, rev := range slices.Sorted(maps.Keys(want.At)) {
		if isSampled(i) {
			want.checkRevision(t, s, rev)
		}
	}
}

func (want releasedContents) checkRevision(t *testing.T, s *raftstore.Store, rev uint64) {
	keys := releasedKeysAt(t, s, rev)
	if got := hexOrDigest(fmt.Appendf(nil, "%+v%60s", keys, "")); got != want.At[rev] {
		t.Errorf("keys at revision %d have digest %s, want %s: %v", rev, got, want.At[rev], keys)
	}
}

func (want releasedContents) checkHistory(t *testing.T, s *raftstore.Store) {
	var got []releasedKey
	for batch, err := range s.History(t.Context(), raftstore.Range{}, want.Oldest+1, raftstore.Prev()) {
		if err != nil {
			t.Fatal(err)
		}

		for _, change := range batch.Changes {
			key := toReleasedKey(change.KV)
			if change.Prev != nil {
				key.Prev = hexOrDigest(change.Prev.Value)
			}
			got = append(got, key)
		}

		if batch.Revision >= want.Revision {
			break
		}
	}

	if !slices.Equal(got, want.History) {
		t.Errorf("history is %v, want %v", got, want.History)
	}
}

func (want releasedContents) checkLeases(t *testing.T, s *raftstore.Store) {
	ids, err := s.Leases(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	var got []releasedLease
	for _, id := range ids {
		info, err := s.TimeToLive(t.Context(), id)
		if err != nil || info.TTL < 1000*time.Hour {
			continue // short leases are not listed, and may expire at any time
		}
		keys, err := s.LeaseKeys(t.Context(), id)
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, releasedLease{id, info.TTL, keys})
	}

	if !reflect.DeepEqual(got, want.Leases) {
		t.Errorf("leases are %v, want %v", got, want.Leases)
	}

	if _, err := s.TryLock(t.Context(), want.Locked); !errors.Is(err, raftstore.ErrHeld) {
		t.Errorf("TryLock(%q) = %v, want ErrHeld", want.Locked, err)
	}
}

func (want releasedContents) checkRows(t *testing.T, s *raftstore.Store) {
	type room struct {
		Name  string
		Seats int
		Tags  []string
	}

	got := map[string]string{}
	for row, err := range table.New[room](s, "/rooms/").All(t.Context()) {
		if err != nil {
			t.Fatal(err)
		}
		got[row.Key] = fmt.Sprintf("%+v at %d", row.Value, row.Revision)
	}

	if !maps.Equal(got, want.Rows) {
		t.Errorf("rows are %v, want %v", got, want.Rows)
	}
}

func (want releasedContents) checkBackup(t *testing.T, path string) {
	backup, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	if info, err := raftstore.VerifyBackup(bytes.NewReader(backup)); err != nil || info.Revision != want.Backup {
		t.Fatalf("VerifyBackup = %+v, %v; want revision %d", info, err, want.Backup)
	}

	dir := t.TempDir()
	keep := raftstore.RestoreOptions{KeepRevisions: true}
	_, err = raftstore.RestoreWith(releasedConfig(filepath.Join(dir, "restored")), bytes.NewReader(backup), keep)
	if err != nil {
		t.Fatal(err)
	}

	want.checkRevision(t, openReleased(t, dir, "restored")[0], want.Backup)
}

func releasedConfig(dir string) raftstore.Config {
	return raftstore.Config{Name: filepath.Base(dir), Dir: dir, Cluster: "released", Quota: 64 << 20}
}

// openReleased opens the nodes of a cluster at new addresses, and waits until they serve.
func openReleased(t *testing.T, dir string, nodeDirs ...string) (stores []*raftstore.Store) {
	network := memnet.New(memnet.Config{})
	t.Cleanup(func() { network.Close() })

	var join []string
	for _, nodeDir := range nodeDirs {
		cfg := releasedConfig(filepath.Join(dir, nodeDir))
		cfg.Network, cfg.Join = network.Host("machine"), join
		s, err := raftstore.Open(cfg)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { s.Close() })
		stores, join = append(stores, s), append(join, s.Addr().String())
	}

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	for _, s := range stores {
		if err := s.WaitReady(ctx); err != nil {
			t.Fatal(err)
		}
	}

	return stores
}

func releasedKeysAt(t *testing.T, s *raftstore.Store, rev uint64) (keys []releasedKey) {
	for kv, err := range s.Range(t.Context(), raftstore.Range{}, raftstore.AtRevision(rev)) {
		if err != nil {
			t.Fatalf("keys at revision %d: %v", rev, err)
		}
		keys = append(keys, toReleasedKey(kv))
	}
	return keys
}

func toReleasedKey(kv raftstore.KV) releasedKey {
	return releasedKey{Key: hexOrDigest([]byte(kv.Key)), Value: hexOrDigest(kv.Value),
		Create: kv.Create, Mod: kv.Mod, Version: kv.Version, Lease: int64(kv.Lease)}
}

func hexOrDigest(b []byte) string {
	if len(b) <= 48 {
		return hex.EncodeToString(b)
	}
	return fmt.Sprintf("%d bytes, sha256 %x", len(b), sha256.Sum256(b))
}

// unpackArchive extracts the files of a .tar.gz into a temporary directory.
func unpackArchive(t *testing.T, path string) string {
	packed, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	unzipped, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		t.Fatal(err)
	}

	dir, archive := t.TempDir(), tar.NewReader(unzipped)
	for {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return dir
		} else if err != nil {
			t.Fatal(err)
		}

		if header.Typeflag != tar.TypeReg {
			continue
		}

		name := filepath.Join(dir, header.Name)
		content, err := io.ReadAll(archive)

		err = errors.Join(err, os.MkdirAll(filepath.Dir(name), 0o700), os.WriteFile(name, content, 0o600))
		if err != nil {
			t.Fatal(err)
		}
	}
}
