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
	"github.com/clusterparts/clusterparts/service/announce"
)

// Addon returns the addon "loadbalancer". One value may be given to several nodes. Those that have it share the addresses, and one of
// them assigns these and calls the Provider. The errors of cluster.Open are then joined *clusterparts.FieldErrors for cfg,
// cluster.ErrNoStore, and those of announce.Open.
func Addon(cfg Config) cluster.Addon {
	return cluster.Addon{Name: "loadbalancer", Open: func(n *cluster.Node) (cluster.Attachment, error) {
		a, err := open(cfg, n)
		if err != nil {
			return cluster.Attachment{}, err
		}
		return cluster.Attachment{Run: a.run, Shutdown: a.shutdown, Stats: a.stats, Close: a.close}, nil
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
	ttl       time.Duration       // of leases
	announcer *announce.Announcer // nil without a Pool, or with the application's Announce

	leading, announcing duty.Duty
	leads, leaving      atomic.Bool
	announced           atomic.Int64
}

func open(cfg Config, n *cluster.Node) (_ *addon, err error) {
	own := n.Config()
	if err := cfg.validate(own.PodNetwork); err != nil {
		return nil, err
	}
	if n.Store == nil || n.Endpoints == nil {
		return nil, fmt.Errorf("loadbalancer: it needs the node's store and endpoints: %w", cluster.ErrNoStore)
	}
	a := &addon{Config: cfg, node: n, log: own.Logger.With("addon", "loadbalancer"), ttl: timing.For(own.Failover).Lease}
	if len(cfg.Pool) > 0 && cfg.Announce == nil {
		if a.announcer, err = announce.Open(announce.Config{Interfaces: cfg.Interfaces, NetNS: own.PodNetwork.NetNS, Logger: a.log}); err != nil {
			return nil, err
		}
		a.Announce = func(ctx context.Context, addrs []netip.Addr) error {
			err := a.announcer.Set(ctx, addrs)
			if _, isAddress := errors.AsType[*clusterparts.FieldError](err); isAddress { // the others are set
				a.log.Warn("an address cannot be announced", "error", err)
				return nil
			}
			return err
		}
	}
	return a, nil
}

func (a *addon) run(ctx context.Context) error {
	if err := a.node.WaitReady(ctx); err != nil {
		return err
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		a.leading.Run(ctx, a.ttl, a.log, "assigning addresses", func(ctx context.Context) error {
			return duty.Lead(ctx, a.node.Store, election, a.ttl, a.lead)
		})
	})
	if len(a.Pool) > 0 {
		a.announcing.Run(ctx, a.ttl, a.log, "announcing addresses", a.announceOwn)
	}
	wg.Wait()
	<-ctx.Done()
	return nil
}

// shutdown goes on announcing until the others have taken over.
func (a *addon) shutdown(ctx context.Context) error {
	var err error
	if len(a.Pool) > 0 {
		err = a.handOver(ctx)
	}
	return errors.Join(err, a.announcing.End(ctx), a.leading.End(ctx))
}

func (a *addon) stats() any {
	s := Stats{Leads: a.leads.Load(), Announced: int(a.announced.Load())}
	if a.announcer != nil {
		s.Announcer = a.announcer.Stats()
	}
	return s
}

func (a *addon) close() error {
	if a.announcer == nil {
		return nil
	}
	return a.announcer.Close()
}
