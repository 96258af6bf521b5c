package datadir

import (
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/internal/snapshots"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// DamagedDir is a locked data directory whose log cannot be opened.
type DamagedDir struct {
	Contents       *Contents // up to the damage
	DroppedEntries uint64    // at least
	DroppedKeys    []string  // that the readable ones among them write, sorted
	SetAside       []string  // the paths of the old segments, after Recover

	dir Dir // without a Log until Recover
	log wal.Config
}

// OpenDamaged reads the newest snapshot and the sound part of the log, and changes neither. The arguments are those of
// Open.
func OpenDamaged(fsys wal.FS, dir, name, cluster string, logger *slog.Logger) (*DamagedDir, error) {
	d := &DamagedDir{log: wal.Config{Dir: filepath.Join(dir, "wal"), FS: fsys, Logger: logger}}
	err := d.dir.lockAndIdentify(fsys, dir, name, cluster)
	if err == nil {
		d.dir.Snapshots, err = snapshots.Open(fsys, filepath.Join(dir, "snapshots"), logger)
	}
	if err == nil {
		err = d.replaySoundPart()
	}

	if err != nil {
		return nil, errors.Join(err, d.Close())
	}

	return d, nil
}

func (d *DamagedDir) replaySoundPart() error {
	c, err := d.dir.loadNewestSnapshot(neverStop)
	if err != nil {
		return err
	}

	log, err := wal.Salvage(d.log, c.Index+1)
	if err != nil {
		return err
	}

	for _, e := range log.Records {
		if err := c.applyLogEntry(e); err != nil {
			return err
		}
	}

	if c.Index == 0 {
		return fmt.Errorf("%w: nothing stands before the damage", ErrNoStore)
	}

	var keys []string
	for _, e := range log.Stranded {
		if raft.LogType(e.Type) == raft.LogCommand {
			keys = mvcc.AppendWrittenKeys(keys, e.Data)
		}
	}

	slices.Sort(keys)
	d.Contents = c
	d.DroppedEntries = max(log.Last, c.Index) - c.Index
	d.DroppedKeys = slices.Compact(keys)
	return nil
}

// Recover is like Dir.Recover, with Contents. The old segments are renamed, not removed.
func (d *DamagedDir) Recover(addr string) (err error) {
	if err := d.dir.beginRecovery(d.Contents, addr); err != nil {
		return err
	}
	if err := d.setSegmentsAside(); err != nil {
		return err
	}

	d.dir.Log, err = wal.Open(d.log)
	if err != nil {
		return err
	}

	return d.dir.finishRecovery(d.Contents)
}

// setSegmentsAside goes from the newest to the oldest, so that a crash cannot leave what is behind the damage as a
// valid log.
func (d *DamagedDir) setSegmentsAside() error {
	names, err := d.log.FS.List(d.log.Dir)
	if err != nil {
		return fmt.Errorf("listing the damaged log: %w", err)
	}

	for _, name := range slices.Backward(names) {
		if filepath.Ext(name) != ".wal" {
			continue
		}
		from := filepath.Join(d.log.Dir, name)
		to := fmt.Sprintf("%s.%.8s.damaged", from, d.Contents.Cluster.String())
		if err := errors.Join(d.log.FS.Rename(from, to), d.log.FS.SyncDir(d.log.Dir)); err != nil {
			return fmt.Errorf("setting segment %s aside: %w", name, err)
		}
		d.SetAside = append(d.SetAside, to)
	}

	return nil
}

// Close releases the directory.
func (d *DamagedDir) Close() error { return d.dir.Close() }
