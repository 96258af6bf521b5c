package ingress

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/ingress/internal/holder"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/control/duty"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/rmtree"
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
	gatewayPrefix   = schema.Gateways        // by node: a presence, on its lease
	challengePrefix = prefix + "challenges/" // by token
)

const addonName = "ingress"

// Addon returns the addon "ingress", for cluster.Config.Addons. The same value may be given to several nodes.
//
// With this addon, cluster.Open can fail with joined *clusterparts.FieldErrors for an invalid cfg, with
// cluster.ErrNoStore, and on a server with the error of a port that cannot be bound.
//
// Each gateway saves its routes in the subdirectory "ingress" of the node's directory. A node that starts and cannot
// reach a majority serves the saved routes.
//
// On a worker the addon is idle and binds no port, unless Config.Workers selects the worker. All gateways reach the
// pods on all nodes.
func Addon(cfg Config) cluster.Addon {
	return cluster.Addon{Name: addonName, Open: func(n *cluster.Node) (cluster.Attachment, error) {
		if n.IsWorker() {
			return openWorker(cfg, n)
		}

		a, err := open(cfg, n)
		if err != nil {
			return cluster.Attachment{}, err
		}
		return a.attachment(), nil
	}}
}

// Remove frees the ports that Config.HoldPorts keeps open for a node, and deletes the node's saved routes. dir is the
// node's cluster.Config.Dir, and the node must be closed. Remove returns nil if there is nothing to remove. A node that
// leaves the cluster, or learns that it was forgotten, calls Remove itself.
func Remove(dir string) error {
	if dir == "" { // it would mean the working directory
		return errors.New("ingress: removing the gateway's files: the node's directory is required")
	}

	err := holder.ReleaseAll(filepath.Join(dir, ownDir, heldDir))
	if err == nil {
		err = rmtree.Remove(filepath.Join(dir, ownDir))
	}
	if err != nil {
		return fmt.Errorf("ingress: removing the gateway's files: %w", err)
	}

	return nil
}

// Stats is the addon's entry in cluster.Stats.
type Stats struct {
	Gateway gateway.Stats
	Objects kube.Stats

	Leads        bool   // this node writes the statuses and orders the certificates
	Issued       uint64 // certificates that this node has obtained by ACME
	OrdersFailed uint64 // attempts of this node to obtain a certificate that have failed

	ServesSaved bool   // true while the gateway serves its saved routes, before the node has reached the cluster
	SavesFailed uint64 // attempts to save the routes that have failed
	Workers     int    // workers whose gateways get their routes from this server
}

// addon is the addon on a server.
type addon struct {
	Config
	node      *cluster.Node
	endpoints clusterparts.Watch[clusterparts.Service]
	log       *slog.Logger
	ttl       time.Duration // of leases

	plane       *dataPlane
	feeder      atomic.Pointer[feeder] // nil until the store has been reached
	reached     watch.Revision
	subscribers *subscribers

	feeding, present, leading duty.Duty
	naming                    duty.Duty
	leads                     atomic.Bool
	issued, ordersFailed      atomic.Uint64
}

func open(cfg Config, n *cluster.Node) (*addon, error) {
	if err := cfg.complete(n); err != nil {
		return nil, err
	}

	if n.Store == nil || n.Endpoints == nil {
		return nil, fmt.Errorf("ingress: it needs the node's store and endpoints: %w", cluster.ErrNoStore)
	}

	if err := cfg.tryOut(); err != nil {
		return nil, err
	}

	plane := newDataPlane(cfg, n)
	if err := plane.checkPorts(); err != nil {
		return nil, err
	}

	a := &addon{
		Config:      cfg,
		node:        n,
		endpoints:   n.Endpoints.Watch,
		log:         plane.log,
		ttl:         plane.ttl,
		plane:       plane,
		subscribers: newSubscribers(),
	}

	plane.stopFeeding = a.stopFeeding

	return a, nil
}

func (a *addon) attachment() cluster.Attachment {
	return cluster.Attachment{
		Run:              a.run,
		WaitRevision:     a.waitRevision,
		ServeWorker:      a.serveWorker,
		Shutdown:         a.shutdown,
		DrainConnections: a.plane.drain,
		Stats:            a.stats,
		Close:            a.plane.close,
		Remove:           a.plane.remove,
	}
}

func (a *addon) run(ctx context.Context) error {
	var wg sync.WaitGroup
	wg.Go(func() { a.plane.run(ctx, a.export) })
	wg.Go(func() { a.feeding.Run(ctx, a.ttl, a.log, "feeding the gateway", a.feed) })

	if a.node.WaitReady(ctx) == nil && a.reached.Wait(ctx, 0) == nil {
		wg.Go(func() { a.present.Run(ctx, a.ttl, a.log, "offering the gateway", a.stayPresent) })
		wg.Go(func() { a.naming.Run(ctx, a.ttl, a.log, "naming the gateway for policies", a.nameOwnGateway) })
		if a.Workers != nil {
			wg.Go(func() { a.offerWorkers(ctx) })
		}

		a.leading.Run(ctx, a.ttl, a.log, "writing statuses", func(ctx context.Context) error {
			return duty.Lead(ctx, a.node.Store, election, a.ttl, a.lead)
		})
	}

	wg.Wait()
	<-ctx.Done()
	return nil
}

// feed takes the gateway over from the saved routes once the store has a majority.
func (a *addon) feed(ctx context.Context) error {
	if a.feeder.Load() == nil {
		key, err := a.agreeOnCookieKey(ctx)
		if err != nil {
			return fmt.Errorf("ingress: agreeing on the key of session cookies: %w", err)
		}

		f, err := newFeeder(a, key)
		if err != nil {
			return err
		}
		a.feeder.Store(f)
	}

	return a.feeder.Load().follow(ctx)
}

// agreeOnCookieKey makes a session's cookie good at every gateway. It returns nil if the application has a key, but
// waits for a majority even then. The same transaction begins the records of hosts in a new cluster.
func (a *addon) agreeOnCookieKey(ctx context.Context) (key []byte, err error) {
	_, err = a.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
		kv, err := tx.Get(cookieKey)
		switch {
		case len(a.Gateway.CookieKey) > 0:
		case err == nil && len(kv.Value) >= minCookieKey:
			key = kv.Value
		default: // an error of the store also fails the transaction
			key = []byte(rand.Text())
			tx.Put(cookieKey, key)
		}

		a.completeEmptyRecordsTx(tx)
		return nil
	})

	return key, err
}

// export returns nil until the gateway has the cluster's routes.
func (a *addon) export() *snapshot {
	f := a.feeder.Load()
	if f == nil {
		return nil
	}

	current, _ := f.export()
	return current
}

var errDraining = errors.New("ingress: the gateway takes no more requests")

// waitRevision also waits for the gateways of this server's workers. The cluster's barrier would not: it asks a worker
// only about the worker's share, which has no routes.
func (a *addon) waitRevision(ctx context.Context, rev uint64) error {
	err := a.waitOwnGateway(ctx, rev)
	if errors.Is(err, errDraining) {
		return nil
	}
	if err != nil {
		return err
	}

	return a.waitSubscribers(ctx, rev)
}

func (a *addon) waitOwnGateway(ctx context.Context, rev uint64) error {
	if f := a.feeder.Load(); f != nil {
		f.askForProgress()
	}
	return a.reached.Wait(ctx, rev)
}

// shutdown takes the gateway out of the statuses and of its service.
func (a *addon) shutdown(ctx context.Context) error {
	err := a.leading.End(ctx)
	if a.staysEndpoint(ctx) {
		return errors.Join(err, a.plane.beginShutdown(ctx))
	}

	err = errors.Join(err, a.present.End(ctx))

	limited, cancel := context.WithTimeout(ctx, a.plane.graceWithin(ctx))
	defer cancel()

	if absent := a.withdraw(limited); absent != nil {
		a.log.Warn("the gateway stops before all nodes know of it", "error", absent)
	}

	return errors.Join(err, a.plane.beginShutdown(ctx))
}

func (a *addon) stopFeeding(ctx context.Context) error {
	err := a.feeding.End(ctx)
	a.reached.Close(errDraining)
	return err
}

func (a *addon) stats() any {
	s := a.plane.stats()
	s.Leads = a.leads.Load()
	s.Issued = a.issued.Load()
	s.OrdersFailed = a.ordersFailed.Load()
	s.Workers = len(a.subscribers.list())
	return s
}
