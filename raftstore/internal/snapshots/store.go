package snapshots

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// Store implements raft.SnapshotStore on a directory. It is safe for concurrent use. After finding a corrupt snapshot
// it opens only newer ones: Raft would otherwise fall back to an older snapshot, although the log after it is gone.
type Store struct {
	fs     wal.FS
	dir    string
	logger *slog.Logger

	mu            sync.Mutex
	corruption    error          // the first one found
	newestCorrupt snapshotID     // valid if corruption is set
	owed          int            // snapshots to write until the corrupt one is removed
	next          uint64         // number of the next snapshot, for its name
	readers       map[string]int // open readers per snapshot; a file in use is not removed
	unfinished    []string       // paths of temporary files that are still to be removed
}

// Open creates dir if necessary and removes partial files left by a crash. It returns a *wal.CorruptError for an
// unreadable snapshot. The caller must have locked the directory.
func Open(fs wal.FS, dir string, logger *slog.Logger) (*Store, error) {
	s := &Store{fs: fs, dir: dir, logger: logger, readers: map[string]int{}}
	if err := s.scanDirectory(); err != nil {
		return nil, fmt.Errorf("snapshots: opening %s: %w", dir, err)
	}
	return s, nil
}

func (s *Store) scanDirectory() error {
	if err := s.fs.MkdirAll(s.dir); err != nil {
		return fmt.Errorf("creating the directory: %w", err)
	}

	names, err := s.fs.List(s.dir)
	if err != nil {
		return err
	}

	for _, n := range names {
		stem, isTemp := strings.CutSuffix(n, tempSuffix)
		if !isTemp {
			continue
		}

		if id, ok := parseSnapshotName(stem + suffix); ok {
			s.next = max(s.next, id.n+1) // the file may stay, and no new snapshot must get its name
		}
		if err := s.removeUnfinished(filepath.Join(s.dir, n)); err != nil {
			return fmt.Errorf("removing an unfinished snapshot: %w", err)
		}
	}

	metas, err := s.List()
	if len(metas) > 0 {
		// A process that was killed may have renamed a snapshot without a sync. This one is about to acknowledge it.
		if err := s.fs.SyncDir(s.dir); err != nil {
			s.logger.Warn("the directory of snapshots was not synced", "error", err)
		}
	}

	return err
}

// removeUnfinished removes a temporary file. One that another program has open is left to removeOldSnapshots.
func (s *Store) removeUnfinished(path string) error {
	err := s.fs.Remove(path)
	if !platform.IsFileInUse(err) {
		return err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.unfinished = append(s.unfinished, path)
	return nil
}

// Err returns the first corruption found, or nil.
func (s *Store) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.corruption
}

// NeedsReplacement reports whether a snapshot was found to be corrupt, and newer ones have not displaced it yet.
func (s *Store) NeedsReplacement() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.owed > 0
}

// recordCorruption marks a snapshot as corrupt and returns the error.
func (s *Store) recordCorruption(name string, off int64, reason string) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	fault := &wal.CorruptError{File: name, Offset: off, Reason: reason}
	id, _ := parseSnapshotName(filepath.Base(name))
	if s.corruption == nil {
		s.corruption, s.newestCorrupt, s.owed = fault, id, retainCount
	}
	if id.compareAge(s.newestCorrupt) > 0 {
		s.newestCorrupt, s.owed = id, retainCount
	}

	return fault
}

// listSnapshotIDs returns the IDs of all snapshots, newest first.
func (s *Store) listSnapshotIDs() ([]snapshotID, error) {
	names, err := s.fs.List(s.dir)
	if err != nil {
		return nil, err
	}

	var ids []snapshotID
	for _, n := range names {
		if id, ok := parseSnapshotName(n); ok {
			ids = append(ids, id)
		}
	}

	slices.SortFunc(ids, func(a, b snapshotID) int {
		return -a.compareAge(b)
	})

	return ids, nil
}

func (id snapshotID) compareAge(o snapshotID) int {
	return cmp.Or(cmp.Compare(id.index, o.index), cmp.Compare(id.term, o.term), cmp.Compare(id.n, o.n))
}

func (s *Store) snapshotPath(id string) string { return filepath.Join(s.dir, id+suffix) }

// List returns the metadata of all snapshots, the newest first.
func (s *Store) List() ([]*raft.SnapshotMeta, error) {
	ids, err := s.listSnapshotIDs()
	if err != nil {
		return nil, fmt.Errorf("snapshots: listing: %w", err)
	}

	var metas []*raft.SnapshotMeta
	for _, id := range ids {
		s.mu.Lock()
		s.next = max(s.next, id.n+1)
		s.mu.Unlock()

		r, err := s.openReader(id.String())
		if err != nil {
			return nil, fmt.Errorf("snapshots: listing: %w", err)
		}

		metas = append(metas, &r.meta)
		if err := r.file.Close(); err != nil {
			return nil, fmt.Errorf("snapshots: listing: %w", err)
		}
	}

	return metas, nil
}

// Open opens a snapshot, unless it or a newer one is known to be corrupt: falling back would lose acknowledged writes.
// The reader returns a *wal.CorruptError rather than damaged data.
func (s *Store) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	want, _ := parseSnapshotName(id + suffix)
	s.mu.Lock()

	fault := s.corruption
	if fault != nil && want.compareAge(s.newestCorrupt) > 0 {
		fault = nil // newer than the corrupt one
	}
	if fault == nil {
		s.readers[id]++
	}
	s.mu.Unlock()

	if fault != nil {
		return nil, nil, fmt.Errorf("snapshots: opening a snapshot: %w", fault)
	}

	r, err := s.openReader(id)
	if err != nil {
		s.releaseReader(id)
		return nil, nil, fmt.Errorf("snapshots: opening a snapshot: %w", err)
	}

	meta := r.meta
	return &meta, r, nil
}

// releaseReader records that a reader was closed, and removes obsolete snapshots.
func (s *Store) releaseReader(id string) {
	s.mu.Lock()
	s.readers[id]--
	if s.readers[id] == 0 {
		delete(s.readers, id)
	}
	s.mu.Unlock()
	s.removeOldSnapshots()
}

// removeOldSnapshots removes all but the newest retainCount snapshots. A failure only costs space, and is retried
// later.
func (s *Store) removeOldSnapshots() {
	ids, err := s.listSnapshotIDs()
	for _, id := range ids[min(len(ids), retainCount):] {
		s.mu.Lock()
		busy := s.readers[id.String()] > 0
		s.mu.Unlock()
		if !busy {
			err = errors.Join(err, s.fs.Remove(s.snapshotPath(id.String())))
		}
	}

	s.mu.Lock()
	unfinished := s.unfinished
	s.unfinished = nil
	s.mu.Unlock()

	for _, path := range unfinished {
		err = errors.Join(err, s.removeUnfinished(path))
	}

	if err != nil {
		s.logger.Warn("old snapshots were not removed", "error", err)
	}
}

// Create begins a snapshot, which stays invisible until the sink's Close succeeds.
func (s *Store) Create(version raft.SnapshotVersion, index, term uint64, conf raft.Configuration, confIndex uint64,
	_ raft.Transport) (raft.SnapshotSink, error) {
	if version != raft.SnapshotVersionMax {
		return nil, fmt.Errorf("snapshots: Raft's snapshot version %d is not supported", version)
	}

	s.mu.Lock()
	id := snapshotID{index, term, s.next}
	s.next++
	s.mu.Unlock()

	k := &sink{s: s, id: id.String()}
	k.temp = filepath.Join(s.dir, k.id+tempSuffix)

	head, err := encodeSnapshotHeader(&raft.SnapshotMeta{
		Version: version, Index: index, Term: term, Configuration: conf, ConfigurationIndex: confIndex,
	})
	if err != nil {
		return nil, fmt.Errorf("snapshots: creating a snapshot: %w", err)
	}

	k.file, err = s.fs.Create(k.temp)
	if err != nil {
		return nil, fmt.Errorf("snapshots: creating a snapshot: %w", err)
	}

	k.sum = le.Uint32(head[len(head)-4:])
	k.block = make([]byte, blockHeaderSize, blockHeaderSize+blockSize)
	if err := k.appendToFile(head); err != nil {
		return nil, errors.Join(err, k.Cancel())
	}

	return k, nil
}
