package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/keyring"
	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/cluster/internal/control/leader"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podnet"
	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/internal/loopback"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/scheduler/loop"
	"github.com/clusterparts/clusterparts/service"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// Parts are the configurations that Open has derived from Config, for Config.Tune to change. A part whose pointer is
// nil is left out, and its field of [Node] is nil. A worker ignores the store, gossip, Scheduler, SecretKey and
// Workers, so the same Tune can serve all nodes.
type Parts struct {
	// Store configures this node's replica of the store. With neither Store nor OwnStore, the node only watches the
	// members of gossip: the node has no tables and no network parts, and the methods that need them return
	// [ErrNoStore].
	Store *raftstore.Config
	// OwnStore is used instead of Store. The application forms the cluster of this store, and closes the store after
	// the node. The store's heartbeat timeout should be at most a twentieth of Config.Failover. Whoever may write to
	// the store can run pods, so give it TLS too.
	OwnStore *raftstore.Store
	// Gossip finds the store's peers. Without Gossip, peers are found through Config.Join alone, and a wildcard in
	// Config.Listen needs Config.Advertise.
	Gossip *membership.Config
	// OwnGossip is used instead of Gossip. The node adds the offer "store" to OwnGossip. The node uses the labels,
	// taints and resources of OwnGossip, or fills them in from Config where OwnGossip has none. The application closes
	// OwnGossip after the node.
	OwnGossip *membership.Members

	// WatchOnly makes a node that reads the cluster and serves its names and services, but writes nothing by itself.
	// The node is not in the table Nodes, takes no pods and never leads. Set Config.Learner too.
	WatchOnly bool
	// Workers applies on a server, and Worker on a worker.
	Workers WorkerRules
	Worker  WorkerConfig

	// Scheduler places the pods while this node leads. The node fills in the watches, Bind and Evict if they are nil.
	// Without Scheduler, the application places pods with Node.Pods.Bind, and must leave Scheduler out on all nodes.
	Scheduler *loop.Config

	// Endpoints tracks the services' endpoints. Without Endpoints, the node also has no Dialer, Zone, DNS and Proxy.
	Endpoints *service.TrackerConfig
	// Zone holds the names under "cluster.local.".
	Zone *dns.ZoneConfig
	// DNS serves Zone, in addition to any Routes in its configuration. By default the server listens on a free port of
	// 127.0.0.1. With [Namespaces] or PodNetwork.DNS, the server listens where pods find it.
	DNS *dns.Config
	// Forward says where DNS sends the queries for other names. Forward is set only if pods use DNS, and then names the
	// machine's resolvers. If Open finds no resolver, Open logs a warning, and such queries are refused until the
	// machine has one.
	Forward *dns.ForwardConfig
	// Proxy serves the virtual IPs and node ports. The node fills in NodeAddrs and, in user space, Admit, if they are
	// nil.
	Proxy *proxy.Config
	// Policy tracks the network policies. Without Policy, no policy is enforced on this node.
	Policy *netpolicy.TrackerConfig
	// Enforcer puts the policies into the kernel, and is set only for [Namespaces]. The node adds its own prefixes to
	// PodPrefixes.
	Enforcer *netpolicy.Config
	// WaitRevision is for the application's own data plane, which follows Node.Endpoints or Node.Policy. WaitRevision
	// returns when that data plane has reached a revision. Pods start and stop only when the data planes of all nodes
	// have reached their change.
	WaitRevision func(ctx context.Context, rev uint64) error

	// Pressure keeps some of the node's disk and memory free. [Local] leaves Pressure out, since its nodes share both.
	Pressure *PressureConfig

	// SecretKey is the node's own key, 32 random bytes. Anyone who has this key and the store, or a backup, can read
	// all Secrets. Nodes may share a key, for instance from a vault. Default: the file secrets.key in Config.Dir, which
	// is created if it is missing.
	SecretKey []byte

	// LogFileSize is the size in bytes at which a pod's log file is rotated: 4 KiB to 1 TiB. Default 10 MiB. The log
	// file of a process is checked once a second, and not while the node process is down.
	LogFileSize int64
	// LogFiles is the number of log files that a pod keeps, including the current file: 2 to 1,000. Default 5.
	LogFiles int

	// PretendChecks is for pods that only pretend to run. The hooks of all pods, and the checks of liveness and startup
	// probes, pass at once. A readiness probe calls Config.Probe in place of its own check. Default: all hooks and
	// checks run.
	PretendChecks bool
}

const recoverySteps = "stop all servers, call backup.Recover on that one, and let the others join it without their " +
	"stores; see docs/cluster/operations.md#recover-from-a-lost-quorum"

// deriveParts returns the parts that Tune sees. secure is the TLS between servers, or nil.
func (w *wiring) deriveParts(secure *tls.Config) Parts {
	c := &w.cfg
	p := Parts{
		Store: &raftstore.Config{
			Name:             c.Name,
			Cluster:          c.Cluster,
			Dir:              filepath.Join(c.Dir, "store"),
			Join:             c.Join,
			BootstrapExpect:  c.BootstrapExpect,
			AwaitDiscovery:   c.BootstrapExpect > 1,
			RecoverySteps:    recoverySteps,
			Learner:          c.Learner,
			TLS:              secure,
			Insecure:         c.Insecure,
			HeartbeatTimeout: w.timings.Heartbeat,
			ProbeInterval:    c.ProbeInterval,
			Logger:           w.log,
		},
		Gossip: &membership.Config{
			Name:       c.Name,
			Cluster:    c.Cluster,
			Dir:        filepath.Join(c.Dir, "gossip"),
			Seeds:      c.Join,
			Advertise:  c.Advertise,
			TLS:        secure,
			Insecure:   c.Insecure,
			Attributes: c.initialAttributes(),
			Logger:     w.log,
		},
		Scheduler:   &loop.Config{Preempt: scheduler.PreemptLower, Workers: 64, Logger: w.log},
		Pressure:    &PressureConfig{},
		LogFileSize: 10 << 20,
		LogFiles:    5,
	}

	p.deriveDataPlanes(c, w.log)
	return p
}

// deriveDataPlanes sets the parts for services, names and policies, as the pod network needs them.
func (p *Parts) deriveDataPlanes(c *Config, log *slog.Logger) {
	pods := &c.PodNetwork
	zone := c.Labels[clusterparts.LabelZone]
	network := unlessSystem(pods.Network)

	dnsNetwork := network
	if _, isMapped := network.(*loopback.PortMap); isMapped { // a resolver asks port 53, and no other
		dnsNetwork = nil
	}

	p.Endpoints = &service.TrackerConfig{Logger: log}
	p.Policy = &netpolicy.TrackerConfig{Logger: log}
	p.DNS = &dns.Config{Network: dnsNetwork, Logger: log}
	p.Zone = &dns.ZoneConfig{
		Origin:   "cluster.local.",
		Reverse:  append(append([]netip.Prefix{}, pods.Pods...), pods.Services...),
		NodeZone: zone,
		Logger:   log,
	}

	p.Proxy = &proxy.Config{
		Node:          c.Name,
		Zone:          zone,
		Mode:          proxy.Userspace,
		ClientAddress: pods.Mode == Loopback,
		Network:       network,
		Logger:        log,
	}

	if pods.Mode == Namespaces || pods.DNS {
		p.Forward = &dns.ForwardConfig{ResolvConf: "/etc/resolv.conf", Network: dnsNetwork, Logger: log}
	}

	switch {
	case pods.Mode == Namespaces:
		p.useKernelDataPlanes(c, log)
	case pods.DNS:
		p.DNS.Listen = []string{netip.AddrPortFrom(podnet.LoopbackResolverAddr(c.Dir), 53).String()}
		p.DNS.Recursion = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	}
}

// useKernelDataPlanes changes the default parts for Namespaces mode, before Tune sees them. The rules survive the node
// process, as pods may.
func (p *Parts) useKernelDataPlanes(c *Config, log *slog.Logger) {
	network := &c.PodNetwork
	p.Proxy.Mode = proxy.NFTables
	p.Proxy.NetNS = network.NetNS
	p.Proxy.OnClose = proxy.Keep
	p.Proxy.RaiseCloseWait = true
	p.Proxy.VIPs = append(p.Proxy.VIPs, network.Services...)

	p.Enforcer = &netpolicy.Config{Node: c.Name, NetNS: network.NetNS, OnClose: netpolicy.Keep, Logger: log}
	p.Enforcer.PodLinks = []string{podnet.PodLinks}
	p.DNS.FreeBind = true // its addresses come once it knows all names
	for _, pods := range network.Pods {
		p.Proxy.Inside = append(p.Proxy.Inside, pods)
		p.DNS.Recursion = append(p.DNS.Recursion, pods)

		// No pod has the first address. It tells the Enforcer which families to check the machine for, until it gets
		// the node's prefixes.
		p.Enforcer.PodPrefixes = append(p.Enforcer.PodPrefixes, netip.PrefixFrom(pods.Addr(), pods.Addr().BitLen()))
		p.DNS.Listen = append(p.DNS.Listen, netip.AddrPortFrom(podnet.ResolverAddr(pods.Addr()), 53).String())
	}
}

// unlessSystem returns nil for the operating system's network, which some parts use in faster ways than a Network
// offers.
func unlessSystem(network clusterparts.Network) clusterparts.Network {
	if _, system := network.(clusterparts.SystemNetwork); system {
		return nil
	}
	return network
}

func (p *Parts) hasStore() bool { return p.Store != nil || p.OwnStore != nil }

// tune lets Config.Tune change the parts.
func (p *Parts) tune(c *Config) error {
	if c.Tune == nil {
		return nil
	}

	err := retry.CatchPanic(func() error {
		c.Tune(p)
		return nil
	})
	if err != nil {
		return fmt.Errorf("cluster: Config.Tune: %w", err)
	}

	return nil
}

// settleForServer drops the parts that are replaced or depend on missing ones, and refuses what contradicts Config.
func (p *Parts) settleForServer(c *Config) error {
	if p.OwnStore != nil {
		p.Store = nil
	}
	if p.OwnGossip != nil {
		p.Gossip = nil
	}

	if s := p.Store; s != nil && s.DeadAfter >= time.Minute && s.HeartbeatTimeout == timing.For(c.Failover).Heartbeat {
		s.HeartbeatTimeout = min(s.HeartbeatTimeout, s.DeadAfter/100) // the most that the store allows with it
	}

	if !p.hasStore() {
		p.Endpoints = nil
		p.Policy = nil
	}
	p.dropDependents()

	errs := validation.FieldErrors{Object: "cluster.Parts"}
	switch {
	case !p.hasStore() && p.Gossip == nil && p.OwnGossip == nil:
		errs.Add("Store", "and Gossip are both left out; a node needs one of them")
	case !p.hasStore() && c.Run != nil:
		errs.Add("Store", "is left out; Config.Run needs a store")
	case p.Store != nil && len(p.Store.Founders) > 0:
		errs.Add("Store.Founders", "must be empty: the node founds its cluster itself")
	case p.Store != nil && p.Store.RecoverFrom != "":
		errs.Add("Store.RecoverFrom", "must be empty: recover a node with package backup")
	case p.WatchOnly && c.Run != nil:
		errs.Add("WatchOnly", "excludes Config.Run")
	case p.WatchOnly && c.PodNetwork.VXLAN.Mode != "":
		errs.Add("WatchOnly", "excludes PodNetwork.VXLAN, whose other ends let in only the Nodes")
	}

	p.validateRanges(&errs)
	if p.Scheduler == nil {
		return errs.Err()
	}

	if p.Scheduler.State != nil || p.Scheduler.LostAfter != 0 {
		errs.Add("Scheduler",
			"must have no State and no LostAfter: each leader makes its own, and Config.Failover sets the time")
	}

	return errors.Join(errs.Err(), leader.ValidateScheduler(*p.Scheduler))
}

// settleForWorker drops the parts that only a server has, or that depend on missing ones, and checks the rest.
func (p *Parts) settleForWorker() error {
	p.Store, p.OwnStore = nil, nil
	p.Gossip, p.OwnGossip = nil, nil
	p.Scheduler = nil
	p.SecretKey = nil
	p.dropDependents()

	errs := validation.FieldErrors{Object: "cluster.Parts"}
	if p.WatchOnly {
		errs.Add("WatchOnly", "is not for a worker")
	}

	p.validateRanges(&errs)
	return errs.Err()
}

// dropDependents leaves out each data plane that needs a part that is left out.
func (p *Parts) dropDependents() {
	if p.Endpoints == nil {
		p.Zone = nil
		p.Proxy = nil
	}

	if p.Zone == nil {
		p.DNS = nil
	}
	if p.DNS == nil {
		p.Forward = nil
	}

	if p.Policy == nil || p.WatchOnly { // the Enforcer would wait for ever to find its node
		p.Enforcer = nil
	}
}

func (p *Parts) validateRanges(errs *validation.FieldErrors) {
	if p.LogFileSize < 4<<10 || p.LogFileSize > 1<<40 {
		errs.Addf("LogFileSize", "is %d; must be 4 KiB to 1 TiB", p.LogFileSize)
	}

	if c := p.Pressure; c != nil && c.Disk < 0 {
		errs.Addf("Pressure.Disk", "is %d; must not be negative", c.Disk)
	}
	if c := p.Pressure; c != nil && c.Memory < 0 {
		errs.Addf("Pressure.Memory", "is %d; must not be negative", c.Memory)
	}

	if p.SecretKey != nil && len(p.SecretKey) != keyring.SeedSize {
		errs.Addf("SecretKey", "has %d bytes; must have %d", len(p.SecretKey), keyring.SeedSize)
	}
	if p.LogFiles < 2 || p.LogFiles > 1000 {
		errs.Addf("LogFiles", "is %d; must be 2 to 1000", p.LogFiles)
	}

	p.validateWorkers(errs)
}
