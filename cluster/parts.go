package cluster

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/netip"
	"path/filepath"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/scheduler/loop"
	"github.com/clusterparts/clusterparts/service"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// Parts are the configurations that Open has derived from Config, for Config.Tune to change. A part whose pointer is nil is left
// out, and its field of [Node] is nil.
type Parts struct {
	// Store is this node's replica. With neither it nor OwnStore the node only watches the members: it has no tables and no
	// network parts, and its other methods return ErrNoStore.
	Store *raftstore.Config
	// OwnStore is used instead of Store. The application forms its cluster, and closes it after the node. Its heartbeat timeout
	// should be at most a twentieth of Failover.
	OwnStore *raftstore.Store
	// Gossip finds the store's peers. Without it they are found through Config.Join alone, and a wildcard needs Config.Advertise.
	Gossip *membership.Config
	// OwnGossip is used instead of Gossip. The node adds the offer "store" to it, and takes its labels, taints and resources
	// from it unless it has none. The application closes it after the node.
	OwnGossip *membership.Members

	// WatchOnly makes a node that reads the cluster and serves its names and services, but writes nothing by itself: it is not
	// among the Nodes, takes no pods and never leads. Set Config.Learner too.
	WatchOnly bool
	// Scheduler places the pods while this node leads. The node fills in the watches, Bind and Evict that are nil. Without it
	// the application places them with Node.Pods.Bind; leave it out on all nodes then.
	Scheduler *loop.Config

	// Endpoints tracks the services' endpoints. Without it there are no Dialer, Zone, DNS and Proxy either.
	Endpoints *service.TrackerConfig
	// Zone holds the names under "cluster.local.".
	Zone *dns.ZoneConfig
	// DNS serves Zone, besides any Routes that it is given. It listens on a free port of 127.0.0.1; for Namespaces, where pods find it.
	DNS *dns.Config
	// Forward is where DNS sends the queries for other names. It is set only for Namespaces, to the machine's resolvers. If
	// Open finds none, it logs that, and such queries are refused.
	Forward *dns.ForwardConfig
	// Proxy serves the virtual IPs and node ports. The node fills in NodeAddrs and, in user space, Admit, if they are nil.
	Proxy *proxy.Config
	// Policy tracks the network policies. Without it none is enforced on this node.
	Policy *netpolicy.TrackerConfig
	// Enforcer puts the policies into the kernel. It is set only for Namespaces. The node adds its own to PodPrefixes.
	Enforcer *netpolicy.Config
	// WaitRevision is for a data plane of the application's own, which follows Node.Endpoints or Node.Policy. It returns when that
	// has reached a revision. Pods start and stop only when all nodes have.
	WaitRevision func(ctx context.Context, rev uint64) error

	// LogFileSize is the size in bytes at which a pod's log file is rotated: 4 KiB to 1 TiB. Default 10 MiB. The file of a process is
	// looked at once a second, and not while the node's program is away.
	LogFileSize int64
	// LogFiles is how many log files a pod keeps, with the one that it writes: 2 to 1,000. Default 5.
	LogFiles int
}

// deriveParts returns what Tune sees.
func (n *Node) deriveParts() Parts {
	c, pods, log := &n.cfg, &n.cfg.PodNetwork, n.log
	zone := c.Labels[clusterparts.LabelZone]
	p := Parts{
		Store: &raftstore.Config{
			Name: c.Name, Cluster: c.Cluster, Dir: filepath.Join(c.Dir, "store"), Join: c.Join, BootstrapExpect: c.BootstrapExpect,
			Learner: c.Learner, TLS: c.TLS, HeartbeatTimeout: n.timings.heartbeat, Logger: log,
			Listen: n.port.addr.String(), Network: n.port.networkFor(storeProtocol),
		},
		Gossip: &membership.Config{
			Name: c.Name, Cluster: c.Cluster, Dir: filepath.Join(c.Dir, "gossip"), Seeds: c.Join, Advertise: c.Advertise,
			TLS: c.TLS, Attributes: c.initialAttributes(), Logger: log,
			Listen: n.port.addr.String(), Network: n.port.networkFor(gossipProtocol),
		},
		Scheduler: &loop.Config{Preempt: scheduler.PreemptLower, Workers: 64, Logger: log},
		Endpoints: &service.TrackerConfig{Logger: log},
		Zone:      &dns.ZoneConfig{Origin: "cluster.local.", Reverse: append(append([]netip.Prefix{}, pods.Pods...), pods.Services...), NodeZone: zone, Logger: log},
		DNS:       &dns.Config{Network: unlessSystem(pods.Network), Logger: log},
		Proxy: &proxy.Config{
			Node: c.Name, Zone: zone, Mode: proxy.Userspace, ClientAddress: pods.Mode == Loopback, Network: unlessSystem(pods.Network), Logger: log,
		},
		Policy: &netpolicy.TrackerConfig{Logger: log},

		LogFileSize: 10 << 20, LogFiles: 5,
	}
	if pods.Mode == Namespaces {
		p.useKernelDataPlanes(c, log)
	}
	return p
}

// unlessSystem returns nil for the operating system's network, which some parts use in faster ways than a Network offers.
func unlessSystem(network clusterparts.Network) clusterparts.Network {
	if _, system := network.(clusterparts.SystemNetwork); system {
		return nil
	}
	return network
}

func (c *Config) initialAttributes() membership.Attributes {
	a := membership.Attributes{Labels: c.Labels, Resources: c.Resources}
	for _, t := range c.Taints {
		a.Taints = append(a.Taints, t.String())
	}
	return a
}

// settleParts drops the parts that depend on missing ones, and refuses what contradicts Config.
func (p *Parts) settleParts(c *Config) error {
	if p.OwnStore != nil {
		p.Store = nil
	}
	if p.OwnGossip != nil {
		p.Gossip = nil
	}
	hasStore := p.Store != nil || p.OwnStore != nil
	if !hasStore {
		p.Endpoints, p.Policy = nil, nil
	}
	if p.Endpoints == nil {
		p.Zone, p.Proxy = nil, nil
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
	errs := validation.FieldErrors{Object: "cluster.Parts"}
	switch {
	case !hasStore && p.Gossip == nil && p.OwnGossip == nil:
		errs.Add("Store", "and Gossip are both left out; a node needs one of them")
	case !hasStore && c.Run != nil:
		errs.Add("Store", "is left out; Config.Run needs a store")
	case p.WatchOnly && c.Run != nil:
		errs.Add("WatchOnly", "excludes Config.Run")
	}
	if p.LogFileSize < 4<<10 || p.LogFileSize > 1<<40 {
		errs.Addf("LogFileSize", "is %d; must be 4 KiB to 1 TiB", p.LogFileSize)
	}
	if p.LogFiles < 2 || p.LogFiles > 1000 {
		errs.Addf("LogFiles", "is %d; must be 2 to 1000", p.LogFiles)
	}
	if p.Scheduler == nil {
		return errs.Err()
	}
	if p.Scheduler.State != nil || p.Scheduler.LostAfter != 0 {
		errs.Add("Scheduler", "must have no State and no LostAfter: each leader makes its own, and Config.Failover sets the time")
	}
	return errors.Join(errs.Err(), validateScheduler(*p.Scheduler))
}

// openGossip also settles the node's advertised address, which gossip finds for a wildcard.
func (n *Node) openGossip() (err error) {
	if n.Members = n.parts.OwnGossip; n.parts.Gossip != nil {
		if n.Members, err = membership.Open(*n.parts.Gossip); err != nil {
			return err
		}
		n.closers = append(n.closers, n.Members.Close)
	}
	addr := cmp.Or(n.cfg.Advertise.Addr(), n.port.addr.Addr())
	if addr.IsUnspecified() && n.Members == nil {
		return &clusterparts.FieldError{Object: "cluster.Config", Path: "Advertise", Reason: "is required if Listen is a wildcard and gossip is left out"}
	}
	if addr.IsUnspecified() {
		addr = n.Members.Self().Addr.Addr()
	}
	n.addr = netip.AddrPortFrom(addr, cmp.Or(n.cfg.Advertise.Port(), n.port.addr.Port()))
	return nil
}

func (n *Node) openStore() (err error) {
	if n.Store = n.parts.OwnStore; n.parts.Store != nil {
		cfg := *n.parts.Store
		cfg.Advertise = cmp.Or(cfg.Advertise, n.addr.String())
		if n.Store, err = raftstore.Open(cfg); err != nil {
			return err
		}
		n.closers = append(n.closers, n.Store.Close)
	}
	if n.Store == nil || n.Members == nil {
		return nil
	}
	return n.Members.Set(func(a *membership.Attributes) {
		if offer := n.Store.Advertised(); offer.IsValid() {
			a.Offers = withOffer(a.Offers, offer)
		}
		if initial := n.cfg.initialAttributes(); n.parts.OwnGossip != nil {
			a.Labels, a.Resources = firstNonEmpty(a.Labels, initial.Labels), firstNonEmpty(a.Resources, initial.Resources)
			if len(a.Taints) == 0 {
				a.Taints = initial.Taints
			}
		}
	})
}

const storeOffer = "store"

func withOffer(offers map[string]netip.AddrPort, store netip.AddrPort) map[string]netip.AddrPort {
	all := map[string]netip.AddrPort{}
	maps.Copy(all, offers)
	all[storeOffer] = store
	return all
}

func firstNonEmpty[M ~map[string]V, V any](a, b M) M {
	if len(a) > 0 {
		return a
	}
	return b
}

// memberAsPeer is a member as the store's discovery sees it.
func memberAsPeer(m membership.Member) (raftstore.Peer, bool) {
	addr, ok := m.Attributes.Offers[storeOffer]
	return raftstore.Peer{
		Name: m.Name, Boot: m.Boot, Addr: addr, Gone: m.State == membership.Left, State: raftstore.PeerState(m.State),
		Degraded: m.Degraded, ViewAgrees: m.Agreed, Zone: m.Attributes.Labels[clusterparts.LabelZone],
	}, ok
}

func (n *Node) openPolicy() (err error) {
	if n.parts.Policy == nil {
		return nil
	}
	if n.Policy, err = netpolicy.NewTracker(*n.parts.Policy); err != nil || n.parts.Enforcer == nil {
		return err
	}
	if n.Enforcer, err = netpolicy.Open(*n.parts.Enforcer); err == nil {
		n.closers = append(n.closers, n.Enforcer.Close)
	}
	return err
}

func (n *Node) openServices() (err error) {
	p := &n.parts
	if p.Endpoints == nil {
		return nil
	}
	dialer := proxy.DialerConfig{Node: n.cfg.Name, Zone: n.cfg.Labels[clusterparts.LabelZone], Admit: n.admitDial, Network: callerNetwork{n}}
	var errs [3]error
	if p.Zone != nil {
		n.Zone, errs[0] = dns.NewZone(*p.Zone)
		dialer.Domain = p.Zone.Origin
	}
	n.Endpoints, errs[1] = service.NewTracker(*p.Endpoints)
	n.Dialer, errs[2] = proxy.NewDialer(dialer)
	if err := errors.Join(errs[:]...); err != nil || p.Proxy == nil {
		return err
	}
	cfg := *p.Proxy
	if cfg.NodeAddrs == nil {
		cfg.NodeAddrs = n.machineAddrs()
	}
	if cfg.Admit == nil && cfg.Mode != proxy.NFTables && n.Policy != nil {
		cfg.Admit = netpolicy.AdmitFunc[proxy.Flow](n.Policy)
	}
	if n.Proxy, err = proxy.Open(cfg); err == nil {
		n.closers = append(n.closers, n.Proxy.Close)
	}
	return err
}

func (n *Node) openDNS() (err error) {
	if n.parts.DNS == nil {
		return nil
	}
	cfg, routes := *n.parts.DNS, map[string]dns.Source{}
	for _, origin := range n.Zone.Origins() {
		routes[origin] = n.Zone
	}
	if n.parts.Forward != nil {
		forwarder, err := dns.NewForwarder(*n.parts.Forward)
		switch fault, _ := errors.AsType[*clusterparts.FieldError](err); {
		case err == nil:
			n.closers, routes["."] = append(n.closers, forwarder.Close), forwarder
		case fault != nil && fault.Path == "ResolvConf" && len(n.parts.Forward.Upstreams) == 0:
			n.log.Warn("the machine has no resolver, so pods resolve only the cluster's names until the node is opened again", "error", err)
		default:
			return err
		}
	}
	maps.Copy(routes, cfg.Routes)
	if cfg.Routes = routes; cfg.Answered == nil && n.Enforcer != nil {
		cfg.Answered = n.allowResolved
	}
	if n.DNS, err = dns.Open(cfg); err == nil {
		n.closers = append(n.closers, n.DNS.Close)
	}
	return err
}
