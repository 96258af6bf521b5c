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
	"sync/atomic"
	"unicode"
	"unicode/utf8"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/validation"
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
	// Transport carries the requests that [Group.Route] forwards. Set it for your own TLS settings. Default: one that
	// trusts the system's certificate authorities, and uses no proxy.
	Transport *http.Transport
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
	return errs.Err()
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

	transport *http.Transport

	life context.Context
	stop context.CancelCauseFunc
	done chan struct{}

	view    atomic.Pointer[view]
	changed atomic.Pointer[chan struct{}] // closed and replaced after each new view, and each start of tenures

	// These belong to Run.
	isRunning atomic.Bool
	lease     atomic.Int64           // the latest one
	local     []atomic.Pointer[Held] // by shard: the latest tenure, also after its end
	failures  atomic.Uint64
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

	own := newTransport()
	g.transport = cmp.Or(cfg.Transport, own)

	go func() {
		defer close(g.done)
		defer own.CloseIdleConnections()
		g.stop(fmt.Errorf("shards: group %s: %w", g.name, g.followRows()))
	}()

	if err := g.await(ctx, func() bool { return g.view.Load() != nil }); err != nil {
		_ = g.Close() // it never fails
		return nil, err
	}
	return g, nil
}

// followRows publishes a view for each revision that changes the rows. It returns why it cannot go on.
func (g *Group) followRows() error {
	next := newView(g.shards) // nil while there is nothing to publish
	for event, err := range g.store.Watch(g.life, raftstore.Range{Prefix: g.prefix}) {
		if err != nil {
			return err
		}

		switch event.Op {
		case clusterparts.Reset:
			next = newView(g.shards)
		case clusterparts.Put, clusterparts.Delete:
			if next == nil {
				next = g.view.Load().clone()
			}
			if err := next.apply(strings.TrimPrefix(event.Key, g.prefix), event); err != nil {
				return err
			}
		case clusterparts.Synced, clusterparts.Progress:
			if next != nil {
				next.revision = event.Revision
				g.view.Store(next)
				g.announceChange()
				next = nil
			}
		}
	}

	return clusterparts.ErrClosed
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

// Stats describes a group as this process sees it. Owned and Unowned add up to the number of shards.
type Stats struct {
	Members  int    // without those that are stopping
	Owned    int    // shards that have an owner
	Unowned  int    // shards that have none
	Moving   int    // those of Owned that their owner is to give up
	Kept     int    // those of Unowned that wait for a member: see Member.KeepFor
	Local    int    // shards that this group's Run holds
	Failures uint64 // total runs of its function that have failed
}

// Stats returns the current figures. It takes time in proportion to the number of shards.
func (g *Group) Stats() Stats {
	v := g.view.Load()
	p := v.plan()
	stats := Stats{Members: len(v.listMembers()), Failures: g.failures.Load()}

	for shard, owner := range v.owners {
		stays := p.holders[shard] != "" && p.holders[shard] == p.targets[shard]
		switch {
		case owner != nil && !stays:
			stats.Moving++
		case owner == nil && stays:
			stats.Kept++
		}

		if owner != nil {
			stats.Owned++
		}
		if held := g.local[shard].Load(); held != nil && held.ctx.Err() == nil {
			stats.Local++
		}
	}

	stats.Unowned = g.shards - stats.Owned
	return stats
}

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
