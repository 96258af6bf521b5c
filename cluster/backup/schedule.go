package backup

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/host/mountpoint"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// AddonName is the name of [Addon], under which cluster.Stats.Addons has the addon's [Stats].
const AddonName = "backup"

// Schedule says when and where a server saves backups. The zero value works.
type Schedule struct {
	// Dir is the directory for the backups. Several servers may share one Dir. A missing Dir may mean that its disk is
	// not mounted, so Dir is created only with Mount, or if its parent is a mount point or has the node's directory.
	// Default: "backups" in the node's directory, which does not survive the loss of the node's disk.
	Dir string
	// Mount is the absolute path at which the disk of Dir is mounted: Dir itself, or a directory above it. On Linux, no
	// backup is saved while nothing is mounted there. "/" accepts any disk. Default: the mount points above Dir that
	// /etc/fstab and the units in /etc/systemd/system name, and the one that had this server's earlier backups.
	Mount string
	// Every is the time between two backups of a server, also across restarts: at least 1 min. Default 12 h.
	Every time.Duration
	// Keep is the number of backups that each server keeps: 1 to 10,000. A server deletes its oldest backups only after
	// it has saved a new one. Default 5.
	Keep int
	// Sender gets each backup once it is saved. Default: the backups stay in Dir alone.
	Sender Sender
}

// Validate returns a *clusterparts.FieldError for each invalid field, joined.
func (s Schedule) Validate() error {
	errs := validation.FieldErrors{Object: "backup.Schedule"}
	if s.Every != 0 && s.Every < time.Minute {
		errs.Addf("Every", "is %v; must be at least 1m", s.Every)
	}
	if s.Keep < 0 || s.Keep > 10_000 {
		errs.Addf("Keep", "is %d; must be 1 to 10000", s.Keep)
	}

	hasDir := s.Mount == "/" || filepath.IsAbs(s.Mount) && mountpoint.Contains(s.Mount, s.Dir)
	if s.Mount != "" && !hasDir {
		errs.Addf("Mount", "is %.80q; must be the absolute path of the backups' directory, or of one above it", s.Mount)
	}

	return errs.Err()
}

// Stats describes the backups of one server.
type Stats struct {
	Last     *time.Time // when the newest backup was made; nil if there is none
	LastFile string     `prom:"-"`
	Failure  string     `prom:"-"` // why the last attempt has failed; "" if it has succeeded
	Saved    uint64     // since the node was opened
	Failures uint64     // of saving and of sending

	LastSent     *time.Time // when the last backup that Schedule.Sender has taken was made; nil if there is none
	SendFailures uint64
}

// Addon returns an addon with which a server saves a backup when it first is ready, and then on the schedule. The files
// are named NODE-TIME.backup, and only their owner can read them. An attempt that fails is logged, and repeated after a
// minute. On a worker the addon does nothing. An invalid Schedule makes cluster.Open fail.
//
// A disk that hangs counts as a failure after 2 min. Closing the node waits 5 s for such a disk, and then leaves one
// goroutine behind until the disk answers.
func Addon(schedule Schedule) cluster.Addon {
	open := func(node *cluster.Node) (cluster.Attachment, error) {
		if err := schedule.Validate(); err != nil || node.Store == nil {
			return cluster.Attachment{}, err
		}

		dir, err := filepath.Abs(cmp.Or(schedule.Dir, filepath.Join(node.Config().Dir, "backups")))
		if err != nil {
			return cluster.Attachment{}, fmt.Errorf("backup: resolving Schedule.Dir %s: %w", schedule.Dir, err)
		}

		s := &saver{
			Schedule: schedule,
			node:     node,
			disk:     mountpoint.Backups{NodeDir: node.Config().Dir, Declared: schedule.Mount},
		}
		s.Dir = dir
		s.Every = cmp.Or(s.Every, 12*time.Hour)
		s.Keep = cmp.Or(s.Keep, 5)

		return cluster.Attachment{Run: s.run, Stats: s.snapshot}, nil
	}

	return cluster.Addon{Name: AddonName, Open: open}
}

// retryInterval also bounds each sleep, so that the schedule follows a clock that jumps.
const retryInterval = time.Minute

// saver saves the backups of one server.
type saver struct {
	Schedule
	node *cluster.Node
	disk mountpoint.Backups

	savedAt time.Time   // of this saver's last backup, with the monotonic clock
	order   []time.Time // the times of this server's backups, in the order of their saving
	sent    string      // the file that Sender has last taken

	mu    sync.Mutex
	stats Stats
}

func (s *saver) snapshot() any {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.stats
}

func (s *saver) changeStats(change func(*Stats)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change(&s.stats)
}

func (s *saver) run(ctx context.Context) error {
	if err := s.node.WaitReady(ctx); err != nil {
		return err
	}

	s.recallOrder()
	s.recallSent()

	for {
		err := awaitDisk(ctx, s.saveIfDue, s.noteResult)
		if err == nil {
			err = s.sendNewest(ctx)
		}

		if ctx.Err() != nil {
			return nil
		}
		s.noteResult(err)

		if !retry.Sleep(ctx, retryInterval) {
			return nil
		}
	}
}

func (s *saver) noteResult(err error) {
	if err == nil {
		s.changeStats(func(stats *Stats) { stats.Failure = "" })
		return
	}

	s.node.Config().Logger.Warn("a backup has failed", "dir", s.Dir, "error", err)
	s.changeStats(func(stats *Stats) {
		stats.Failure = err.Error()
		stats.Failures++
	})
}

func (s *saver) saveIfDue(ctx context.Context) error {
	if err := s.disk.Check(s.Dir); err != nil {
		return err
	}

	if err := s.disk.Remember(s.Dir); err != nil { // a node whose own disk is full needs its backups all the more
		s.node.Config().Logger.Warn("the disk of the backups is not noted", "error", err)
	}

	saved, err := s.listSaved()
	if err != nil {
		return err
	}

	last := s.findLast(saved)
	if !last.IsZero() {
		s.noteLast(last)
	}

	if !s.isDue(last) {
		return nil
	}

	return s.saveAndPrune(ctx, saved)
}

// isDue lets no step back of the clock put a backup off.
func (s *saver) isDue(last time.Time) bool {
	age := time.Since(last)
	return age < 0 || age >= s.Every || !s.savedAt.IsZero() && time.Since(s.savedAt) >= s.Every
}

func (s *saver) saveAndPrune(ctx context.Context, saved []time.Time) error {
	began := time.Now()
	now := began.UTC().Truncate(time.Second)
	if err := s.save(ctx, now); err != nil {
		return err
	}

	s.savedAt = began
	s.noteLast(now)
	s.changeStats(func(stats *Stats) { stats.Saved++ })

	saved = append(slices.DeleteFunc(saved, now.Equal), now)
	s.noteOrder(saved)

	surplus := max(len(saved)-s.Keep, 0)
	for _, at := range saved[:surplus] {
		// A backup that another program is copying goes after the next one.
		if err := os.Remove(s.pathOf(at)); err != nil && !platform.IsFileInUse(err) {
			return fmt.Errorf("deleting an old backup: %w", err)
		}
	}

	return nil
}

func (s *saver) noteLast(at time.Time) {
	s.changeStats(func(stats *Stats) {
		stats.Last = &at
		stats.LastFile = s.pathOf(at)
	})
}

// save gives a file its name only once the file is whole.
func (s *saver) save(ctx context.Context, now time.Time) error {
	// Backup would wait for a majority for ever, and nobody would hear of that.
	waiting, cancel := context.WithTimeout(ctx, s.node.Config().Failover)
	defer cancel()

	if err := s.node.Store.WaitReady(retry.HideDeadline(waiting)); err != nil {
		return fmt.Errorf("waiting for a majority: %w", err)
	}

	if err := s.disk.MakeDir(s.Dir); err != nil {
		return fmt.Errorf("preparing the directory of the backups: %w", err)
	}

	partial := s.node.Name() + ".partial"
	file, err := platform.OpenPrivate(filepath.Join(s.Dir, partial), os.O_WRONLY|os.O_CREATE|os.O_TRUNC)
	if err != nil {
		return fmt.Errorf("creating a backup: %w", err)
	}

	if _, err := s.node.Store.Backup(ctx, file); err != nil {
		atomicfile.Discard(file)
		return fmt.Errorf("writing a backup: %w", err)
	}

	if err := atomicfile.Commit(file, s.pathOf(now)); err != nil {
		return fmt.Errorf("saving a backup: %w", err)
	}

	return nil
}
