package loadbalancer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/duty"
	"github.com/clusterparts/clusterparts/cluster/internal/timing"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/service/announce"
)

const addonName = "loadbalancer"

// Addon returns the addon "loadbalancer". The same value may be given to several nodes. The nodes that have the addon
// share the addresses, and one server assigns the addresses and calls the Provider.
//
// With this addon, cluster.Open may return joined *clusterparts.FieldErrors for cfg, cluster.ErrNoStore, and the errors
// of announce.Open.
func Addon(cfg Config) cluster.Addon {
	return cluster.Addon{Name: addonName, Open: func(n *cluster.Node) (cluster.Attachment, error) {
		a, err := open(cfg, n)
		if err != nil {
			return cluster.Attachment{}, err
		}

		return cluster.Attachment{
			Run:         a.run,
			ServeWorker: a.serveWorker,
			Shutdown:    a.shutdown,
			Stats:       a.stats,
			Close:       a.close,
		}, nil
	}}
}

// Stats is the addon's entry in cluster.Stats.
type Stats struct {
	Leads     bool // this node assigns the addresses
	Announced int  // addresses that this node attracts
	Announcer announce.Stats
}

type addon struct {
	Config
	node      *cluster.Node
	log       *slog.Logger
	ttl       time.Duration                      // of leases
	announcer atomic.Pointer[announce.Announcer] // nil without a Pool, or with the application's Announce
	guest     atomic.Pointer[client.Client]      // of a worker, while it offers itself

	leading, announcing duty.Duty
	leads, leaving      atomic.Bool
	announced           atomic.Int64
}

func open(cfg Config, n *cluster.Node) (*addon, error) {
	own := n.Config()
	if err := cfg.validate(own.PodNetwork, n.IsWorker()); err != nil {
		return nil, err
	}

	if n.KV == nil || n.Store != nil && n.Endpoints == nil {
		return nil, fmt.Errorf("loadbalancer: it needs the node's store and endpoints: %w", cluster.ErrNoStore)
	}

	a := &addon{
		Config: cfg,
		node:   n,
		log:    own.Logger.With("addon", "loadbalancer"),
		ttl:    timing.For(own.Failover).Lease,
	}
	if n.Store == nil {
		return a, nil
	}

	return a, a.openAnnouncer()
}

func (a *addon) openAnnouncer() error {
	if !a.usesPools() || a.Announce != nil {
		return nil
	}

	announcer, err := announce.Open(announce.Config{
		Interfaces: a.Interfaces,
		NetNS:      a.node.Config().PodNetwork.NetNS,
		Logger:     a.log,
	})
	if err != nil {
		return err
	}

	a.announcer.Store(announcer)
	a.Announce = func(ctx context.Context, addrs []netip.Addr) error {
		err := announcer.Set(ctx, addrs)
		if _, isAddress := errors.AsType[*clusterparts.FieldError](err); isAddress { // the others are set
			a.log.Warn("an address cannot be announced", "error", err)
			return nil
		}
		return err
	}

	return nil
}

func (a *addon) run(ctx context.Context) error {
	if err := a.node.WaitReady(ctx); err != nil {
		return err
	}

	var wg sync.WaitGroup
	offer := a.announceAsWorker
	if a.node.Store != nil {
		offer = func(ctx context.Context) error { return a.announceOwn(ctx, a.node.Store) }
		wg.Go(func() {
			a.leading.Run(ctx, a.ttl, a.log, "assigning addresses", func(ctx context.Context) error {
				return duty.Lead(ctx, a.node.Store, election, a.ttl, a.lead)
			})
		})
	}

	if a.usesPools() {
		a.announcing.Run(ctx, a.ttl, a.log, "announcing addresses", offer)
	}

	wg.Wait()
	<-ctx.Done()
	return nil
}

// shutdown goes on announcing until the others have taken over.
func (a *addon) shutdown(ctx context.Context) error {
	var err error
	if guest := a.guest.Load(); guest != nil {
		err = a.handOver(ctx, guest)
	} else if len(a.Pool) > 0 && a.node.Store != nil {
		err = a.handOver(ctx, a.node.Store)
	}
	return errors.Join(err, a.announcing.End(ctx), a.leading.End(ctx))
}

func (a *addon) stats() any {
	s := Stats{Leads: a.leads.Load(), Announced: int(a.announced.Load())}
	if announcer := a.announcer.Load(); announcer != nil {
		s.Announcer = announcer.Stats()
	}
	return s
}

func (a *addon) close() error {
	if announcer := a.announcer.Load(); announcer != nil {
		return announcer.Close()
	}
	return nil
}
