package filecopy

import (
	"context"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/internal/retry"
)

const pollInterval = 100 * time.Millisecond

// Watch compares listings, which works on any system and in a testing/synctest bubble. It reports a move as a removal.
func (t dirTree) Watch(ctx context.Context, dir string, depth int, each func(session.FileEvent) error) error {
	before, err := t.survey(ctx, dir, depth)
	if err != nil {
		return err
	}
	if err := each(session.FileEvent{Op: session.WatchStarted}); err != nil {
		return err
	}

	for retry.Sleep(ctx, pollInterval) {
		now, err := t.survey(ctx, dir, depth)
		if err != nil {
			return err
		}

		for _, event := range compareSurveys(before, now) {
			if err := each(event); err != nil {
				return err
			}
		}
		before = now
	}

	return ctx.Err()
}

func (t dirTree) survey(ctx context.Context, dir string, depth int) (map[string]fs.FileInfo, error) {
	files := map[string]fs.FileInfo{}
	l := &lister{tree: t, opts: session.FileOptions{Depth: depth}}
	err := l.listBelow(ctx, dir, "", func(listed session.FileInfo) error {
		if info, err := t.Lstat(join(dir, listed.Name)); err == nil && !IsTemporary(path.Base(listed.Name)) {
			files[listed.Name] = info
		}
		return nil
	})

	return files, err
}

func compareSurveys(before, now map[string]fs.FileInfo) (events []session.FileEvent) {
	for _, name := range slices.Backward(slices.Sorted(maps.Keys(before))) {
		if now[name] == nil {
			events = append(events, session.FileEvent{Op: session.FileRemoved, Name: name})
		}
	}

	for _, name := range slices.Sorted(maps.Keys(now)) {
		was, is := before[name], now[name]
		isNew := was == nil || !os.SameFile(was, is)
		if isNew && (was == nil || !was.Mode().IsRegular() || !is.Mode().IsRegular()) {
			events = append(events, session.FileEvent{Op: session.FileCreated, Name: name})
		}
		if is.Mode().IsRegular() && (isNew || was.Size() != is.Size() || !was.ModTime().Equal(is.ModTime())) {
			events = append(events, session.FileEvent{Op: session.FileWritten, Name: name})
		}
	}

	return events
}
