package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/glue"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/service"
)

// storeListen is the store's host:port. Any free port would do, since gossip spreads the address.
const storeListen = ":7000"

type settings struct {
	name, dir, secretFile string
	seeds, hosts          []string
}

// node is what the loops of one machine share.
type node struct {
	settings
	log     *slog.Logger
	members *membership.Members
	store   *raftstore.Store

	tasks    *table.Table[Task]
	services *table.Table[clusterparts.Service]
	policies *table.Table[netpolicy.NetworkPolicy]
	prefixes *table.Table[service.Claim] // the nodes' pod networks

	podNetworks *glue.Pool // writes prefixes

	retireRequests chan struct{}
	hasRetired     bool // while the loops run, only retireOnRequest uses it

	processes map[string]*process // by the task's key; while the loops run, only the agent uses it
}

// run runs the node until ctx ends, a part fails, or the node has retired.
func (n *node) run(ctx context.Context) error {
	tlsConfig, err := raftstore.LoadSecret(n.name, n.secretFile, n.log)
	if err != nil {
		return fmt.Errorf("loading the secret: %w", err)
	}

	n.members, err = membership.Open(membership.Config{
		Name: n.name, Cluster: "mini", Dir: filepath.Join(n.dir, "gossip"),
		Listen: "0.0.0.0:7946", Seeds: n.seeds, TLS: tlsConfig, Logger: n.log,
		Attributes: membership.Attributes{Resources: map[string]int64{"cpu": 2000}},
	})
	if err != nil {
		return fmt.Errorf("opening gossip: %w", err)
	}
	defer n.members.Close()

	n.store, err = raftstore.Open(raftstore.Config{
		Name: n.name, Dir: filepath.Join(n.dir, "store"), BootstrapExpect: 3, AwaitDiscovery: true,
		Listen: storeListen, Advertise: glue.Advertise(n.members), TLS: tlsConfig, Logger: n.log,
	})
	if err != nil {
		return fmt.Errorf("opening the store: %w", err)
	}
	defer n.store.Close()

	if err := n.defineTables(); err != nil {
		return err
	}

	if err := enableForwarding(); err != nil {
		return err
	}

	// The tasks serve until shutdown has told the other nodes to avoid them.
	n.processes = map[string]*process{}
	defer n.killTasks()

	n.retireRequests = make(chan struct{}, 1)

	err = n.runLoops(ctx)
	if n.hasRetired {
		return nil // err only says that the store has stopped
	}
	if ctx.Err() != nil {
		return n.shutdown()
	}
	return err
}

// runLoops does not wait for the store to be ready, so that a node serves what it knows while there is no majority.
func (n *node) runLoops(ctx context.Context) error {
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return glue.Discover(ctx, n.store, n.members) })
	group.Go(func() error { return n.store.Lead(ctx, "scheduler", []byte(n.name), n.schedule) })
	group.Go(func() error { return n.serveServices(ctx) })
	group.Go(func() error { return n.hostTasks(ctx) })
	group.Go(func() error { return n.followRoutes(ctx) })
	group.Go(func() error { return n.serveAPI(ctx) })
	group.Go(func() error { return n.retireOnRequest(ctx) })
	return group.Wait()
}

// shutdown hands over the vote, and spares the other nodes the wait for a failure to be detected.
func (n *node) shutdown() error {
	ctx, cancel := context.WithTimeout(context.Background(), 90*time.Second)
	defer cancel()

	storeErr := n.store.GracefulStop(ctx)
	gossipErr := n.members.Shutdown(ctx)
	return errors.Join(storeErr, gossipErr)
}
