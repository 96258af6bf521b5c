package shards

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"net/http"
	"reflect"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Store lists the methods that a group needs. A [raftstore.Store] and a Client of package client both implement Store.
type Store interface {
	Txn(ctx context.Context, t raftstore.Txn) (raftstore.TxnResult, error)
	Watch(
		ctx context.Context, r raftstore.Range, opts ...raftstore.WatchOption,
	) iter.Seq2[clusterparts.Event[raftstore.KV], error]
	Register(
		ctx context.Context, key string, value []byte, f func(context.Context, *raftstore.Held) error,
		opts ...raftstore.HoldOption,
	) error
}

// ErrShardCount means that the group has another number of shards than Config.Shards.
var ErrShardCount = errors.New("another number of shards")

const (
	maxShards    = 1 << 16
	maxNameBytes = 253
	maxAddrBytes = 1024
)

// Config names a group. All its processes need the same Name and Shards.
type Config struct {
	// Name is required, and has no '/'.
	Name string
	// Shards is required: 1 to 65,536. The first member records it for good, so choose many more shards than there will
	// ever be members.
	Shards int
	// MaxWait is how long [Group.Handler] lets a request wait for its shard's owner, and for that owner's [Held.Serve].
	// Default 30 s; at most 24 h.
	MaxWait time.Duration
	// Transport carries forwarded requests. Set it for your own TLS settings; HTTP/2 and upgrades use copies of it.
	// Default: one that trusts the system's certificate authorities, and uses no proxy.
	Transport *http.Transport
	// WrapTransport, if not nil, is called once, and its result carries all forwarded requests. Use it for tracing.
	WrapTransport func(http.RoundTripper) http.RoundTripper
	// Logger gets the failures of functions, of writes and of routing. Nil discards.
	Logger *slog.Logger
}

func (c Config) validate(store Store) error {
	errs := validation.FieldErrors{Object: "shards.Config"}
	if v := reflect.ValueOf(store); !v.IsValid() || v.Kind() == reflect.Pointer && v.IsNil() {
		errs.Add("store", "is nil")
	}

	checkName(&errs, c.Name)
	if c.Shards < 1 || c.Shards > maxShards {
		errs.Addf("Shards", "is %d; must be 1 to %d", c.Shards, maxShards)
	}

	checkDuration(&errs, "MaxWait", c.MaxWait)
	return errs.Err()
}

// checkDuration rejects a bare number, such as 30, which is nanoseconds.
func checkDuration(errs *validation.FieldErrors, field string, d time.Duration) {
	if d != 0 && (d < time.Millisecond || d > 24*time.Hour) {
		errs.Addf(field, "is %v; must be 1 ms to 24 h", d)
	}
}

func checkName(errs *validation.FieldErrors, name string) {
	isForbidden := func(r rune) bool { return r == '/' || unicode.IsControl(r) }
	if name == "" || len(name) > maxNameBytes || !utf8.ValidString(name) || strings.ContainsFunc(name, isForbidden) {
		errs.Addf("Name", "is %.40q; must be 1 to %d bytes of UTF-8 without '/' and control characters",
			name, maxNameBytes)
	}
}

// Group follows who owns the shards of a group. All methods are safe for concurrent use.
type Group struct {
	store  Store
	name   string
	prefix string
	shards int
	log    *slog.Logger

	maxWait   time.Duration
	transport *transport
	shutdowns sync.Map // by *http.Server: a context that ends when its Shutdown begins
	transit   transit
	counters  counters

	life context.Context
	stop context.CancelCauseFunc
	done chan struct{}

	view    atomic.Pointer[view]
	changed atomic.Pointer[chan struct{}] // closed and replaced after each new view, and each start of tenures

	ownersMu sync.Mutex // orders the changes of owners
	owners   watch.Set[Owner]

	// These belong to Run.
	isRunning atomic.Bool
	lease     atomic.Int64           // the latest one
	local     []atomic.Pointer[Held] // by shard: the latest tenure, also after its end
	isLeaving atomic.Bool            // also after its return
}

// Open returns a group once it has read the owners, which needs a quorum. ctx limits only that wait; the group runs
// until Close. Open writes nothing.
//
// Errors: joined *clusterparts.FieldErrors, ErrShardCount, raftstore.ErrVersion for rows of a later format, ctx's
// error, and those of the store's Watch.
func Open(ctx context.Context, store Store, cfg Config) (*Group, error) {
	if err := cfg.validate(store); err != nil {
		return nil, err
	}

	g := &Group{
		store:  store,
		name:   cfg.Name,
		prefix: "/shards/" + cfg.Name + "/",
		shards: cfg.Shards,
		log:    cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)).With("group", cfg.Name),
		done:   make(chan struct{}),
		local:  make([]atomic.Pointer[Held], cfg.Shards),
	}
	g.life, g.stop = context.WithCancelCause(context.WithoutCancel(ctx))
	g.changed.Store(new(make(chan struct{})))

	g.maxWait = cmp.Or(cfg.MaxWait, 30*time.Second)
	g.transport = newTransport(cfg.Transport, cfg.WrapTransport)

	go func() {
		defer close(g.done)
		defer g.transport.closeIdleConnections()
		g.stop(fmt.Errorf("shards: group %s: %w", g.name, g.followRows()))
		g.owners.Close(g.Err())
	}()

	if err := g.await(ctx, func() bool { return g.view.Load() != nil }); err != nil {
		_ = g.Close() // it never fails
		return nil, err
	}
	return g, nil
}

// followRows publishes a view for each revision that changes the rows. It returns why it cannot go on.
func (g *Group) followRows() error {
	published := newView(g.shards)
	next := published.beginDraft() // nil while there is nothing to publish
	for event, err := range g.store.Watch(g.life, raftstore.Range{Prefix: g.prefix}) {
		if err != nil {
			return err
		}

		switch event.Op {
		case clusterparts.Reset:
			next = &draft{newView(g.shards), published}
		case clusterparts.Put, clusterparts.Delete:
			if next == nil {
				next = published.beginDraft()
			}
			if err := next.apply(strings.TrimPrefix(event.Key, g.prefix), event); err != nil {
				return err
			}
		case clusterparts.Synced, clusterparts.Progress:
			if next != nil {
				v := next.finish(event.Revision)
				g.publish(published, v)
				published, next = v, nil
			}
		}
	}

	return clusterparts.ErrClosed
}

// publish replaces the view, and tells all who depend on a row that has changed.
func (g *Group) publish(old, v *view) {
	g.view.Store(v)
	for name, member := range old.members {
		if !member.isSameKey(v.members[name]) {
			member.end()
		}
	}

	for shard := range v.changedShards(old) {
		if owner := old.owner(shard); owner != nil && !owner.isSameKey(v.owner(shard)) {
			g.counters.moves.Add(1)
			owner.end()
		}
		g.reportOwner(shard)
	}

	g.owners.Sync(v.revision)
	g.announceChange()
}

func (g *Group) announceChange() { close(*g.changed.Swap(new(make(chan struct{})))) }

// await checks a condition after each change.
func (g *Group) await(ctx context.Context, holds func() bool) error {
	for {
		changed := *g.changed.Load()
		if err := g.Err(); err != nil || holds() {
			return err
		}

		select {
		case <-changed:
		case <-g.life.Done():
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (g *Group) ownerKey(shard int) string { return g.prefix + ownersPrefix + strconv.Itoa(shard) }

// Done is closed after Close, or when the group cannot follow the store any more.
func (g *Group) Done() <-chan struct{} { return g.done }

// Err returns nil while the group runs, clusterparts.ErrClosed after Close, and otherwise an error of [Open].
func (g *Group) Err() error { return context.Cause(g.life) }

// Close stops the group. [Group.Run] then hands its shards over, and returns.
func (g *Group) Close() error {
	g.stop(clusterparts.ErrClosed)
	<-g.done
	return nil
}
