package registry

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container/internal/blobshare"
	"github.com/clusterparts/clusterparts/cluster/container/internal/storedir"
	"github.com/clusterparts/clusterparts/internal/chans"
)

// Host is the registry's name in the images of pods.
const Host = "registry.cluster.local"

const addonName = "registry"

// Registry is one node's part of the cluster's registry. All methods are safe for concurrent use.
type Registry struct {
	cfg     Config
	dir     directory
	lock    *os.File
	uploads uploads
	servers serverCache

	// These are set before isAttached, and do not change afterwards.
	node *cluster.Node
	tables
	peers      *peers
	isAttached atomic.Bool

	isRecovered atomic.Bool // see sweeper.recoverImages

	// blobLocks, by digest, are held across a file's change and that of its row.
	blobLocks chans.Locks

	collecting  chans.Locks               // has one key: see collectForRoom
	lastRefusal atomic.Pointer[time.Time] // of a write, for lack of room

	life      context.Context
	stop      context.CancelCauseFunc
	closeOnce sync.Once
	done      chan struct{}
	startMu   sync.Mutex // orders attach and calls.Add before Close
	calls     sync.WaitGroup

	blobCount, blobBytes, lacking     atomic.Int64
	pushes, denied, copied, collected atomic.Uint64

	userPrefixes sync.Map // see AddUsers
}

// Stats holds the state of a Registry as of its last sweep, and its counters since Open.
type Stats struct {
	Blobs     int64  // that this node keeps, with manifests
	Bytes     int64  // of those
	Lacking   int64  // blobs of the cluster that have too few copies
	Pushes    uint64 // manifests that this node has accepted
	Denied    uint64 // requests with wrong credentials, or without the right to what they ask
	Copied    uint64 // blobs that this node has copied from others
	Collected uint64 // blobs that this node has deleted
}

// Open opens the registry's directory, or makes it. The registry works once a node has its [Registry.Addon], and closes
// with that node.
//
// Errors: *clusterparts.FieldError, image.ErrLocked, image.ErrVersion; errors.ErrUnsupported on other systems than
// Linux.
func Open(config Config) (*Registry, error) {
	cfg, err := config.check()
	if err != nil {
		return nil, err
	}

	r := &Registry{cfg: cfg, dir: directory(cfg.Dir), done: make(chan struct{})}
	r.lock, err = r.dir.claim()
	if err != nil {
		return nil, fmt.Errorf("registry: opening %s: %w", cfg.Dir, err)
	}

	r.life, r.stop = context.WithCancelCause(context.Background())
	return r, nil
}

// Addon returns the addon for cluster.Config.Addons of one node, which needs a store or is a worker. Every server must
// have the addon, and so must each worker whose pods name [Host]. A worker keeps and serves nothing: its Config.Images
// pulls such images through its server.
func (r *Registry) Addon() cluster.Addon { return cluster.Addon{Name: addonName, Open: r.attach} }

func (r *Registry) attach(node *cluster.Node) (cluster.Attachment, error) {
	r.startMu.Lock()
	defer r.startMu.Unlock()

	switch {
	case r.Err() != nil:
		return cluster.Attachment{}, r.Err()
	case r.isAttached.Load():
		return cluster.Attachment{}, errors.New("another node has this registry; open one for each")
	case node.KV == nil:
		return cluster.Attachment{}, cluster.ErrNoStore
	case node.Store == nil:
		r.node, r.peers = node, newPeers(node, nil)
		r.isAttached.Store(true)
		if r.cfg.Images != nil {
			server := serverTransport{r.peers}
			r.cfg.Images.Internals().SetPeers(&blobshare.Peers{
				Registry:     Host,
				Transport:    server,
				FindImported: server.findImported,
			})
		}
		return cluster.Attachment{Stats: func() any { return r.Stats() }, Close: r.Close}, nil
	}

	r.node, r.tables, r.peers = node, newTables(node.Store), newPeers(node, r.peerHandler())
	r.calls.Go(r.peers.serve)
	r.isAttached.Store(true)
	node.Internals().SetSnapshotReceiver(r.receiveSnapshot)
	if r.cfg.Images != nil {
		r.cfg.Images.Internals().SetPeers(&blobshare.Peers{
			Registry:     Host,
			Transport:    r.peers.to(node.Name()),
			FindImported: r.findImported,
			Find:         r.findSources,
			Open:         r.openLayer,
		})
	}

	return cluster.Attachment{
		Run:            r.run,
		Serve:          r.peers.accept,
		ServeWorker:    r.peers.acceptWorker,
		Stats:          func() any { return r.Stats() },
		HandOver:       r.handOver,
		FindOnlyCopies: r.findOnlyCopies,
		Close:          r.Close,
	}, nil
}

// Close ends the requests that run, and waits for them. The node calls Close; call Close yourself if cluster.Open has
// failed.
func (r *Registry) Close() error {
	r.closeOnce.Do(func() {
		r.startMu.Lock()
		r.stop(clusterparts.ErrClosed)
		r.startMu.Unlock()

		if r.isAttached.Load() {
			if r.cfg.Images != nil {
				r.cfg.Images.Internals().SetPeers(nil)
			}
			r.peers.close()
		}

		r.calls.Wait()
		r.servers.close()
		storedir.Unlock(r.lock)
		close(r.done)
	})

	return nil
}

// Done is closed when the registry is.
func (r *Registry) Done() <-chan struct{} { return r.done }

// Err returns nil, or clusterparts.ErrClosed once Close has been called.
func (r *Registry) Err() error { return context.Cause(r.life) }

// Stats returns a copy of the registry's counters.
func (r *Registry) Stats() Stats {
	return Stats{
		Blobs: r.blobCount.Load(), Bytes: r.blobBytes.Load(), Lacking: r.lacking.Load(),
		Pushes: r.pushes.Load(), Denied: r.denied.Load(), Copied: r.copied.Load(), Collected: r.collected.Load(),
	}
}

// call runs body with a context that also ends with the registry.
func (r *Registry) call(ctx context.Context, body func(context.Context) error) error {
	r.startMu.Lock()
	err := r.Err()
	if err == nil && !r.isAttached.Load() {
		err = ErrNoNode
	} else if err == nil && r.node.Store == nil {
		err = errOnWorker
	}

	if err == nil {
		r.calls.Add(1)
		defer r.calls.Done()
	}
	r.startMu.Unlock()

	if err != nil {
		return err
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(r.life, cancel)()

	if err = body(ctx); err != nil && r.Err() != nil {
		return r.Err()
	}

	return err
}
