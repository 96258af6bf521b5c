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
	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/cluster/internal/control/duty"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/service/announce"
)

const addonName = "loadbalancer"

// Addon returns the addon "loadbalancer". The same value may be given to several nodes. The nodes that have the addon
// share the addresses, and one server assigns the addresses and calls the Provider.
//
// Each node saves the addresses that it could serve in the subdirectory "loadbalancer" of the node's directory, for a
// restart without a majority.
//
// With this addon, cluster.Open may return joined *clusterparts.FieldErrors for cfg, cluster.ErrNoStore, and the errors
// of announce.Open.
func Addon(cfg Config) cluster.Addon {
	cfg = cfg.clone()
	return cluster.Addon{Name: addonName, Open: func(n *cluster.Node) (cluster.Attachment, error) {
		a, err := open(cfg, n)
		if err != nil {
			return cluster.Attachment{}, err
		}

		return a.attachment(), nil
	}}
}

// Stats is the addon's entry in cluster.Stats.
type Stats struct {
	Leads     bool // this node assigns the addresses
	Announced int  // addresses that the cluster has given to this node; Announcer.Standby counts the others
	Announcer announce.Stats
}

type addon struct {
	Config
	node      *cluster.Node
	log       *slog.Logger
	ttl       time.Duration                      // of leases
	announcer atomic.Pointer[announce.Announcer] // nil without a Pool, or with the application's Announce
	guest     atomic.Pointer[client.Client]      // of a worker, while it offers itself
	standby   *standby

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
	a.standby = newStandby(a)

	if n.Store == nil {
		return a, nil
	}

	return a, a.openAnnouncer()
}

func (a *addon) attachment() cluster.Attachment {
	return cluster.Attachment{
		Run:         a.run,
		ServeWorker: a.serveWorker,
		Shutdown:    a.shutdown,
		Stats:       a.stats,
		Close:       a.close,
		Remove:      a.standby.file.remove,
	}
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
	a.standby.use(announcer.SetStandby)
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
	var wg sync.WaitGroup
	defer wg.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	a.standByAtStart(ctx)
	wg.Go(func() { a.standby.run(ctx) })

	if err := a.node.WaitReady(ctx); err != nil {
		return err
	}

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

	<-ctx.Done()
	return nil
}

// standByAtStart covers the time until the node is ready, which needs a majority.
func (a *addon) standByAtStart(ctx context.Context) {
	// A server has no services until then, so only the rules that it has left in the kernel can serve the addresses.
	canServe := a.node.Config().PodNetwork.Mode == cluster.Namespaces
	if a.node.IsWorker() {
		canServe = a.Workers != nil
	}
	if !canServe || !a.usesPools() {
		return
	}

	saved, err := a.standby.file.load()
	if len(saved) > 0 {
		err = a.openAnnouncer()
	}
	if err != nil {
		a.log.Warn("no address is announced until the cluster answers", "error", err)
		return
	}

	if len(saved) > 0 {
		a.standby.beginWith(ctx, saved)
	}
}

// shutdown goes on announcing until the others have taken over. If no other node can, the node stands by until it is
// closed.
func (a *addon) shutdown(ctx context.Context) error {
	a.leaving.Store(true)
	a.standby.beginForGood(ctx)

	var err error
	if guest := a.guest.Load(); guest != nil {
		err = a.handOver(ctx, guest)
	} else if a.hasPool() && a.node.Store != nil {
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
