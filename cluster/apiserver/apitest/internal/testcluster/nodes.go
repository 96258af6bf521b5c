// Package testcluster opens the nodes of a cluster for a test. Package apitest and the programs for envtest share it.
package testcluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/testmode"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/wal"
	"github.com/clusterparts/clusterparts/scheduler"
)

// Voter is the name of the node that serves the API. It is the only voter, and so needs no election.
const Voter = "n1"

// EnvtestServices is the range of services that envtest asks for.
const EnvtestServices = "10.0.0.0/24"

// failover is long, since no node fails: virtual time passes quickly, and a pause in a debugger moves no pod.
const failover = 20 * time.Minute

// Config describes the nodes. Nodes is required.
type Config struct {
	Nodes int
	// Bare is that of testmode.Settings.
	Bare     *testmode.Controllers
	Services []netip.Prefix
	// Dir keeps the store for a later Open. Default: the store is in memory.
	Dir string
	// Run runs a container. Default: [Pretend].
	Run RunContainer
	// Probe answers the readiness probes. Default: they pass.
	Probe  func(context.Context, runner.Running) error
	Logger *slog.Logger
}

// CheckServices returns the error that Open would return for these ranges of services.
func CheckServices(ranges []netip.Prefix) error {
	_, err := cluster.PodNetwork{Mode: cluster.Loopback, Services: ranges}.Complete()
	return err
}

// Open returns when the nodes are ready. The nodes and their pods open no real socket.
func Open(ctx context.Context, cfg Config) (*cluster.LocalCluster, error) {
	node := cluster.Config{
		Probe:      cfg.Probe,
		Logger:     cfg.Logger,
		Failover:   failover,
		PodNetwork: cluster.PodNetwork{NodeBits: 12, Services: cfg.Services},
		Resources:  scheduler.Resources{"cpu": 64_000, "memory": 256 << 30, "ephemeral-storage": 1 << 40},
		Tune:       cfg.tuneParts,
	}
	if node.Probe == nil {
		node.Probe = func(context.Context, runner.Running) error { return nil }
	}

	if cfg.Bare == nil || cfg.Bare.Pods {
		node.Addons = []cluster.Addon{{
			Name:     "apitest",
			RunImage: cfg.Run.runPod,
			Open:     func(*cluster.Node) (cluster.Attachment, error) { return cluster.Attachment{}, nil },
		}}
	}

	local := cluster.LocalConfig{Nodes: cfg.Nodes, Dir: cfg.Dir, InMemory: true, Node: node, Configure: chooseRole}
	if _, err := os.Stat(filepath.Join(cfg.Dir, Voter)); cfg.Dir != "" && err == nil {
		if err := cfg.revokeLeases(ctx, local); err != nil {
			return nil, fmt.Errorf("ending the leases of the last run: %w", err)
		}
	}

	return cluster.Local(ctx, local)
}

// revokeLeases ends the terms of an earlier process, for which the controllers would wait for minutes. The node that
// does it only watches, and so has no lease of its own.
func (cfg Config) revokeLeases(ctx context.Context, local cluster.LocalConfig) error {
	local.Node.Addons = nil
	local.Node.Tune = func(p *cluster.Parts) {
		cfg.tuneParts(p)
		p.WatchOnly = true
	}

	nodes, err := cluster.Local(ctx, local)
	if err != nil {
		return err
	}

	store := nodes.Node(Voter).Store
	leases, err := store.Leases(ctx)
	for _, id := range leases {
		if revokeErr := store.Revoke(ctx, id); !errors.Is(revokeErr, raftstore.ErrNoLease) { // it has just expired
			err = errors.Join(err, revokeErr)
		}
	}

	return errors.Join(err, nodes.Close())
}

func (cfg Config) tuneParts(p *cluster.Parts) {
	p.PretendChecks = true
	if cfg.Bare != nil && !cfg.Bare.Pods {
		p.Scheduler = nil
		p.DNS = nil
		p.Policy = nil
	}
	if cfg.Bare != nil && cfg.Nodes == 1 {
		p.Gossip = nil
	}
	if cfg.Dir != "" {
		p.Store.FS = unsyncedFS{wal.OS()}
	}
}

func chooseRole(c *cluster.Config) {
	if c.Name == Voter {
		c.Learner = false
		c.BootstrapExpect = 1
		c.Join = nil
	} else {
		c.Learner = true
		c.BootstrapExpect = 0
	}
}
