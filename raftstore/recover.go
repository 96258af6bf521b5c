package raftstore

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// Copy describes the replica in the directory of a stopped node.
type Copy struct {
	ID      string // the node's ID: its name and a random number
	Cluster string // the cluster's ID
	Term    uint64 // of the last log entry
	Index   uint64 // of the last log entry
	Voters  []string

	Revision Revision // after applying the whole log; from a recovery, the revision at which the store continues
	Keys     int

	Loss *Loss // nil unless [RecoverOptions.DropDamaged] met a damaged log
}

// Loss describes the part of a damaged log that [RecoverWith] drops: everything after [Copy.Index].
type Loss struct {
	Damage  wal.CorruptError // the first damage in the log
	Entries uint64           // log entries, each with any number of writes; damage at the log's end can hide more
	// Keys lists the keys that the dropped entries may have put or deleted, sorted; for a range, the start of the
	// range. The keys of unreadable entries and of ended leases are missing.
	Keys  []string
	Files []string // the old log, which the store ignores and never removes; empty with DryRun
}

// RecoverOptions are the options of [RecoverWith].
type RecoverOptions struct {
	// DropDamaged accepts a damaged log: the newest snapshot and the entries before the damage are kept, and the rest
	// is dropped although it was acknowledged. Use DropDamaged only if no other node has the data. A damaged snapshot
	// is still refused.
	DropDamaged bool
	// DryRun only reports what would be kept and dropped, like [Inspect].
	DryRun bool
	// KeepRevisions is [RestoreOptions.KeepRevisions]: the revisions that this node had not received, or drops, are
	// issued a second time.
	KeepRevisions bool
}

// Inspect reads a stopped node's directory. Like Open, Inspect truncates a torn last write, and changes nothing else.
// Inspect needs Config.Name and Dir, and the Cluster and FS that [Open] was given. Among the survivors of a lost
// majority, the node with the highest Term, and then the highest Index, is the most up to date. Errors: ErrNoStore, and
// the errors of Open for the directory.
func Inspect(cfg Config) (Copy, error) {
	return withStoppedNodeDir(cfg, "inspecting", (*datadir.Dir).Replay)
}

// Recover turns a stopped node's directory into a new cluster, after the old cluster's majority was lost for good.
// Recover takes the same Config as [Inspect]. The node becomes the only voter, with a new ID and everything in its log.
// Open the node as before with an empty Join, and let the others join with empty directories. The revision advances,
// and the history is compacted, as with [Restore].
//
// Recover is the last resort. Acknowledged writes that this node had not received are lost, and uncommitted writes in
// its log become committed. Old and new nodes refuse each other, but if the old majority returns there are two
// clusters. For the same reason, run Recover on one node only. After an interrupted Recover, Open fails with
// ErrRecovering until Recover has succeeded. A damaged log is refused: see [RecoverWith].
func Recover(cfg Config) (Copy, error) { return recoverSoundDir(cfg, RecoverOptions{}) }

func recoverSoundDir(cfg Config, o RecoverOptions) (Copy, error) {
	if o.DryRun {
		return Inspect(cfg)
	}

	return withStoppedNodeDir(cfg, "recovering", func(dir *datadir.Dir) (*datadir.Contents, error) {
		return recoverOpenDir(dir, cfg, o)
	})
}

func recoverOpenDir(dir *datadir.Dir, cfg Config, o RecoverOptions) (*datadir.Contents, error) {
	c, err := dir.Replay()
	if err != nil {
		return nil, err
	}
	return c, recoverContents(dir, c, cfg, o)
}

// recoverContents makes a new cluster of what dir.Replay has returned.
func recoverContents(dir *datadir.Dir, c *datadir.Contents, cfg Config, o RecoverOptions) error {
	if !o.KeepRevisions {
		advancePastLostRevisions(c.State)
	}

	addr := cmp.Or(cfg.Advertise, cfg.Listen) // the node corrects it when it starts
	return dir.Recover(c, addr)
}

// RecoverWith is [Recover] with options. If the call is interrupted, repeat it with the same options.
func RecoverWith(cfg Config, o RecoverOptions) (Copy, error) {
	c, err := recoverSoundDir(cfg, o)
	var damage *wal.CorruptError
	if !o.DropDamaged || !errors.As(err, &damage) {
		return c, err
	}

	c, err = recoverDamagedDir(cfg, damage, o)
	if err != nil {
		return Copy{}, fmt.Errorf("raftstore: recovering %s: %w", cfg.Dir, classifyStorageError(err))
	}

	return c, nil
}

func recoverDamagedDir(cfg Config, damage *wal.CorruptError, o RecoverOptions) (Copy, error) {
	if err := cfg.setDefaults(); err != nil {
		return Copy{}, err
	}

	dir, err := datadir.OpenDamaged(cfg.FS, cfg.Dir, cfg.Name, cfg.Cluster, cfg.Logger)
	if err != nil {
		return Copy{}, err
	}

	if !o.DryRun {
		if !o.KeepRevisions {
			advancePastLostRevisions(dir.Contents.State)
		}
		err = dir.Recover(cmp.Or(cfg.Advertise, cfg.Listen))
	}

	c := describeCopy(dir.Contents)
	c.Loss = &Loss{Damage: *damage, Entries: dir.DroppedEntries, Keys: dir.DroppedKeys, Files: dir.SetAside}
	return c, errors.Join(err, dir.Close())
}

func withStoppedNodeDir(cfg Config, doing string, do func(*datadir.Dir) (*datadir.Contents, error)) (Copy, error) {
	if err := cfg.setDefaults(); err != nil {
		return Copy{}, err
	}

	dir, err := datadir.OpenExisting(cfg.FS, cfg.Dir, cfg.Name, cfg.Cluster, cfg.Logger)
	if err != nil {
		return Copy{}, fmt.Errorf("raftstore: %s %s: %w", doing, cfg.Dir, classifyStorageError(err))
	}

	c, err := do(dir)
	if err := errors.Join(err, dir.Close()); err != nil {
		return Copy{}, fmt.Errorf("raftstore: %s %s: %w", doing, cfg.Dir, classifyStorageError(err))
	}

	return describeCopy(c), nil
}

func describeCopy(c *datadir.Contents) Copy {
	v := c.State.View()
	out := Copy{
		ID:       string(c.ID),
		Cluster:  c.Cluster.String(),
		Term:     c.Term,
		Index:    c.Index,
		Revision: v.Rev,
		Keys:     v.Keys,
	}
	for _, id := range c.Voters {
		out.Voters = append(out.Voters, id.Name())
	}

	return out
}
