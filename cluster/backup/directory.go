package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/raftstore"
)

// The entries of a node's directory.
const (
	storeDir    = "store"
	stagingDir  = "store.restoring"
	previousDir = "store.before-recovery"
	keyFile     = "secrets.key"
	lockFile    = "lock" // in a store
)

// FromDir writes a backup of a stopped server to w. The backup lacks the writes that the server had not received.
//
// Errors: raftstore.ErrDirInUse if the node is running; raftstore.ErrNoStore on a worker, and on a node that has never
// joined; the other errors of raftstore.BackupDir.
func FromDir(cfg cluster.Config, w io.Writer) (raftstore.BackupInfo, error) {
	if err := checkDir(cfg); err != nil {
		return raftstore.BackupInfo{}, err
	}
	return raftstore.BackupDir(storeConfig(cfg, storeDir), w)
}

// checkDir keeps an empty Dir from standing for the working directory.
func checkDir(cfg cluster.Config) error {
	if cfg.Dir == "" {
		return &clusterparts.FieldError{Object: "cluster.Config", Path: "Dir", Reason: "is required"}
	}
	return nil
}

func storeConfig(cfg cluster.Config, dir string) raftstore.Config {
	return raftstore.Config{Name: cfg.Name, Cluster: cmp.Or(cfg.Cluster, "cluster"), Dir: filepath.Join(cfg.Dir, dir)}
}

// exists takes a path that cannot be examined for one that exists, so that nothing is overwritten.
func exists(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

// stage restores a backup beside the node's store, and calls prepare with the result open. No other process can reach
// that store. After an error nothing is left of it.
func stage(
	ctx context.Context, cfg cluster.Config, backup io.Reader, prepare func(*raftstore.Store) error,
) (restored Restored, err error) {
	staged := storeConfig(cfg, stagingDir)
	if err := platform.RemoveAll(staged.Dir); err != nil {
		return restored, fmt.Errorf("removing what an interrupted attempt has left: %w", err)
	}

	defer func() {
		if err != nil {
			err = errors.Join(err, platform.RemoveAll(staged.Dir))
		}
	}()

	restored.BackupInfo, err = raftstore.Restore(staged, backup)
	if err != nil {
		return restored, err
	}

	network := memnet.New(memnet.Config{})
	defer network.Close()

	host := network.Host("staged")
	staged.Network = host
	staged.Listen = netip.AddrPortFrom(host.Addr(), 0).String()

	store, err := raftstore.Open(staged)
	if err != nil {
		return restored, err
	}

	err = store.WaitReady(ctx)
	if err == nil {
		err = prepare(store)
	}
	if err == nil {
		restored.Expiring, err = correctPods(ctx, store)
	}
	if err == nil {
		err = holdBackSavedPods(ctx, store)
	}

	return restored, errors.Join(err, store.Close())
}

// rename returns when the new name survives a power failure.
func rename(dir, from, to string) error {
	return atomicfile.RenameSynced(filepath.Join(dir, from), filepath.Join(dir, to))
}
