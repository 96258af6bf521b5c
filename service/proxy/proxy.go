package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/internal/watch"
)

// ErrInUse is returned by Open if another Proxy, in any process, owns the same table in the same network namespace.
var ErrInUse = nft.ErrInUse

// ErrFollowing is returned by Follow, Set, Delete and Apply while the Proxy follows a watch.
var ErrFollowing = errors.New("proxy: already following a watch")

var errClosed = fmt.Errorf("proxy: %w", clusterparts.ErrClosed)

// Proxy forwards the traffic to services' addresses to their endpoints, on one node. All methods are safe for
// concurrent use.
type Proxy struct {
	cfg   Config // with the Mode in use, and Table and Logger set
	log   *slog.Logger
	plane dataPlane

	ctx     context.Context // cancelled by Close
	cancel  context.CancelCauseFunc
	done    chan struct{}
	reached watch.Revision

	changeLock chan struct{}          // holds a token while unlocked; see lockChanges
	table      serviceTable           // guarded by changeLock
	rejections *validation.Rejections // guarded by changeLock
	withheld   map[string][]frontend  // frontends at local VIPs, by service; written under both changeLock and mu
	// table has part of a snapshot, which must not be applied yet; guarded by changeLock.
	deferring bool
	// zoned has the services whose endpoints depend on cfg.Zone; both are guarded by changeLock.
	zoned map[string]clusterparts.Service

	vipWatch  sync.WaitGroup
	following atomic.Bool
	health    healthChecks

	mu       sync.Mutex
	stats    Stats
	unserved map[string]string // the unserved fields of each service that has any
	closing  bool

	closeErr error // valid once done is closed
}

// Open starts a Proxy. In NFTables mode, the Proxy adopts a table that an earlier Proxy left, and removes nothing from
// the table until the Proxy has a complete snapshot: the first Apply, or the first Synced that Follow sees. Until then,
// Set replaces the entries for its services' addresses, but removes neither an address nor its last endpoint. If
// another release wrote the table in a different layout, Set has no effect until then.
//
// For an invalid Config the error joins a *clusterparts.FieldError for each problem. If NFTables is unavailable, the
// error matches os.ErrPermission or errors.ErrUnsupported; Auto falls back to Userspace instead. [ErrInUse] means that
// another Proxy owns the table. A host that is not set up for forwarding is not an error; see Stats.HostWarnings.
func Open(cfg Config) (*Proxy, error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}

	cfg = cfg.clone()
	if cfg.Table == "" {
		cfg.Table = nft.ProxyTable
	}

	switch cfg.Mode {
	case NFTables:
		return openInKernel(cfg)
	case Userspace:
		return openWithPlane(cfg, Userspace, openUserspace)
	}

	return openWithFallback(cfg, openInKernel)
}

// openWithFallback implements the mode Auto.
func openWithFallback(cfg Config, openKernel func(Config) (*Proxy, error)) (*Proxy, error) {
	why := nft.Available(cfg.NetNS)
	if why == nil {
		p, err := openKernel(cfg)
		if cfg.NetNS != "" || !errors.Is(err, errors.ErrUnsupported) {
			return p, err
		}
		why = err
	}

	if cfg.NetNS != "" { // a userspace proxy would listen in the wrong namespace
		return nil, fmt.Errorf("proxy: %w", why)
	}
	if cfg.Logger != nil {
		cfg.Logger.Info("proxy: nftables is unavailable, relaying connections in userspace", "reason", why)
	}

	return openWithPlane(cfg, Userspace, openUserspace)
}

func openInKernel(cfg Config) (*Proxy, error) {
	if slices.ContainsFunc(cfg.NodeAddrs, netip.Addr.IsLoopback) {
		return openWithPlane(cfg, NFTables, openWithLoopback)
	}
	return openWithPlane(cfg, NFTables, openNFTables)
}

func openWithPlane(cfg Config, mode Mode, openPlane func(Config, lockFunc) (dataPlane, error)) (*Proxy, error) {
	cfg.Mode = mode
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	p := &Proxy{
		cfg: cfg, log: cfg.Logger, done: make(chan struct{}), zoned: map[string]clusterparts.Service{},
		changeLock: make(chan struct{}, 1), table: newServiceTable(),
		withheld:   map[string][]frontend{},
		unserved:   map[string]string{},
		rejections: validation.NewRejections(cfg.Logger, "proxy: service rejected in whole or in part"),
	}

	p.health.cfg = &p.cfg
	p.ctx, p.cancel = context.WithCancelCause(context.Background())
	p.changeLock <- struct{}{}

	var err error
	p.plane, err = openPlane(cfg, p.lockChanges)
	if err != nil {
		p.cancel(err)
		return nil, fmt.Errorf("proxy: opening in %v mode: %w", mode, err)
	}

	p.table.wasAdopted = p.plane.wasAdopted
	if cfg.withholdsLocalVIPs() {
		p.vipWatch.Go(p.watchLocalVIPs)
	}

	return p, nil
}

// Mode returns the mode in use: NFTables or Userspace, never Auto.
func (p *Proxy) Mode() Mode { return p.cfg.Mode }

// Done is closed when Close has finished. Nothing else stops a Proxy: a failure of the data plane is returned by the
// call that met it, which can be retried.
func (p *Proxy) Done() <-chan struct{} { return p.done }

// Err returns nil until Done is closed, and then an error that matches clusterparts.ErrClosed.
func (p *Proxy) Err() error {
	select {
	case <-p.done:
		return errClosed
	default:
		return nil
	}
}

// Close stops the Proxy at once. Calls in progress return, rules are removed or kept according to Config.OnClose, and
// userspace listeners and connections are closed. Close may be called more than once.
func (p *Proxy) Close() error {
	p.mu.Lock()
	first := !p.closing
	p.closing = true
	p.mu.Unlock()

	if !first {
		<-p.done
		return p.closeErr
	}

	p.cancel(errClosed)
	p.reached.Close(errClosed)
	<-p.changeLock // the holder returns soon, because its ctx is cancelled
	p.vipWatch.Wait()
	p.health.stopAll()
	p.closeErr = p.plane.close()
	close(p.done)
	return p.closeErr
}

// lockChanges acquires the lock that serializes changes. The returned ctx is also cancelled by Close.
func (p *Proxy) lockChanges(ctx context.Context) (_ context.Context, unlock func(), err error) {
	if err := p.ctx.Err(); err != nil {
		return nil, nil, context.Cause(p.ctx)
	}

	select {
	case <-p.changeLock:
	case <-ctx.Done():
		return nil, nil, context.Cause(ctx)
	case <-p.ctx.Done():
		return nil, nil, context.Cause(p.ctx)
	}

	ctx, cancel := context.WithCancelCause(ctx)
	unhook := context.AfterFunc(p.ctx, func() { cancel(context.Cause(p.ctx)) })
	return ctx, func() {
		unhook()
		cancel(nil)
		p.changeLock <- struct{}{}
	}, nil
}
