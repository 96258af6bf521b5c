package datadir

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// Contents is the state of a directory after its whole log is applied, including uncommitted entries.
type Contents struct {
	ID          NodeID
	Cluster     ClusterID
	Term, Index uint64 // of the last entry
	Voters      []NodeID
	Members     []Member // voters and learners
	State       *mvcc.State
}

// loadNewestSnapshot returns empty contents if there is none.
func (d *Dir) loadNewestSnapshot(stop func() error) (*Contents, error) {
	i := d.Identity.Get()
	c := &Contents{ID: i.ID, Cluster: i.Cluster, State: mvcc.New()}

	metas, err := d.Snapshots.List()
	if err != nil {
		return nil, fmt.Errorf("listing the snapshots: %w", err)
	}

	if len(metas) > 0 {
		m := metas[0]
		_, r, err := d.Snapshots.Open(m.ID)
		if err != nil {
			return nil, fmt.Errorf("opening snapshot %s: %w", m.ID, err)
		}

		c.State, err = mvcc.Read(r, stop)
		if err := errors.Join(err, r.Close()); err != nil {
			return nil, fmt.Errorf("reading snapshot %s: %w", m.ID, err)
		}

		c.Index, c.Term = m.Index, m.Term
		c.setConfiguration(m.Configuration)
	}

	return c, nil
}

func (c *Contents) applyLogEntry(e wal.Record) (err error) {
	switch raft.LogType(e.Type) {
	case raft.LogCommand:
		err = mvcc.DecodeEntry(e.Data, mvcc.EntryVersion, func(g mvcc.Group) error {
			_, err := c.State.ApplyGroup(e.Index, e.Term, g, nil)
			return err
		})
	case raft.LogConfiguration:
		err = c.decodeConfiguration(e.Data)
	}

	if err != nil {
		return fmt.Errorf("log entry %d: %w", e.Index, err)
	}

	c.State.SetApplied(e.Index, e.Term)
	c.Index, c.Term = e.Index, e.Term
	return nil
}

// Replay loads the newest snapshot and applies the whole log.
func (d *Dir) Replay() (*Contents, error) { return d.replayThrough(d.Log.Last(), neverStop) }

func neverStop() error { return nil }

// ReplayInUse is Replay for the directory of a running node, up to the entry that is now the last. It fails if a leader
// replaces or compacts those entries meanwhile. stop is polled; an error from it aborts the work.
func (d *Dir) ReplayInUse(stop func() error) (*Contents, error) {
	last, err := d.Log.Get(d.Log.Last())
	if err != nil {
		return nil, fmt.Errorf("reading the last log entry: %w", err)
	}

	c, err := d.replayThrough(last.Index, stop)
	if err != nil {
		return nil, err
	}

	// Logs that agree on the term of an entry agree up to it, so the entries that were read are of one log.
	if c.Index == last.Index && c.Term != last.Term {
		return nil, errors.New("a leader has replaced the end of the log")
	}

	return c, nil
}

func (d *Dir) replayThrough(last uint64, stop func() error) (*Contents, error) {
	c, err := d.loadNewestSnapshot(stop)
	if err != nil {
		return nil, err
	}

	for at := c.Index + 1; at <= last; at++ {
		if err := stop(); err != nil {
			return nil, err
		}

		e, err := d.Log.Get(at)
		if err != nil {
			return nil, err
		}
		if err := c.applyLogEntry(e); err != nil {
			return nil, err
		}
	}

	if c.Cluster.IsZero() || c.Index == 0 {
		return nil, fmt.Errorf("%w: the node belongs to no cluster yet", ErrNoStore)
	}

	return c, nil
}

// Recover turns the directory into the only node of a new cluster, which has c, from Replay, and is reachable at addr.
// Node and cluster get new IDs, so that old and new nodes refuse each other. An interrupted Recover must be repeated;
// until then the directory is marked as recovering.
func (d *Dir) Recover(c *Contents, addr string) error {
	if err := d.beginRecovery(c, addr); err != nil {
		return err
	}
	return d.finishRecovery(c)
}

// beginRecovery gives the directory and c new IDs, and saves c as a snapshot. After that the log is not needed.
func (d *Dir) beginRecovery(c *Contents, addr string) error {
	// Store the mark and the new IDs first. The snapshot below contains entries that the old cluster may never commit,
	// so the directory must have left that cluster by then.
	err := d.Identity.Update(func(i *Identity) {
		if !i.Recovering {
			i.ID = NewNodeID(i.ID.Name())
			i.Cluster = NewClusterID()
			i.Proposal = nil
			i.LogStarted = true
			i.Recovering = true
		}
	})

	if err != nil {
		return err
	}

	i := d.Identity.Get()
	c.ID, c.Cluster, c.Voters = i.ID, i.Cluster, []NodeID{i.ID}
	c.Members = []Member{{ID: i.ID, Addr: addr}}
	return d.writeSingleVoterSnapshot(c.State, c.Index, c.Term, addr)
}

// finishRecovery leaves an empty log that has a term, and clears the mark.
func (d *Dir) finishRecovery(c *Contents) error {
	if d.Log.Last() > 0 { // its configuration entries would override the snapshot's
		if err := d.Log.Reset(0); err != nil {
			return fmt.Errorf("clearing the log: %w", err)
		}
	}

	if term, _ := d.Log.Stable(termKey); len(term) != 8 || binary.LittleEndian.Uint64(term) < c.Term {
		if err := d.Log.SetStable(termKey, binary.LittleEndian.AppendUint64(nil, c.Term)); err != nil {
			return fmt.Errorf("storing the term: %w", err)
		}
	}

	return d.Identity.Update(func(i *Identity) { i.Recovering = false })
}
