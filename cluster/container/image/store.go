package image

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/container/internal/blobshare"
	"github.com/clusterparts/clusterparts/cluster/container/internal/storedir"
	"github.com/clusterparts/clusterparts/internal/chans"
)

// Store has the images of one machine. All methods are safe for concurrent use.
type Store struct {
	cfg         settings
	dir         directory
	lock        *os.File
	transports  *hostTransports
	catalog     *catalog
	locks       chans.Locks // by path; calls share a download or a layer so, and if one gives up the next goes on
	turns       turns
	failures    failures
	throttle    throttle
	peers       atomic.Pointer[blobshare.Peers]
	unusedSince map[string]time.Time // by path, as the collector has seen it; under its lock

	life      context.Context
	stop      context.CancelCauseFunc
	closeOnce sync.Once
	done      chan struct{}
	startMu   sync.Mutex // orders calls.Add before calls.Wait
	calls     sync.WaitGroup

	pulls, failedPulls, downloaded, collected atomic.Uint64
}

// Stats holds the state of a Store, and its counters since Open.
type Stats struct {
	Images      int    // names
	Leases      int    // leases that have not been released
	Bytes       int64  // of the images with a name or a lease, packed and unpacked; what they share counts once
	Pulls       uint64 // calls of Pull that asked a registry
	FailedPulls uint64 // those of them that failed
	Downloaded  uint64 // bytes of layers
	Collected   uint64 // names that were removed to make room
}

// Open opens the store in a directory, or makes a new store. An image whose record or manifest is damaged is dropped,
// with a message in the log.
//
// Errors: *clusterparts.FieldError, ErrLocked, ErrVersion, ErrDiskFull; os.ErrPermission if the process is not root, at
// least of a user namespace; errors.ErrUnsupported on other systems than Linux.
func Open(config Config) (*Store, error) {
	cfg, err := config.check()
	if err != nil {
		return nil, err
	}

	s := &Store{cfg: cfg, dir: directory(cfg.Dir), done: make(chan struct{})}
	s.cfg.owners, err = readIDMaps()
	if err == nil {
		s.lock, err = s.dir.claim()
	}

	if err == nil {
		s.catalog, err = loadCatalog(s.dir, &s.cfg)
		if err != nil {
			storedir.Unlock(s.lock)
		}
	}

	if err != nil {
		return nil, callError("opening "+cfg.Dir, err)
	}

	s.transports = newHostTransports(&cfg.Config)
	s.life, s.stop = context.WithCancelCause(context.Background())
	s.calls.Go(s.collectRegularly)
	return s, nil
}

// Close ends the calls that run, and waits for them. Images and leases stay on disk.
func (s *Store) Close() error {
	s.closeOnce.Do(func() {
		s.startMu.Lock()
		s.stop(clusterparts.ErrClosed)
		s.startMu.Unlock()
		s.calls.Wait()
		s.transports.closeIdleConnections()
		storedir.Unlock(s.lock)
		close(s.done)
	})

	return nil
}

// Done is closed when the store is.
func (s *Store) Done() <-chan struct{} { return s.done }

// Err returns nil, or clusterparts.ErrClosed once Close has been called.
func (s *Store) Err() error { return context.Cause(s.life) }

// Stats returns a copy of the store's counters.
func (s *Store) Stats() Stats {
	stats := s.catalog.stats()
	stats.Pulls = s.pulls.Load()
	stats.FailedPulls = s.failedPulls.Load()
	stats.Downloaded = s.downloaded.Load()
	stats.Collected = s.collected.Load()
	return stats
}

// call runs the body of a method, with a context that also ends with the store.
func (s *Store) call(ctx context.Context, doing string, body func(context.Context) error) error {
	s.startMu.Lock()
	err := s.Err()
	if err == nil {
		s.calls.Add(1)
		defer s.calls.Done()
	}
	s.startMu.Unlock()

	if err != nil {
		return callError(doing, err)
	}

	inner, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.life, cancel)()

	switch err = body(inner); {
	case err == nil:
		return nil
	case ctx.Err() != nil && errors.Is(err, ctx.Err()):
	case ctx.Err() != nil:
		err = ctx.Err()
	case inner.Err() != nil:
		err = s.Err()
	}

	return callError(doing, err)
}

func callError(doing string, err error) error {
	if storedir.IsDiskFull(err) && !errors.Is(err, ErrDiskFull) {
		// Which file it was is of no use.
		err = fmt.Errorf("%w: the store's file system is out of blocks or inodes", ErrDiskFull)
	}
	return fmt.Errorf("image: %s: %w", doing, err)
}

// List returns the images by name, in the order of their names.
func (s *Store) List() []Image { return s.catalog.list() }

// Remove forgets a name, and deletes the files that no other name and no lease needs. Errors: ErrNotFound,
// *clusterparts.FieldError.
func (s *Store) Remove(ctx context.Context, name string) error {
	parsed, err := parseName(name)
	if err != nil {
		return err
	}
	return s.call(ctx, "removing "+parsed.String(), func(ctx context.Context) error {
		paths, err := s.catalog.removeName(parsed)
		return errors.Join(err, s.deleteUnused(ctx, paths))
	})
}

// Release ends a lease on all its images. An unknown lease is no error. The images' files stay until they are
// collected. Errors: *clusterparts.FieldError.
func (s *Store) Release(lease string) error {
	if err := checkLease("image", "lease", lease); err != nil {
		return err
	}
	return s.call(context.Background(), "releasing "+lease, func(context.Context) error {
		return s.catalog.release(lease)
	})
}

// Leases returns the leases in order, so that a program that has been started again can release the leases of
// containers that are gone.
func (s *Store) Leases() []string { return s.catalog.leaseNames() }
