// Package datadir manages a node's directory: its lock, identity file, log and snapshots. It also defines the IDs of
// nodes and clusters, because an ID lives exactly as long as the directory that stores it.
package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/logstore"
	"github.com/clusterparts/clusterparts/raftstore/internal/snapshots"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

var (
	// ErrNoStore means that a directory has no state to recover.
	ErrNoStore = errors.New("raftstore: no store in the directory")
	// ErrRecovering means that a recovery was started and not finished.
	ErrRecovering = errors.New("raftstore: recovery not finished")
)

// termKey is the first stable key that Raft writes.
const termKey = "CurrentTerm"

// logCacheBytes covers the entries that are being replicated and applied. A follower that lags further is served from
// the log's files.
const logCacheBytes = 4 << 20

// Dir is an open data directory. It is locked until Close.
type Dir struct {
	Identity  *IdentityFile
	Log       *wal.Log
	Snapshots *snapshots.Store
	Applied   *AppliedFile

	fs   wal.FS
	path string
	lock wal.Lock
}

// Open creates the directory if necessary, locks it and opens its files. name and cluster are the names of the node and
// its cluster. segmentBytes is as in [wal.Config]. On error nothing stays open.
func Open(fsys wal.FS, dir, name, cluster string, segmentBytes int64, logger *slog.Logger) (*Dir, error) {
	d := &Dir{fs: fsys, path: dir}
	if err := d.openFiles(fsys, dir, name, cluster, segmentBytes, logger); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}

func (d *Dir) lockAndIdentify(fsys wal.FS, dir, name, cluster string) (err error) {
	if err := fsys.MkdirAll(dir); err != nil {
		return fmt.Errorf("creating the data directory: %w", err)
	}
	d.lock, err = fsys.Lock(filepath.Join(dir, "lock"))
	if err != nil {
		return err
	}
	d.Identity, err = OpenIdentity(fsys, dir, name, cluster)
	return err
}

func (d *Dir) openFiles(fsys wal.FS, dir, name, cluster string, segmentBytes int64, logger *slog.Logger) (err error) {
	if err := d.lockAndIdentify(fsys, dir, name, cluster); err != nil {
		return err
	}

	logDir := filepath.Join(dir, "wal")
	d.Applied, err = openApplied(fsys, dir, logDir, d.Identity.Get().ID)
	if err != nil {
		return fmt.Errorf("opening the record of the applied entry: %w", err)
	}

	d.Log, err = wal.Open(wal.Config{
		Dir: logDir, FS: fsys, SegmentBytes: segmentBytes, CacheBytes: logCacheBytes, Logger: logger,
	})
	if err != nil {
		return err
	}

	if d.Applied.AtOpen.Sealed { // opening the log has broken the seal, but nothing was applied
		if err := d.Applied.Write(d.Applied.AtOpen, true); err != nil {
			return err
		}
	}

	d.Snapshots, err = snapshots.Open(fsys, filepath.Join(dir, "snapshots"), logger)
	if err != nil {
		return err
	}

	return d.checkLogAgainstSnapshot()
}

// checkLogAgainstSnapshot repairs or refuses inconsistencies between log, snapshots and identity that Raft would not
// notice.
func (d *Dir) checkLogAgainstSnapshot() error {
	metas, err := d.Snapshots.List()
	if err != nil {
		return fmt.Errorf("listing the snapshots: %w", err)
	}

	var newest uint64
	if len(metas) > 0 {
		newest = metas[0].Index
	}

	l := d.Log
	if d.Identity.Get().Cluster.IsZero() && (l.Last() != 0 || newest != 0) {
		// The cluster ID is stored before any log entry, so this identity was just created and the original file is
		// missing.
		return errors.New("the directory has a log or snapshots, but its identity file \"node\" is missing; to let the node rejoin, remove the whole directory")
	}

	switch {
	case l.Last() != 0 && l.Last() < newest:
		// The node crashed after it received a snapshot and before it cleared the log.
		if err := l.Reset(0); err != nil {
			return fmt.Errorf("clearing the log behind the newest snapshot: %w", err)
		}
	case l.First() > newest+1:
		return fmt.Errorf("the log begins at %d, the newest snapshot ends at %d", l.First(), newest)
	}

	if d.Identity.Get().Recovering { // a damaged log may have been set aside
		return nil
	}

	if _, ok := l.Stable(termKey); d.Identity.Get().LogStarted && !ok {
		// A snapshot does not help: the node's votes are lost.
		return errors.New("the log is missing; to let the node rejoin, remove the whole directory")
	}

	return nil
}

// CheckInPlace returns an error if the directory or its log was deleted, moved or replaced while open.
func (d *Dir) CheckInPlace() error { return errors.Join(d.lock.Check(), d.Log.Check()) }

// Close closes the files and releases the lock.
func (d *Dir) Close() error {
	var errs []error
	if d.Log != nil {
		errs = append(errs, d.Log.Close())
	}
	if d.Applied != nil {
		errs = append(errs, d.Applied.file.Close())
	}
	if d.lock != nil {
		errs = append(errs, d.lock.Close())
	}
	return errors.Join(errs...)
}

// OpenExisting is like Open, but fails with ErrNoStore if no node has used the directory.
func OpenExisting(fsys wal.FS, dir, name, cluster string, logger *slog.Logger) (*Dir, error) {
	names, err := fsys.List(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("listing the data directory: %w", err)
	}
	if !slices.Contains(names, "node") {
		return nil, fmt.Errorf("%w: no node has used it", ErrNoStore)
	}
	return Open(fsys, dir, name, cluster, 0, logger)
}

// BootstrapLog writes the first entry of a new cluster's log, unless it is already there.
func (d *Dir) BootstrapLog(cfg *raft.Config, logs *logstore.Store, t raft.Transport, c raft.Configuration) error {
	err := raft.BootstrapCluster(cfg, logs, logs, d.Snapshots, t, c)
	if !errors.Is(err, raft.ErrCantBootstrap) {
		return err
	}

	metas, err := d.Snapshots.List()
	if err != nil || len(metas) > 0 || d.Log.Last() > 0 {
		return err
	}

	// Raft refused because a term is stored. Either the node crashed between Raft's two writes (term, then entry), or
	// it has voted since. The first entry is the same on all members.
	return logs.StoreLog(&raft.Log{Index: 1, Term: 1, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(c)})
}
