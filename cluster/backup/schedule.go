package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// AddonName is the name of [Addon], under which cluster.Stats.Addons has the addon's [Stats].
const AddonName = "backup"

// Schedule says when and where a server saves backups. The zero value works.
type Schedule struct {
	// Dir is the directory for the backups, which is created if it is missing. Several servers may share one Dir.
	// Default: "backups" in the node's directory, which does not survive the loss of the node's disk.
	Dir string
	// Every is the time between two backups of a server, also across restarts: at least 1 min. Default 12 h.
	Every time.Duration
	// Keep is the number of backups that each server keeps: 1 to 10,000. A server deletes its oldest backups only after
	// it has saved a new one. Default 5.
	Keep int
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
	return errs.Err()
}

// Stats describes the backups of one server.
type Stats struct {
	Last     *time.Time // when the newest backup was made; nil if there is none
	LastFile string     `prom:"-"`
	Failure  string     `prom:"-"` // why the last attempt has failed; "" if it has succeeded
	Saved    uint64     // since the node was opened
	Failures uint64
}

// Addon returns an addon with which a server saves a backup when it first is ready, and then on the schedule. The files
// are named NODE-TIME.backup, and only their owner can read them. An attempt that fails is logged, and repeated after a
// minute. On a worker the addon does nothing. An invalid Schedule makes cluster.Open fail.
func Addon(schedule Schedule) cluster.Addon {
	open := func(node *cluster.Node) (cluster.Attachment, error) {
		if err := schedule.Validate(); err != nil || node.Store == nil {
			return cluster.Attachment{}, err
		}

		dir, err := filepath.Abs(cmp.Or(schedule.Dir, filepath.Join(node.Config().Dir, "backups")))
		if err != nil {
			return cluster.Attachment{}, fmt.Errorf("backup: resolving Schedule.Dir %s: %w", schedule.Dir, err)
		}

		s := &saver{node: node, Schedule: Schedule{
			Dir:   dir,
			Every: cmp.Or(schedule.Every, 12*time.Hour),
			Keep:  cmp.Or(schedule.Keep, 5),
		}}
		return cluster.Attachment{Run: s.run, Stats: s.snapshot}, nil
	}

	return cluster.Addon{Name: AddonName, Open: open}
}

const (
	timeLayout = "20060102T150405Z"
	extension  = ".backup"

	// retryInterval also bounds each sleep, so that the schedule follows a clock that jumps.
	retryInterval = time.Minute
)

// saver saves the backups of one server.
type saver struct {
	Schedule
	node *cluster.Node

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

	for {
		err := s.saveIfDue(ctx)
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

	s.node.Config().Logger.Warn("no backup was saved", "dir", s.Dir, "error", err)
	s.changeStats(func(stats *Stats) {
		stats.Failure = err.Error()
		stats.Failures++
	})
}

func (s *saver) saveIfDue(ctx context.Context) error {
	now := time.Now().UTC().Truncate(time.Second)
	saved, err := s.listSaved()
	if err != nil {
		return err
	}

	// A backup from the future shows a clock that was wrong. It must neither delay the next one nor displace it.
	saved = slices.DeleteFunc(saved, func(at time.Time) bool { return at.After(now) })
	if len(saved) > 0 {
		last := saved[len(saved)-1]
		s.noteLast(last)
		if now.Sub(last) < s.Every {
			return nil
		}
	}

	if err := s.save(ctx, now); err != nil {
		return err
	}
	s.noteLast(now)
	s.changeStats(func(stats *Stats) { stats.Saved++ })

	surplus := max(len(saved)+1-s.Keep, 0)
	for _, at := range saved[:surplus] {
		if err := os.Remove(filepath.Join(s.Dir, s.fileName(at))); err != nil {
			return fmt.Errorf("deleting an old backup: %w", err)
		}
	}

	return nil
}

func (s *saver) noteLast(at time.Time) {
	s.changeStats(func(stats *Stats) {
		stats.Last = &at
		stats.LastFile = filepath.Join(s.Dir, s.fileName(at))
	})
}

func (s *saver) fileName(at time.Time) string {
	return s.node.Name() + "-" + at.Format(timeLayout) + extension
}

// listSaved returns the times of this server's backups, the oldest first.
func (s *saver) listSaved() (times []time.Time, err error) {
	entries, err := os.ReadDir(s.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("listing the backups: %w", err)
	}

	for _, entry := range entries {
		stamp := strings.TrimSuffix(strings.TrimPrefix(entry.Name(), s.node.Name()+"-"), extension)
		if at, err := time.Parse(timeLayout, stamp); err == nil && s.fileName(at) == entry.Name() {
			times = append(times, at)
		}
	}

	return times, nil
}

// save gives a file its name only once the file is whole.
func (s *saver) save(ctx context.Context, now time.Time) error {
	// Backup would wait for a majority for ever, and nobody would hear of that.
	waiting, cancel := context.WithTimeout(ctx, s.node.Config().Failover)
	defer cancel()

	if err := s.node.Store.WaitReady(waiting); err != nil {
		return fmt.Errorf("waiting for a majority: %w", err)
	}

	if err := os.MkdirAll(s.Dir, 0o700); err != nil {
		return fmt.Errorf("making the directory of the backups: %w", err)
	}

	partial := s.node.Name() + ".partial"
	file, err := os.OpenFile(filepath.Join(s.Dir, partial), os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return fmt.Errorf("creating a backup: %w", err)
	}

	if _, err := s.node.Store.Backup(ctx, file); err != nil {
		atomicfile.Discard(file)
		return fmt.Errorf("writing a backup: %w", err)
	}

	if err := atomicfile.Commit(file, filepath.Join(s.Dir, s.fileName(now))); err != nil {
		return fmt.Errorf("saving a backup: %w", err)
	}

	return nil
}
