package datadir

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// ErrNotEmpty means that the target of a restore is not empty.
var ErrNotEmpty = errors.New("raftstore: directory is not empty")

// Restore turns an empty directory into the only node of a new cluster, with state st and address addr. If it is
// interrupted, the directory stays marked as recovering and must be removed.
func Restore(fsys wal.FS, dir, name, cluster string, logger *slog.Logger, st *mvcc.State, addr string) (err error) {
	names, err := fsys.List(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("listing the data directory: %w", err)
	}
	if len(names) > 0 {
		return fmt.Errorf("%w: it has %q", ErrNotEmpty, names[0])
	}

	d, err := Open(fsys, dir, name, cluster, 0, logger)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.Close()) }()

	// A started log without a term counts as lost, so store the term before LogStarted.
	if err := d.Log.SetStable(termKey, binary.LittleEndian.AppendUint64(nil, 1)); err != nil {
		return fmt.Errorf("storing the term: %w", err)
	}

	err = d.Identity.Update(func(i *Identity) {
		i.Cluster = NewClusterID()
		i.LogStarted = true
		i.Recovering = true
	})
	if err != nil {
		return err
	}

	st.Rebase(1, 1)
	if err := d.writeSingleVoterSnapshot(st, 1, 1, addr); err != nil {
		return err
	}

	return d.Identity.Update(func(i *Identity) { i.Recovering = false })
}

// writeSingleVoterSnapshot saves st as a snapshot whose configuration has only this node.
func (d *Dir) writeSingleVoterSnapshot(st *mvcc.State, index, term uint64, addr string) error {
	id := d.Identity.Get().ID
	conf := raft.Configuration{Servers: []raft.Server{{ID: raft.ServerID(id), Address: RaftAddress(addr, id)}}}

	sink, err := d.Snapshots.Create(raft.SnapshotVersionMax, index, term, conf, 1, nil)
	if err != nil {
		return fmt.Errorf("creating the first snapshot: %w", err)
	}

	frozen := st.Freeze()
	err = frozen.Write(sink, func() error { return nil })
	frozen.Release()
	if err != nil {
		return fmt.Errorf("writing the first snapshot: %w", errors.Join(err, sink.Cancel()))
	}

	if err := sink.Close(); err != nil {
		return fmt.Errorf("committing the first snapshot: %w", err)
	}
	return nil
}
