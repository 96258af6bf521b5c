package ingress

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/duty"
	"github.com/clusterparts/clusterparts/cluster/internal/timing"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/service/gateway"
	"github.com/clusterparts/clusterparts/service/gateway/kube"
)

// The addon's own keys.
const (
	prefix          = workload.Prefix + "ingress/"
	election        = prefix + "leader"
	cookieKey       = prefix + "cookie-key"
	gatewayPrefix   = prefix + "gateways/"   // by node: a presence, on its lease
	challengePrefix = prefix + "challenges/" // by token
)

// Addon returns the addon "ingress", for cluster.Config.Addons. The same value may be given to several nodes.
//
// With this addon, cluster.Open can fail with joined *clusterparts.FieldErrors for an invalid cfg, with
// cluster.ErrNoStore, and with the error of a port that cannot be bound.
//
// On a worker the addon is idle and binds no port, because a gateway reads all Secrets and services. The gateways on
// the servers reach the pods on the workers.
func Addon(cfg Config) cluster.Addon {
	return cluster.Addon{Name: "ingress", Open: func(n *cluster.Node) (cluster.Attachment, error) {
		a, err := open(cfg, n)
		if err != nil {
			return cluster.Attachment{}, err
		}
		return a.attachment(), nil
	}}
}

func (a *addon) attachment() cluster.Attachment {
	if a.node.Store == nil {
		return cluster.Attachment{Stats: a.stats}
	}

	return cluster.Attachment{
		Run:          a.run,
		WaitRevision: a.waitRevision,
		Shutdown:     a.shutdown,
		Stats:        a.stats,
		Close:        a.close,
	}
}

// Stats is the addon's entry in cluster.Stats.
type Stats struct {
	Gateway gateway.Stats
	Objects kube.Stats

	Leads        bool   // this node writes the statuses and orders the certificates
	Issued       uint64 // certificates that this node has obtained by ACME
	OrdersFailed uint64 // attempts of this node to obtain a certificate that have failed
}

type addon struct {
	Config
	node      *cluster.Node
	endpoints clusterparts.Watch[clusterparts.Service]
	log       *slog.Logger
	ttl       time.Duration // of leases

	feeder  atomic.Pointer[feeder] // nil until the store has been reached
	reached watch.Revision

	feeding, present, leading duty.Duty
	leads                     atomic.Bool
	issued, ordersFailed      atomic.Uint64
}

func open(cfg Config, n *cluster.Node) (*addon, error) {
	own := n.Config()
	if err := cfg.complete(own); err != nil {
		return nil, err
	}

	log := own.Logger.With("addon", "ingress")
	if n.Store == nil && n.KV != nil {
		log.Info("a worker runs no gateway; those of the servers reach its pods")
		return &addon{node: n}, nil
	}

	if n.Store == nil || n.Endpoints == nil {
		return nil, fmt.Errorf("ingress: it needs the node's store and endpoints: %w", cluster.ErrNoStore)
	}

	if err := cfg.tryOut(); err != nil {
		return nil, err
	}

	return &addon{
		Config:    cfg,
		node:      n,
		endpoints: n.Endpoints.Watch,
		log:       log,
		ttl:       timing.For(own.Failover).Lease,
	}, nil
}

func (a *addon) run(ctx context.Context) error {
	if a.feeder.Load() == nil {
		if err := a.openGateway(ctx); err != nil {
			return err
		}
	}

	f := a.feeder.Load()
	var wg sync.WaitGroup
	wg.Go(func() { a.feeding.Run(ctx, a.ttl, a.log, "feeding the gateway", f.follow) })

	if a.node.WaitReady(ctx) == nil && a.reached.Wait(ctx, 0) == nil {
		wg.Go(func() { a.present.Run(ctx, a.ttl, a.log, "offering the gateway", a.stayPresent) })
		a.leading.Run(ctx, a.ttl, a.log, "writing statuses", func(ctx context.Context) error {
			return duty.Lead(ctx, a.node.Store, election, a.ttl, a.lead)
		})
	}

	wg.Wait()
	<-ctx.Done()
	return nil
}

// openGateway waits for the store, since a session's cookie must be good at every gateway.
func (a *addon) openGateway(ctx context.Context) error {
	cfg := a.Gateway
	if len(cfg.CookieKey) == 0 {
		_, err := a.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
			kv, err := tx.Get(cookieKey)
			cfg.CookieKey = kv.Value
			if err != nil || len(kv.Value) < 16 { // an error of the store also fails the transaction
				cfg.CookieKey = []byte(rand.Text())
				tx.Put(cookieKey, cfg.CookieKey)
			}
			return nil
		})
		if err != nil {
			return fmt.Errorf("ingress: agreeing on the key of session cookies: %w", err)
		}
	}

	g, err := gateway.Open(cfg)
	if err != nil {
		return err
	}

	f, err := newFeeder(a, g)
	if err != nil {
		return errors.Join(err, g.Close())
	}

	a.feeder.Store(f)
	return nil
}

var errDraining = errors.New("ingress: the gateway takes no more requests")

func (a *addon) waitRevision(ctx context.Context, rev uint64) error {
	if f := a.feeder.Load(); f != nil {
		f.askForProgress()
	}
	if err := a.reached.Wait(ctx, rev); !errors.Is(err, errDraining) {
		return err
	}
	return nil
}

// shutdown takes the gateway out of its service, and then lets its requests finish.
func (a *addon) shutdown(ctx context.Context) error {
	err := errors.Join(a.leading.End(ctx), a.present.End(ctx))
	grace := a.Grace
	if deadline, ok := ctx.Deadline(); ok {
		grace = min(grace, time.Until(deadline)/2)
	}

	draining, cancel := context.WithTimeout(ctx, grace)
	defer cancel()

	if absent := a.withdraw(draining); absent != nil {
		a.log.Warn("the gateway stops before all nodes know of it", "error", absent)
	}

	err = errors.Join(err, a.feeding.End(ctx))
	if f := a.feeder.Load(); f != nil && f.gateway.Shutdown(draining) != nil {
		a.log.Warn("requests were cut off", "grace", grace)
	}

	a.reached.Close(errDraining)
	return err
}

func (a *addon) stats() any {
	s := Stats{Leads: a.leads.Load(), Issued: a.issued.Load(), OrdersFailed: a.ordersFailed.Load()}
	if f := a.feeder.Load(); f != nil {
		s.Gateway = f.gateway.Stats()
		s.Objects = f.controller.Stats()
	}
	return s
}

func (a *addon) close() error {
	if f := a.feeder.Load(); f != nil {
		return errors.Join(f.controller.Close(), f.gateway.Close())
	}
	return nil
}
