package raftstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/internal/snapshots"
	"github.com/clusterparts/clusterparts/raftstore/internal/wallclock"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// BackupInfo describes a backup.
type BackupInfo struct {
	Cluster  string // the cluster's name
	ID       string // the cluster's ID, as in Stats
	Node     string // the node that wrote the backup
	Revision Revision
	Keys     int
	Time     time.Time // when the backup was started, by that node's clock

	// Local means that the backup is of one replica, without a quorum's confirmation, so it may lack acknowledged
	// writes. [Store.BackupLocal] and [BackupDir] write such backups.
	Local bool
}

// stored: v0.6.0. A backup of that release or an earlier one never has BackupInfo.Local.

func newBackupInfo(m snapshots.BackupMeta) BackupInfo {
	return BackupInfo{
		m.Cluster,
		datadir.ClusterID(m.ClusterID).String(),
		m.Node,
		m.Revision,
		int(m.Keys),
		time.Unix(0, m.Time),
		m.Local,
	}
}

// BackupOption is an option of [Store.Backup], [Store.BackupLocal] and [BackupDir].
type BackupOption struct{ keepsHistory bool }

// KeepHistory makes a backup include the store's history, and with it overwritten, deleted and expired values. To read
// that history, restore the backup with [RestoreOptions.KeepRevisions].
func KeepHistory() BackupOption { return BackupOption{keepsHistory: true} }

func keepsHistory(opts []BackupOption) bool { return slices.Contains(opts, KeepHistory()) }

// Backup streams the live keys, the leases and the settings at one revision to w, with checksums, while the store keeps
// running. The backup includes every write acknowledged before the call, and no overwritten, deleted or expired value
// without [KeepHistory]; it keeps a key whose expiry the voters' clocks dispute. Backup returns the errors of
// [Store.Get] and of w. After an error, the output is not a valid backup. Backup needs a quorum; without one, see
// [Store.BackupLocal].
func (s *Store) Backup(ctx context.Context, w io.Writer, opts ...BackupOption) (BackupInfo, error) {
	v, err := s.reads.linearizableView(ctx)
	if err != nil {
		return BackupInfo{}, err
	}

	// Keys that are due are left out. To wait for their deletion would fail on a full disk.
	var now wallclock.Bounds
	if v.ExpiringKeys() > 0 {
		now, err = s.expirer.clock.read(ctx)
		if err != nil {
			return BackupInfo{}, err
		}
	}

	origin := backupOrigin(&s.node.cfg, s.node.dir.Identity.Get().Cluster)
	return writeBackup(w, origin, v, now.Earliest, opts, s.life.interruptCheck(ctx))
}

// BackupLocal is [Store.Backup] for a node without a quorum, and contacts no other node. Use it to save the data before
// a restart that would delete the directory. Like [BackupDir], BackupLocal writes everything in the node's log. So the
// backup lacks acknowledged writes that the node had not received, and may have writes that were never committed.
// [BackupInfo.Local] marks such a backup. The node's last reading of the voters' clocks decides which keys have
// expired. A node without such a reading keeps all keys that the store has not deleted.
//
// If the log has writes that the node has not applied, BackupLocal needs the memory for a second copy of the store. If
// those writes cannot be read, BackupLocal logs a warning and leaves them out.
//
// Errors: ErrNoStore if the node has not received a write of any key, the reason why the store stopped, ctx's error,
// and the errors of w. After an error, the output is not a valid backup.
func (s *Store) BackupLocal(ctx context.Context, w io.Writer, opts ...BackupOption) (BackupInfo, error) {
	return s.writeLocalBackup(ctx, w, s.viewOfWholeLog(ctx), opts)
}

// viewOfWholeLog includes the entries that this node does not know to be committed. A lost leader may have acknowledged
// them, and after a crash they can be many.
func (s *Store) viewOfWholeLog(ctx context.Context) *mvcc.View {
	n, interrupted := s.node, s.life.interruptCheck(ctx)
	if v := n.fsm.View(); !n.dir.HasCommandsAfter(v.Applied) {
		return v
	}

	contents, err := n.dir.ReplayInUse(interrupted)
	if err == nil {
		return contents.State.View()
	}

	// Either a leader is at work and applies the entries, or the disk is damaged and memory has the last copy.
	if interrupted() == nil {
		n.log.Warn("the backup leaves out the log entries that are not applied", "error", err)
	}
	return n.fsm.View()
}

func (s *Store) writeLocalBackup(
	ctx context.Context, w io.Writer, v *mvcc.View, opts []BackupOption,
) (BackupInfo, error) {
	interrupted := s.life.interruptCheck(ctx)
	if err := interrupted(); err != nil {
		return BackupInfo{}, err
	}

	// An empty backup would look like a rescue, and its restore would replace the data with nothing.
	if v.Rev <= 1 {
		return BackupInfo{}, fmt.Errorf("%w: %s has no data to back up", ErrNoStore, s.node.cfg.Name)
	}

	origin := backupOrigin(&s.node.cfg, s.node.dir.Identity.Get().Cluster)
	origin.Local = true
	return writeBackup(w, origin, v, s.earliestTimeOfDay(), opts, interrupted)
}

// earliestTimeOfDay asks no other node. If this node's clock has jumped since the last reading, either may be right.
// Without a reading it returns 0, at which no key is due: the node's own clock may be ahead.
func (s *Store) earliestTimeOfDay() mvcc.Time {
	own := wallclock.Of(s.node.cfg.Now()).Earliest
	last, _, isValid := s.expirer.clock.estimate()
	if isValid {
		return last.Earliest
	}
	return min(own, last.Earliest)
}

// BackupDir is [Store.Backup] for the directory of a stopped node, and needs no other node. The backup has everything
// in the node's log. So the backup lacks acknowledged writes that the node had not received, and may have writes that
// were never committed. BackupDir takes the same Config as [Inspect], and changes no more than Inspect does.
//
// BackupDir trusts no clock, since a wrong one would cost live keys. So the backup has the keys whose TTL has run out
// but which the store has not deleted. They keep their expiry, so a restored store deletes them and never returns them.
//
// Errors: the errors of Inspect and of w. After an error, the output is not a valid backup.
func BackupDir(cfg Config, w io.Writer, opts ...BackupOption) (info BackupInfo, err error) {
	_, err = withStoppedNodeDir(cfg, "backing up", func(dir *datadir.Dir) (*datadir.Contents, error) {
		contents, err := dir.Replay()
		if err != nil {
			return nil, err
		}

		origin := backupOrigin(&cfg, contents.Cluster)
		origin.Node, origin.Local = contents.ID.Name(), true
		info, err = writeBackup(w, origin, contents.State.View(), 0, opts, func() error { return nil })
		return contents, err
	})

	return info, err
}

func backupOrigin(cfg *Config, cluster datadir.ClusterID) snapshots.BackupMeta {
	return snapshots.BackupMeta{Cluster: cfg.Cluster, ClusterID: cluster, Node: cfg.Name}
}

// writeBackup completes m, which comes from backupOrigin. The keys that are due at now count as expired, and
// none is due at 0.
func writeBackup(
	w io.Writer, m snapshots.BackupMeta, v *mvcc.View, now mvcc.Time, opts []BackupOption, interrupted func() error,
) (BackupInfo, error) {
	m.Revision, m.Keys, m.Time = v.Rev, uint64(v.Keys), time.Now().UnixNano()

	f := v.Freeze()
	defer f.Release()

	if !keepsHistory(opts) {
		f.KeepOnlyLiveKeys(now)
		m.Keys -= v.CountDueKeys(now)
	}

	err := snapshots.WriteBackup(w, m, func(w io.Writer) error { return f.Write(w, interrupted) })
	return newBackupInfo(m), err
}

// VerifyBackup reads and checks a whole backup. Errors: *wal.CorruptError if the backup is damaged or truncated,
// ErrVersion if a later version wrote it, and the errors of r.
func VerifyBackup(r io.Reader) (BackupInfo, error) {
	info, _, err := readBackup(r)
	return info, err
}

func readBackup(r io.Reader) (BackupInfo, *mvcc.State, error) {
	m, st, err := snapshots.LoadBackup(r)
	if errors.Is(err, wal.ErrVersion) {
		err = wrapErrors(ErrVersion, err)
	}
	if err != nil {
		return BackupInfo{}, nil, fmt.Errorf("raftstore: reading a backup: %w", err)
	}
	return newBackupInfo(m), st, nil
}

// Restore initializes Config.Dir, which must be empty or missing, as the first node of a new cluster with the contents
// of a backup. Then [Open] the node and let the others join with empty directories. The whole backup is verified before
// anything is written. The cluster gets a new ID, leases restart with their full TTL, keys with a [TTL] keep their time
// of expiry, and operations that were in flight are dropped. Restore uses the fields Name, Dir, Cluster, Listen,
// Advertise, FS and Logger.
//
// Restore returns the errors of [VerifyBackup], the errors of [Open] for the Config and the directory, and
// *clusterparts.FieldError if the directory is not empty. After an interrupted Restore, Open fails with ErrRecovering;
// remove the directory and start again.
//
// The store continues far above every revision that the old cluster can have reached, with all history compacted. The
// keys keep their revisions. So new lock tokens are above all old ones, and a watch that resumes at an old revision
// gets a [CompactedError]. The new revision is the time in microseconds since 1970, so it is also above the revisions
// of an earlier restore, of any backup. If the backup's revision is ahead of the clock, a multiple of 2^52 is added.
func Restore(cfg Config, r io.Reader) (BackupInfo, error) {
	return RestoreWith(cfg, r, RestoreOptions{})
}

// RestoreOptions are the options of [RestoreWith].
type RestoreOptions struct {
	// KeepRevisions continues at the backup's revision, with the history that the backup has. The store then issues
	// revisions and lock tokens a second time, and a watch that resumes misses changes without an error. Set
	// KeepRevisions only if nothing outside the store remembers a revision, for example to examine a backup.
	KeepRevisions bool
}

// revisionEra is more microseconds than the clock shows before the year 2112.
const revisionEra = 1 << 52

// advancePastLostRevisions relies on the clock to outrun the revisions: no store writes a million a second for long.
func advancePastLostRevisions(st *mvcc.State) {
	rev, clock := st.View().Rev, uint64(max(time.Now().UnixMicro(), 0))

	// A revision that is ahead of the clock moves on to the next era. A fixed step would give each restore of that
	// backup the same revisions.
	next := rev - rev%revisionEra + clock%revisionEra
	if next <= rev {
		next += revisionEra
	}
	st.AdvanceRevision(next)
}

// RestoreWith is [Restore] with options. The result describes the backup.
func RestoreWith(cfg Config, r io.Reader, o RestoreOptions) (BackupInfo, error) {
	if err := cfg.setDefaults(); err != nil {
		return BackupInfo{}, err
	}

	info, st, err := readBackup(r)
	if err != nil {
		return info, err
	}
	if !o.KeepRevisions {
		advancePastLostRevisions(st)
	}

	addr := cmp.Or(cfg.Advertise, cfg.Listen) // the node corrects it when it starts
	err = datadir.Restore(cfg.FS, cfg.Dir, cfg.Name, cfg.Cluster, cfg.Logger, st, addr)
	if errors.Is(err, datadir.ErrNotEmpty) {
		return info, argumentError("Config", "Dir", "is not empty; move "+cfg.Dir+" aside")
	}
	if err != nil {
		return info, fmt.Errorf("raftstore: restoring to %s: %w", cfg.Dir, classifyStorageError(err))
	}

	if info.Local {
		cfg.Logger.Warn("the restored backup is of one replica, and may lack acknowledged writes", "from", info.Node)
	}

	return info, nil
}
