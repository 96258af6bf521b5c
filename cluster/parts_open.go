package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podnet"
	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/service"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// fetchFunc asks for the services of a namespace that the node does not have.
type fetchFunc = func(namespace string) (fetched <-chan struct{})

// openDataPlanes opens the pod network, policies, services and DNS. nodePort is the port of the node itself, which no
// pod may take, or 0. fetch is nil on a node that has all services.
func (w *wiring) openDataPlanes(nodePort uint16, fetch fetchFunc) error {
	if err := w.openPodNetwork(nodePort); err != nil {
		return err
	}
	if err := w.openPolicy(); err != nil {
		return err
	}
	if err := w.openServices(fetch); err != nil {
		return err
	}

	if err := w.openProxy(); err != nil {
		return err
	}

	return w.openDNS()
}

func (w *wiring) openPodNetwork(nodePort uint16) (err error) {
	p := &w.parts
	cfg := podnet.Config{
		PodNetwork:   w.cfg.PodNetwork,
		Node:         w.name,
		NodeAddr:     w.addr.Addr().WithZone(""),
		NodePort:     nodePort,
		MachineAddrs: w.machineAddrs,
		WriteAddrs:   func() { chans.Signal(w.attributesChanged) },
		Barrier:      w.barrier,
		ResolvConf:   filepath.Join(w.cfg.Dir, "resolv.conf"),
		Logger:       w.log,
	}

	cfg.MachineResolvConfs = []string{"/etc/resolv.conf", podnet.UpstreamsOfResolved}
	if c := p.Forward; c != nil && c.ResolvConf != "" && c.ResolvConf != cfg.MachineResolvConfs[0] {
		cfg.MachineResolvConfs = []string{c.ResolvConf}
	}

	if p.DNS != nil {
		cfg.DNSListen = p.DNS.Listen
		cfg.Origin = p.Zone.Origin
		cfg.Forwards = p.Forward != nil
	}

	if c := p.Proxy; c != nil && c.OnClose == proxy.Keep {
		cfg.Tables = append(cfg.Tables, podnet.Table{NetNS: c.NetNS, Name: cmp.Or(c.Table, nft.ProxyTable)})
	}
	if c := p.Enforcer; c != nil {
		cfg.Tables = append(cfg.Tables, podnet.Table{NetNS: c.NetNS, Name: cmp.Or(c.Table, nft.PolicyTable)})
	}

	cfg.ChecksSources = p.Enforcer == nil || p.Enforcer.DryRun

	w.network, err = podnet.Open(cfg)
	if err != nil {
		return err
	}
	w.closers = append(w.closers, w.network.Close)

	podsUseDNS := (cfg.Mode == Namespaces || cfg.DNS) && p.DNS != nil && w.cfg.Run != nil
	if podsUseDNS && len(w.network.DNS("").Servers) == 0 {
		w.log.Warn("pods get no resolv.conf: the DNS server is not on port 53 of an address that they reach",
			"listen", p.DNS.Listen)
	}

	return nil
}

func (w *wiring) openPolicy() (err error) {
	if w.parts.Policy == nil {
		return nil
	}

	w.Policy, err = netpolicy.NewTracker(*w.parts.Policy)
	if err != nil {
		return fmt.Errorf("cluster: Parts.Policy: %w", err)
	}

	w.network.UsePolicy(w.Policy)
	if w.parts.Enforcer == nil {
		return nil
	}

	w.Enforcer, err = netpolicy.Open(*w.parts.Enforcer)
	if err != nil {
		return fmt.Errorf("cluster: opening the policy enforcer: %w", err)
	}

	w.closers = append(w.closers, w.Enforcer.Close)
	return nil
}

func (w *wiring) openServices(fetch fetchFunc) error {
	p := &w.parts
	if p.Endpoints == nil {
		return nil
	}

	dialer := proxy.DialerConfig{
		Node:    w.cfg.Name,
		Zone:    w.cfg.Labels[clusterparts.LabelZone],
		Admit:   w.network.Admit,
		Network: w.network.ForDialer(),
		Fetch:   fetch,
	}

	// These can fail only for their configurations, whose faults are reported together.
	var zoneErr, trackerErr, dialerErr error
	if p.Zone != nil {
		zone := *p.Zone
		zone.ExpectServices = true
		if zone.Fetch == nil {
			zone.Fetch = fetch
		}
		w.Zone, zoneErr = dns.NewZone(zone)
		dialer.Domain = p.Zone.Origin
	}

	w.Endpoints, trackerErr = service.NewTracker(*p.Endpoints)
	w.Dialer, dialerErr = proxy.NewDialer(dialer)
	if err := errors.Join(zoneErr, trackerErr, dialerErr); err != nil {
		return err
	}

	w.network.UseServices(w.Dialer)
	return nil
}

func (w *wiring) openProxy() (err error) {
	if w.parts.Proxy == nil {
		return nil
	}

	cfg := *w.parts.Proxy
	if cfg.NodeAddrs == nil {
		cfg.NodeAddrs = w.machineAddrs()
	}
	if cfg.Admit == nil && cfg.Mode != proxy.NFTables && w.Policy != nil {
		cfg.Admit = netpolicy.AdmitFunc[proxy.Flow](w.Policy)
	}

	w.Proxy, err = proxy.Open(cfg)
	if err != nil {
		return fmt.Errorf("cluster: opening the service proxy: %w", err)
	}

	w.closers = append(w.closers, w.Proxy.Close)
	return nil
}

func (w *wiring) openDNS() (err error) {
	if w.parts.DNS == nil {
		return nil
	}

	cfg := *w.parts.DNS
	cfg.Routes, err = w.openDNSRoutes()
	if err != nil {
		return err
	}

	if w.cfg.PodNetwork.Mode == Namespaces && len(cfg.Recursion) > 0 { // pods with HostNetwork ask from these
		for _, addr := range slices.Concat(w.network.Resolvers(), w.machineAddrs()) {
			cfg.Recursion = append(slices.Clip(cfg.Recursion), netip.PrefixFrom(addr, addr.BitLen()))
		}
	}

	if w.cfg.PodNetwork.Mode == Namespaces && w.Policy != nil {
		cfg.View = w.restrictViews(cfg.View)
	}
	if cfg.Answered == nil && w.Enforcer != nil {
		cfg.Answered = w.admitResolved
	}

	if !cfg.FreeBind || cfg.Network != nil { // the addresses must be there for as long as it takes to bind them
		if err := w.network.SetResolving(true); err != nil {
			return fmt.Errorf("cluster: adding the addresses of the DNS server: %w", err)
		}
	}

	w.DNS, err = dns.Open(cfg)
	switch {
	case err == nil:
		w.closers = append(w.closers, w.DNS.Close, w.network.StopResolving)
	case w.cfg.PodNetwork.DNS && errors.As(err, new(*net.OpError)):
		err = fmt.Errorf("cluster: PodNetwork.DNS needs root, and no other server on port 53 of all addresses: %w", err)
	default:
		err = fmt.Errorf("cluster: opening the DNS server: %w", err)
	}

	return errors.Join(err, w.network.SetResolving(false))
}

// openDNSRoutes returns the sources of the DNS server: the cluster's zone, the forwarder, and the application's own.
func (w *wiring) openDNSRoutes() (map[string]dns.Source, error) {
	routes := map[string]dns.Source{}
	for _, origin := range w.Zone.Origins() {
		routes[origin] = w.Zone
	}

	if w.parts.Forward != nil {
		forwarder, err := dns.NewForwarder(*w.parts.Forward)
		fault, _ := errors.AsType[*clusterparts.FieldError](err)

		switch {
		case err == nil:
			w.closers = append(w.closers, forwarder.Close)
			routes["."] = forwarder
		case fault != nil && fault.Path == "ResolvConf" && len(w.parts.Forward.Upstreams) == 0:
			w.lacksResolver = true
			w.log.Warn("the machine has no resolver, so pods resolve only the cluster's names until it gets one, "+
				"or the node is given resolvers", "error", fault.Reason)
		default:
			return nil, fmt.Errorf("cluster: forwarding DNS: %w", err)
		}
	}

	maps.Copy(routes, w.parts.DNS.Routes)
	return routes, nil
}

// resolverInterval is how often a node that has found no resolver looks again.
const resolverInterval = 2 * time.Second

// forwardOncePossible adds the forwarder when the machine gets a resolver, as from a late DHCP lease. It returns when
// the node stops.
func (w *wiring) forwardOncePossible() {
	for retry.Sleep(w.ctx, resolverInterval) {
		if forwarder, err := dns.NewForwarder(*w.parts.Forward); err == nil {
			w.forwardUntilStopped(forwarder)
			return
		}
	}
}

func (w *wiring) forwardUntilStopped(forwarder *dns.Forwarder) {
	defer forwarder.Close()

	routes := w.DNS.Routes()
	if routes["."] != nil { // the application's own
		return
	}

	routes["."] = forwarder
	if w.DNS.SetRoutes(routes) == nil { // else the server has stopped
		w.log.Info("the machine has a resolver now, so pods resolve all names")
		<-w.ctx.Done()
	}
}

// admitResolved opens the firewall for the addresses of a name, before a pod learns them.
func (w *wiring) admitResolved(
	ctx context.Context, _ netip.Addr, name string, addrs []netip.Addr, ttl time.Duration,
) error {
	return w.Enforcer.Resolved(ctx, name, addrs, ttl)
}
