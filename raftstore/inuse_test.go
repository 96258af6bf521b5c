package raftstore_test

import (
	"bytes"
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/raftstore"
)

// On Windows a file that a backup tool has open can be neither removed nor renamed.
func TestStoreGoesOnWhileAllItsFilesAreOpen(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		network := memnet.New(memnet.Config{})
		defer network.Close()

		host := network.Host("a")
		cfg := raftstore.Config{
			Name:            "a",
			Dir:             t.TempDir(),
			Network:         host,
			Listen:          host.Addr().String() + ":7000",
			BootstrapExpect: 1,
			SnapshotBytes:   256 << 10,
		}

		var value []byte
		for run := range byte(2) {
			s := openStore(t, cfg)
			if kv, _ := s.Get(ctx, "k"); !bytes.Equal(kv.Value, value) {
				t.Fatal("the last write is lost")
			}

			for i := range byte(30) {
				value = bytes.Repeat([]byte{run, i}, 50<<10)
				mustPut(t, ctx, s, "k", string(value))
				time.Sleep(2 * time.Second)

				if i%10 == 0 {
					holdAllFiles(t, cfg.Dir)
				}
			}

			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
		}
	})
}

// holdAllFiles keeps the files below dir open until the test ends.
func holdAllFiles(t *testing.T, dir string) {
	t.Helper()

	err := filepath.WalkDir(dir, func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		if file, err := os.Open(name); err == nil { // the store may just have removed it
			t.Cleanup(func() { file.Close() })
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}
