package main

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// frontend is an address and port of a service with its endpoints, or a note on a part of the service that is not
// served.
type frontend struct {
	Service  string                `json:"service"`
	Port     string                `json:"port,omitempty"`
	Address  netip.AddrPort        `json:"address,omitzero"`
	Protocol clusterparts.Protocol `json:"protocol,omitempty"`
	// "inside" or "outside", if they are served differently.
	From        string         `json:"from,omitempty"`
	Sources     []netip.Prefix `json:"sources,omitempty"` // allowed sources; empty allows all
	Endpoints   []endpoint     `json:"endpoints,omitempty"`
	None        string         `json:"none,omitempty"`        // "drop" or "reject", if there are no endpoints
	Why         string         `json:"why,omitempty"`         // why there are none
	Connections *uint64        `json:"connections,omitempty"` // from inside and outside together
	Note        string         `json:"note,omitempty"`

	vip bool
}

// addrKey identifies the address, port and protocol, which only one service can own.
func (f *frontend) addrKey() string { return fmt.Sprint(f.Address, f.Protocol) }

type endpoint struct {
	Address netip.AddrPort `json:"address"`
	Percent float64        `json:"percent"` // of new connections
	Pod     string         `json:"pod,omitempty"`
	Node    string         `json:"node,omitempty"`
}

// withNote returns the frontend without endpoints, with the reason why it is not served.
func (f frontend) withNote(why string) frontend {
	return frontend{Service: f.Service, Port: f.Port, Address: f.Address, Protocol: f.Protocol, From: f.From, Note: why}
}

// listFrontends lists the frontends of all services, by the same rules as the proxy. owners maps each addrKey to the
// service that owns it now; for other addresses the owner is predicted.
func listFrontends(
	ctx context.Context, tracker *service.Tracker, cfg proxy.Config, owners map[string]string,
) ([]frontend, error) {
	services, err := clusterparts.Collect(ctx, tracker.Watch)
	if err != nil {
		return nil, err
	}

	keys := slices.Sorted(maps.Keys(services))
	wanted := map[string][]frontend{}
	next := map[string]string{}
	for _, vip := range []bool{true, false} { // virtual IPs take precedence, then the first service by name
		for _, key := range keys {
			s := services[key]
			if vip {
				wanted[key] = serviceFrontends(&s, cfg)
			}
			for _, f := range wanted[key] {
				if f.vip == vip {
					next[f.addrKey()] = cmp.Or(next[f.addrKey()], key)
				}
			}
		}
	}

	var all []frontend
	seen := map[string]bool{}
	for _, key := range keys {
		s := services[key]
		if why := noAddressReason(&s); why != "" {
			all = append(all, frontend{Service: key, Note: why})
		}

		for _, f := range wanted[key] {
			if o := cmp.Or(owners[f.addrKey()], next[f.addrKey()]); o != key {
				f.From = ""
				f = f.withNote("waiting: in use by service " + o)
			}
			if also := fmt.Sprint(key, f.addrKey(), f.From); !seen[also] { // a service may have an address twice
				seen[also] = true
				all = append(all, f)
			}
		}

		if left := unservedParts(s, cfg); len(left) > 0 && !hasOtherProxy(&s) {
			all = append(all, frontend{Service: key, Note: "not served: " + strings.Join(left, ", ")})
		}
	}

	return all, nil
}

func hasOtherProxy(s *clusterparts.Service) bool {
	_, has := s.Labels[clusterparts.LabelServiceProxyName]
	return has
}

// sourceRangesFor returns the source ranges in the family of a load-balancer address. A family without any is closed,
// unless a range is /0, and gets the ranges of the other family, which none of its clients matches.
func sourceRangesFor(s *clusterparts.Service, a netip.Addr) []netip.Prefix {
	all, _ := s.EffectiveSourceRanges() // the tracker has validated them
	own := slices.DeleteFunc(slices.Clone(all), func(p netip.Prefix) bool { return p.Addr().Is6() != a.Is6() })
	if len(own) == 0 && !slices.ContainsFunc(all, func(p netip.Prefix) bool { return p.Bits() == 0 }) {
		return all
	}
	return own
}

func noAddressReason(s *clusterparts.Service) string {
	switch {
	case hasOtherProxy(s):
		return fmt.Sprintf("is left to the proxy %q", s.Labels[clusterparts.LabelServiceProxyName])
	case s.ExternalName != "":
		return "is an alias of " + s.ExternalName
	case s.Headless:
		return "has no address: it is headless"
	case len(s.VIPs) == 0:
		return "has no address: -pool gives it one"
	}

	return ""
}

// serviceFrontends lists a service's cluster IPs, load-balancer addresses, external IPs and node ports.
func serviceFrontends(s *clusterparts.Service, cfg proxy.Config) (all []frontend) {
	if s.Headless || s.ExternalName != "" || hasOtherProxy(s) {
		return nil
	}

	add := func(
		a netip.Addr, port uint16, p clusterparts.ServicePort, from clusterparts.Origin, sources []netip.Prefix,
	) {
		f := frontend{
			Service:  s.Key(),
			Port:     p.Name,
			Address:  netip.AddrPortFrom(a, port),
			Protocol: cmp.Or(p.Protocol, clusterparts.TCP),
			Sources:  sources,
			vip:      from == clusterparts.ToVIP,
		}
		if f.vip || s.ExternalPolicy != clusterparts.PolicyLocal || a.IsLoopback() || cfg.Node == "" {
			all = append(all, f.withEndpoints(s, cfg, from))
			return
		}

		f.From = "inside"
		all = append(all, f.withEndpoints(s, cfg, clusterparts.FromInside))
		f.From = "outside"
		all = append(all, f.withEndpoints(s, cfg, clusterparts.FromOutside))
	}

	for _, p := range s.Ports {
		for _, a := range s.VIPs {
			add(a, p.Port, p, clusterparts.ToVIP, nil)
		}

		for _, a := range s.LoadBalancerIPs {
			if !isHostScoped(a) {
				add(a, p.Port, p, clusterparts.FromInside, sourceRangesFor(s, a))
			}
		}

		for _, a := range s.ExternalIPs {
			if isAllowedExternal(a, cfg) {
				add(a, p.Port, p, clusterparts.FromInside, nil)
			}
		}

		for _, a := range cfg.NodeAddrs {
			if p.NodePort != 0 {
				add(a, p.NodePort, p, clusterparts.FromInside, nil)
			}
		}
	}

	return all
}

// isHostScoped reports addresses that a service must not publish, because it could intercept the machine's local
// traffic.
func isHostScoped(a netip.Addr) bool { return a.IsLoopback() || a.IsLinkLocalUnicast() }

func isAllowedExternal(a netip.Addr, cfg proxy.Config) bool {
	return !isHostScoped(a) && slices.ContainsFunc(cfg.External, func(p netip.Prefix) bool { return p.Contains(a) })
}

// withEndpoints returns the frontend with the endpoints for traffic of the given origin.
func (f frontend) withEndpoints(s *clusterparts.Service, cfg proxy.Config, from clusterparts.Origin) frontend {
	if cfg.Node == "" { // every endpoint may be on this node
		from = clusterparts.FromInside
	}

	use, none := s.For(f.Port, f.Address.Addr().Is6(), cfg.Node, cfg.Zone, from)
	if len(use) == 0 {
		f.None, f.Why = strings.ToLower(none.String()), f.noEndpointsReason(s)
	}

	total := 0
	for _, t := range use {
		total += effectiveWeight(t)
	}

	for _, t := range use {
		f.Endpoints = append(f.Endpoints, endpoint{
			netip.AddrPortFrom(t.Addr, t.Port),
			100 * float64(effectiveWeight(t)) / float64(total),
			t.Pod,
			t.Node,
		})
	}

	return f
}

func (f frontend) noEndpointsReason(s *clusterparts.Service) string {
	// Endpoints in total, those of the right family, those that also have the port, and so on.
	var all, family, port, usable, ending int
	for _, sl := range s.Slices {
		all += len(sl.Endpoints)
		if sl.IPv6 != f.Address.Addr().Is6() {
			continue
		}

		family += len(sl.Endpoints)
		if !slices.ContainsFunc(sl.Ports, func(p clusterparts.EndpointPort) bool {
			return p.Name == f.Port && cmp.Or(p.Protocol, clusterparts.TCP) == f.Protocol && p.Port != 0
		}) {
			continue
		}

		port += len(sl.Endpoints)
		for _, e := range sl.Endpoints {
			if e.Ready || e.Serving && e.Terminating {
				usable++
			} else if e.Terminating {
				ending++
			}
		}
	}

	switch {
	case all == 0 && len(s.Selector) > 0:
		var labels []string
		for _, k := range slices.Sorted(maps.Keys(s.Selector)) {
			labels = append(labels, k+"="+s.Selector[k])
		}
		return "it has no endpoints: there is no running pod with " + strings.Join(labels, ",") +
			", an address and a known node"
	case all == 0:
		return "it has no endpoints"
	case family == 0:
		return "its endpoints are of the other address family"
	case port == 0:
		return fmt.Sprintf("its endpoints have no %s port named %q", f.Protocol, f.Port)
	case usable > 0:
		return "its traffic policy is Local, and no endpoint that may serve is on this node"
	case ending == port:
		return "its endpoints are terminating"
	case ending > 0:
		return "its endpoints are terminating or not ready"
	}

	return "its endpoints are not ready"
}

func effectiveWeight(t clusterparts.Target) int { return max(1, int(t.Weight)) }

// unservedParts names the parts of a service that the flags do not enable.
func unservedParts(s clusterparts.Service, cfg proxy.Config) (left []string) {
	for _, p := range s.Ports {
		if p.NodePort != 0 && len(cfg.NodeAddrs) == 0 {
			left = append(left, fmt.Sprintf("node port %d without a -node-addr", p.NodePort))
		}
	}

	for _, a := range s.ExternalIPs {
		if !isAllowedExternal(a, cfg) {
			left = append(left, fmt.Sprintf("address %v is outside -external", a))
		}
	}

	ip := s.RequestedLoadBalancerIP
	if ip != "" && s.Type == clusterparts.TypeLoadBalancer && len(s.LoadBalancerIPs) == 0 {
		left = append(left, fmt.Sprintf("loadBalancerIP %s is not in the service's status", ip))
	}

	return left
}
