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
	"github.com/clusterparts/clusterparts/cluster/internal/podnet"
	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/service"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// openGossip also settles the node's advertised address, which gossip finds for a wildcard.
func (w *wiring) openGossip() (err error) {
	w.Members = w.parts.OwnGossip
	if w.parts.Gossip != nil {
		w.Members, err = membership.Open(*w.parts.Gossip)
		if err != nil {
			return err
		}
		w.closers = append(w.closers, w.Members.Close)
	}

	addr := cmp.Or(w.cfg.Advertise.Addr(), w.port.Addr().Addr())
	if addr.IsUnspecified() && w.Members == nil {
		return &clusterparts.FieldError{
			Object: "cluster.Config",
			Path:   "Advertise",
			Reason: "is required if Listen is a wildcard and gossip is left out",
		}
	}

	if addr.IsUnspecified() {
		addr = w.Members.Self().Addr.Addr()
	}

	w.addr = netip.AddrPortFrom(addr, cmp.Or(w.cfg.Advertise.Port(), w.port.Addr().Port()))
	return nil
}

func (w *wiring) openStore() (err error) {
	w.Store = w.parts.OwnStore
	if w.parts.Store != nil {
		cfg := *w.parts.Store
		cfg.Advertise = cmp.Or(cfg.Advertise, w.addr.String())
		w.Store, err = raftstore.Open(cfg)
		if err != nil {
			return err
		}
		w.closers = append(w.closers, w.Store.Close)
	}

	if w.Store != nil {
		w.KV, w.Share.KV, w.replica = w.Store, w.Store, w.Store
	}
	if w.Store == nil || w.Members == nil {
		return nil
	}

	return w.Members.Set(func(a *membership.Attributes) {
		if offer := w.Store.Advertised(); offer.IsValid() {
			a.Offers = withOffer(a.Offers, offer)
		}

		if initial := w.cfg.initialAttributes(); w.parts.OwnGossip != nil {
			a.Labels, a.Resources = firstNonEmpty(a.Labels, initial.Labels), firstNonEmpty(a.Resources,
				initial.Resources)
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

// memberAsPeer is a member as the store's discovery sees it. One that has left is of no interest once the store has
// removed it: the store would refuse a new node of that name, which may reach it sooner than gossip.
func (w *wiring) memberAsPeer(m membership.Member) (raftstore.Peer, bool) {
	if m.State == membership.Left && !w.isPeer(m.Name) {
		return raftstore.Peer{}, false
	}
	addr, ok := m.Attributes.Offers[storeOffer]
	return raftstore.Peer{
		Name: m.Name, Boot: m.Boot, Addr: addr, Gone: m.State == membership.Left, State: raftstore.PeerState(m.State),
		Degraded: m.Degraded, ViewAgrees: m.Agreed, Zone: m.Attributes.Labels[clusterparts.LabelZone],
	}, ok
}

func (w *wiring) isPeer(name string) bool {
	return slices.ContainsFunc(w.Store.Peers(), func(p raftstore.Peer) bool { return p.Name == name })
}

func (w *wiring) openPodNetwork() (err error) {
	p := &w.parts
	cfg := podnet.Config{
		PodNetwork:   w.cfg.PodNetwork,
		Node:         w.name,
		NodeAddr:     w.addr.Addr().WithZone(""),
		MachineAddrs: w.machineAddrs,
		Barrier:      &w.barriers,
		ResolvConf:   filepath.Join(w.cfg.Dir, "resolv.conf"),
		Logger:       w.log,
	}
	if w.port != nil {
		cfg.NodePort = w.port.Addr().Port()
	}

	if p.DNS != nil {
		cfg.DNSListen, cfg.Origin = p.DNS.Listen, p.Zone.Origin
	}

	if c := p.Proxy; c != nil && c.OnClose == proxy.Keep {
		cfg.Tables = append(cfg.Tables, podnet.Table{NetNS: c.NetNS, Name: cmp.Or(c.Table, nft.ProxyTable)})
	}
	if c := p.Enforcer; c != nil {
		cfg.Tables = append(cfg.Tables, podnet.Table{NetNS: c.NetNS, Name: cmp.Or(c.Table, nft.PolicyTable)})
	}

	w.network, err = podnet.Open(cfg)
	if err != nil {
		return err
	}

	w.closers = append(w.closers, w.network.Close)
	if (cfg.Mode == Namespaces || cfg.DNS) && p.DNS != nil && w.cfg.Run != nil && len(w.network.DNS("").Servers) == 0 {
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
		return err
	}

	w.network.UsePolicy(w.Policy)
	if w.parts.Enforcer == nil {
		return nil
	}

	w.Enforcer, err = netpolicy.Open(*w.parts.Enforcer)
	if err == nil {
		w.closers = append(w.closers, w.Enforcer.Close)
	}

	return err
}

func (w *wiring) openServices() (err error) {
	p := &w.parts
	if p.Endpoints == nil {
		return nil
	}

	dialer := proxy.DialerConfig{
		Node:    w.cfg.Name,
		Zone:    w.cfg.Labels[clusterparts.LabelZone],
		Admit:   w.network.Admit,
		Network: w.network.ForDialer(),
	}
	if w.worker != nil {
		dialer.Fetch = w.worker.uplink.Fetch
	}

	var errs [3]error
	if p.Zone != nil {
		zone := *p.Zone
		if zone.Fetch == nil {
			zone.Fetch = dialer.Fetch
		}
		w.Zone, errs[0] = dns.NewZone(zone)
		dialer.Domain = p.Zone.Origin
	}

	w.Endpoints, errs[1] = service.NewTracker(*p.Endpoints)
	w.Dialer, errs[2] = proxy.NewDialer(dialer)
	if err := errors.Join(errs[:]...); err != nil {
		return err
	}

	w.network.UseServices(w.Dialer)
	if p.Proxy == nil {
		return nil
	}

	cfg := *p.Proxy
	if cfg.NodeAddrs == nil {
		cfg.NodeAddrs = w.machineAddrs()
	}
	if cfg.Admit == nil && cfg.Mode != proxy.NFTables && w.Policy != nil {
		cfg.Admit = netpolicy.AdmitFunc[proxy.Flow](w.Policy)
	}

	w.Proxy, err = proxy.Open(cfg)
	if err == nil {
		w.closers = append(w.closers, w.Proxy.Close)
	}

	return err
}

func (w *wiring) openDNS() (err error) {
	if w.parts.DNS == nil {
		return nil
	}

	cfg, routes := *w.parts.DNS, map[string]dns.Source{}
	for _, origin := range w.Zone.Origins() {
		routes[origin] = w.Zone
	}

	if w.parts.Forward != nil {
		forwarder, err := dns.NewForwarder(*w.parts.Forward)
		switch fault, _ := errors.AsType[*clusterparts.FieldError](err); {
		case err == nil:
			w.closers, routes["."] = append(w.closers, forwarder.Close), forwarder
		case fault != nil && fault.Path == "ResolvConf" && len(w.parts.Forward.Upstreams) == 0:
			w.log.Warn(
				"the machine has no resolver, so pods resolve only the cluster's names until the node is opened again",
				"error", err,
			)
		default:
			return err
		}
	}

	maps.Copy(routes, cfg.Routes)
	cfg.Routes = routes
	if cfg.Answered == nil && w.Enforcer != nil {
		cfg.Answered = func(
			ctx context.Context, _ netip.Addr, name string, addrs []netip.Addr, ttl time.Duration,
		) error {
			return w.Enforcer.Resolved(ctx, name, addrs, ttl) // the firewall opens before a pod learns the addresses
		}
	}

	if !cfg.FreeBind || cfg.Network != nil { // the addresses must be there for as long as it takes to bind them
		if err := w.network.SetResolving(true); err != nil {
			return err
		}
	}

	w.DNS, err = dns.Open(cfg)
	if err == nil {
		w.closers = append(w.closers, w.DNS.Close, w.network.StopResolving)
	} else if w.cfg.PodNetwork.DNS && errors.As(err, new(*net.OpError)) {
		err = fmt.Errorf("cluster: PodNetwork.DNS needs root, and no other server on port 53 of all addresses: %w", err)
	}

	return errors.Join(err, w.network.SetResolving(false))
}
