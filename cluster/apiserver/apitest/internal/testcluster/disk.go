package testcluster

import (
	"os"

	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// unsyncedFS never waits for the disk, like the etcd of envtest. Its files outlast a process, but not a loss of power.
type unsyncedFS struct{ wal.FS }

func (unsyncedFS) MkdirAll(dir string) error { return os.MkdirAll(dir, 0o700) }
func (unsyncedFS) SyncDir(string) error      { return nil }

func (fs unsyncedFS) Create(name string) (wal.File, error) { return withoutSync(fs.FS.Create(name)) }
func (fs unsyncedFS) Open(name string) (wal.File, error)   { return withoutSync(fs.FS.Open(name)) }

func withoutSync(f wal.File, err error) (wal.File, error) {
	if err != nil {
		return nil, err
	}
	return unsyncedFile{f}, nil
}

type unsyncedFile struct{ wal.File }

func (unsyncedFile) Sync() error { return nil }

func (f unsyncedFile) WriteSync(p []byte, off int64) error {
	_, err := f.WriteAt(p, off)
	return err
}
