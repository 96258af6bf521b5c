package registry

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

const (
	sweepInterval = time.Minute
	nodesInterval = 2 * time.Second // between two looks for a change of the nodes, which brings the next sweep forward
)

// sweeper repairs and collects. It measures ages on its own clock, from when it first saw a thing unused.
type sweeper struct {
	*Registry
	unused map[rowVersion]time.Time    // rows of blobs that no manifest names
	stray  map[digest.Digest]time.Time // files without a row

	unusedImages  map[rowVersion]time.Time // rows of manifests without a name or a user
	reservedSince map[rowVersion]time.Time

	note        storeNote
	isNoteStale bool     // on the disk
	returning   []string // the keys of the pods that have a restored save
}

type rowVersion struct {
	key      string
	revision raftstore.Revision
}

// run is the addon's Run, which the node calls again after an error.
func (r *Registry) run(ctx context.Context) error {
	s := &sweeper{Registry: r}
	if err := r.call(ctx, s.recoverImages); err != nil {
		return fmt.Errorf("registry: comparing this node's files with the store: %w", err)
	}
	r.isRecovered.Store(true)

	var recording sync.WaitGroup
	defer recording.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	recording.Go(func() {
		follow := func(ctx context.Context) error { return r.call(ctx, r.followRepositories) }
		retry.Forever(ctx, sweepInterval, follow, func(err error) {
			if r.Err() == nil && !errors.Is(err, clusterparts.ErrClosed) {
				r.cfg.Logger.Warn("new images may lose their names in a restore", "error", err)
			}
		})
	})

	s.sweepRegularly(ctx)
	return nil
}

func (s *sweeper) sweepRegularly(ctx context.Context) {
	r := s.Registry
	interval := min(sweepInterval, r.cfg.CollectAfter/2)
	var swept nodeSet
	var arrivals uint64 // before the last sweep
	for last := (time.Time{}); retry.Sleep(ctx, min(nodesInterval, interval)); {
		r.uploads.removeStale(r.cfg.CollectAfter)
		var nodes nodeSet
		err := r.call(ctx, func(ctx context.Context) (err error) { nodes, err = r.readNodes(ctx); return err })

		// A disk that is short for other reasons does not bring each sweep forward.
		isFilling := r.countArrivals() != arrivals && r.measureShortage(0) > 0
		if err == nil && (time.Since(last) >= interval || !maps.Equal(nodes, swept) || isFilling) {
			arrivals = r.countArrivals()
			last, swept, err = time.Now(), nodes, r.call(ctx, s.sweep)
		} else if err == nil && len(s.returning) > 0 {
			err = r.call(ctx, s.retryReturns)
		}
		if err != nil && ctx.Err() == nil && r.Err() == nil {
			r.cfg.Logger.Warn("a sweep of the registry has failed", "error", err)
		}
	}
}

func (s *sweeper) sweep(ctx context.Context) error {
	// Another server may have entered images since.
	err := errors.Join(s.offerUnknownFiles(ctx), s.returnSaves(ctx))
	return errors.Join(err, s.repairAndCollect(ctx))
}

func (s *sweeper) repairAndCollect(ctx context.Context) error {
	// The blobs are read before the manifests. A manifest that comes later has written its blobs' rows, so deleting
	// those fails.
	rows := map[digest.Digest]table.Row[blobRow]{}
	for row, err := range s.blobs.All(ctx) {
		if err != nil {
			return err
		}
		if id := digest.Digest(row.Key); id.Validate() == nil {
			rows[id] = row
		}
	}

	all, err := s.readContents(ctx, "")
	if err != nil {
		return err
	}
	isNamed, isComplete := findNamedBlobs(all)

	nodes, err := s.readNodes(ctx)
	if err != nil {
		return err
	}

	// Every deletion has a condition, so it does no harm if two nodes take themselves for the first.
	collects := slices.Index(nodes.up(nodes.names()), s.node.Name()) == 0
	if collects && isComplete {
		err = errors.Join(s.expireReservations(ctx), s.collectRows(ctx, rows, isNamed))
	}

	err = errors.Join(err, s.sweepFiles(ctx, nodes, rows), s.repair(ctx, nodes, rows, isNamed),
		s.sweepSources(ctx, nodes, collects))

	// Images come last, since their removal makes the rows above stale.
	err = errors.Join(err, s.collectForRoom(ctx, 0))

	if !collects {
		s.unusedImages = nil // they may be used meanwhile
		return err
	}

	return errors.Join(err, s.rebuildDamagedRows(ctx, all), s.collectImages(ctx), s.collectSaves(ctx, all))
}

func (s *sweeper) collectRows(
	ctx context.Context, rows map[digest.Digest]table.Row[blobRow], isNamed map[digest.Digest]bool,
) error {
	before := s.unused
	s.unused = map[rowVersion]time.Time{}
	for id, row := range rows {
		if isNamed[id] {
			continue
		}
		if version := (rowVersion{row.Key, row.Revision}); isOverdue(before, s.unused, version, s.cfg.CollectAfter) {
			if err := s.deleteBlobRow(ctx, id, row.Revision); err != nil {
				return err
			}
		}
	}

	return nil
}

// isOverdue carries over when a key was first seen, and reports whether that is an age ago.
func isOverdue[K comparable](before, now map[K]time.Time, key K, age time.Duration) bool {
	since, wasSeen := before[key]
	if !wasSeen {
		since = time.Now()
	}
	now[key] = since
	return time.Since(since) >= age
}

// sweepFiles makes this node's files and the rows agree.
func (s *sweeper) sweepFiles(ctx context.Context, nodes nodeSet, rows map[digest.Digest]table.Row[blobRow]) error {
	files, err := s.dir.listBlobs()
	if err != nil {
		return fmt.Errorf("listing this node's blobs: %w", err)
	}

	before := s.stray
	s.stray = map[digest.Digest]time.Time{}
	for _, id := range files {
		switch {
		case slices.Contains(rows[id].Value.Holders, s.node.Name()):
		case !isOverdue(before, s.stray, id, s.cfg.CollectAfter):
		case slices.Contains(s.note.Unknown, id):
			err = errors.Join(err, s.setAside(ctx, id))
		default:
			err = errors.Join(err, s.dropCopy(ctx, nodes, id))
		}
	}

	var count, bytes int64
	for id, row := range rows {
		switch {
		case !slices.Contains(row.Value.Holders, s.node.Name()):
		case s.needsCopy(nodes, id, row.Value):
			count, bytes = count+1, bytes+row.Value.Size
		default:
			err = errors.Join(err, s.dropCopy(ctx, nodes, id))
		}
	}

	s.blobCount.Store(count)
	s.blobBytes.Store(bytes)
	return err
}

// needsCopy reports whether this node has a blob, and fewer than three holders before it are up.
func (s *sweeper) needsCopy(nodes nodeSet, id digest.Digest, b blobRow) bool {
	i := slices.Index(b.Holders, s.node.Name())
	return i >= 0 && s.dir.hasBlob(id, b.Size) && len(nodes.up(b.Holders[:i])) < wantedCopies
}

// dropCopy takes this node out of a blob's row and then deletes the file, unless the row has changed so that the copy
// is needed.
func (s *sweeper) dropCopy(ctx context.Context, nodes nodeSet, id digest.Digest) error {
	return s.blobLocks.With(ctx, id.String(), func() error { return s.dropLockedCopy(ctx, nodes, id) })
}

func (s *sweeper) dropLockedCopy(ctx context.Context, nodes nodeSet, id digest.Digest) error {
	var isNeeded bool
	_, err := s.blobs.Update(ctx, id.String(), func(b *blobRow) error {
		isNeeded = s.needsCopy(nodes, id, *b)
		if !isNeeded {
			b.Holders = without(b.Holders, s.node.Name())
		}
		return nil
	})

	if err != nil && !errors.Is(err, raftstore.ErrNotFound) || isNeeded {
		return err
	}

	if err = os.Remove(s.dir.blobPath(id)); err == nil {
		s.collected.Add(1)
	} else if !errors.Is(err, os.ErrNotExist) {
		return err
	}

	return nil
}

// repair copies the blobs that have too few holders, and of which this node is the first holder that is up. A node that
// has lost its file does not wait for that holder's next sweep, since another disk may be replaced by then.
func (s *sweeper) repair(
	ctx context.Context, nodes nodeSet, rows map[digest.Digest]table.Row[blobRow], isNamed map[digest.Digest]bool,
) (err error) {
	wanted := min(wantedCopies, len(nodes.keeping(nodes.names())))
	var lacking int64
	var toCopy []digest.Digest
	for id, row := range rows {
		holders := row.Value.Holders
		hasLostFile := slices.Contains(holders, s.node.Name()) && !s.dir.hasBlob(id, row.Value.Size)
		if hasLostFile {
			holders = without(holders, s.node.Name())
		}
		if !isNamed[id] || len(nodes.keeping(holders)) >= wanted {
			continue
		}

		lacking++
		if hasLostFile || slices.Index(nodes.up(holders), s.node.Name()) == 0 {
			toCopy = append(toCopy, id)
		}
	}

	s.lacking.Store(lacking)
	for _, id := range toCopy {
		if ctx.Err() == nil {
			// Only a push mends a blob without a copy, and a blob without a row has just been removed.
			failure := s.replicate(ctx, id)
			if err == nil && !errors.Is(failure, errNoCopy) && !errors.Is(failure, raftstore.ErrNotFound) {
				err = failure
			}
		}
	}

	return err
}
