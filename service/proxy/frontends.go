package proxy

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strconv"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service/internal/suspects"
)

// buildFrontends returns the frontends of a service on this node, sorted by key, and an error for each field that
// cannot be served.
func buildFrontends(s *clusterparts.Service, cfg *Config) (out []frontend, faults []error) {
	service := s.Key()
	bad := func(reason, format string, args ...any) {
		faults = append(faults, serviceFieldError(service, fmt.Sprintf(format, args...), reason))
	}

	if s.Name == "" {
		bad("must not be empty", "metadata.name")
	}
	if s.Headless || s.ExternalName != "" {
		return nil, faults
	}
	if hasOtherProxy(s) {
		return buildForeignFrontends(s, cfg), faults
	}

	s = withoutHeadlessSlices(s)
	sources, fieldFaults := checkPortsAndSources(s, service)
	faults = append(faults, fieldFaults...)
	if len(faults) > 0 {
		return nil, faults
	}

	extra := cfg.extraFor(s)
	taken := map[frontendKey]bool{}
	for _, at := range servedAddrs(s, cfg, sources) {
		if a := at.addr; !a.IsValid() || a.IsUnspecified() || a.IsMulticast() || a.Zone() != "" {
			bad("must be a unicast address", "%s", at.field)
			continue
		}
		if reason := cfg.invalidVIPReason(at.addr); !at.published && reason != "" {
			bad(reason, "%s", at.field)
			continue
		}

		for j, p := range s.Ports {
			number := p.Port
			if at.node {
				number = p.NodePort
			}

			key := frontendKey{proto: cmp.Or(p.Protocol, clusterparts.TCP), addr: netip.AddrPortFrom(at.addr, number)}
			seen := taken[key]
			if number == 0 || seen && at.published {
				continue // no node port, or an address that the service lists twice
			}
			if seen {
				bad("another port of the service has the same address, protocol and number", "spec.ports[%d]", j)
				continue
			}
			taken[key] = true

			f := frontend{
				frontendKey:   key,
				service:       service,
				port:          p.Name,
				field:         at.field,
				published:     at.published,
				sources:       at.sources,
				affinity:      s.Affinity,
				byClient:      extra.ByClient,
				proxyProtocol: extra.ProxyProtocol && key.proto == clusterparts.TCP && cfg.Mode == Userspace,
			}

			if !at.published {
				out = append(out, f.withTargets(s, cfg, clusterparts.ToVIP))
				continue
			}

			// Under policy Local, clients from outside get other endpoints than pods do.
			out = append(out, f.withTargets(s, cfg, clusterparts.FromInside))
			if s.ExternalPolicy == clusterparts.PolicyLocal && !key.isLoopback() {
				f.outside = true
				out = append(out, f.withTargets(s, cfg, clusterparts.FromOutside))
			}
		}
	}

	return sortFrontends(out), faults
}

// checkPortsAndSources returns the source ranges of the service with the given key, and an error for each port or range
// that cannot be served.
func checkPortsAndSources(s *clusterparts.Service, key string) (sources []netip.Prefix, faults []error) {
	bad := func(reason, format string, args ...any) {
		faults = append(faults, serviceFieldError(key, fmt.Sprintf(format, args...), reason))
	}

	for j, p := range s.Ports {
		if ipProtocolNumber(cmp.Or(p.Protocol, clusterparts.TCP)) == 0 {
			bad("must be TCP, UDP or SCTP", "spec.ports[%d].protocol", j)
		}
		if p.Port == 0 {
			bad("must be 1 to 65535", "spec.ports[%d].port", j)
		}
	}

	sources, err := s.EffectiveSourceRanges()
	if err != nil {
		faults = append(faults, err)
	}
	for i, p := range sources {
		if !p.IsValid() || p.Addr().Is4In6() {
			bad("must be an IPv4 or IPv6 prefix", "spec.loadBalancerSourceRanges[%d]", i)
		}
	}

	return sources, faults
}

func hasOtherProxy(s *clusterparts.Service) bool {
	_, has := s.Labels[clusterparts.LabelServiceProxyName]
	return has
}

// buildForeignFrontends returns the frontends of another proxy's service that the rules for Config.VIPs would reject.
func buildForeignFrontends(s *clusterparts.Service, cfg *Config) (out []frontend) {
	for _, at := range servedAddrs(s, cfg, nil) {
		if cfg.Mode != NFTables || at.published || isSpecialAddr(at.addr) || !inAnyPrefix(cfg.VIPs, at.addr) {
			continue
		}
		for _, p := range s.Ports {
			key := frontendKey{proto: cmp.Or(p.Protocol, clusterparts.TCP), addr: netip.AddrPortFrom(at.addr, p.Port)}
			if ipProtocolNumber(key.proto) != 0 {
				out = append(out, frontend{frontendKey: key, service: s.Key(), field: at.field, foreign: true})
			}
		}
	}

	return slices.CompactFunc(sortFrontends(out), func(a, b frontend) bool { return a.frontendKey == b.frontendKey })
}

// familyIndex is 0 for IPv4 and 1 for IPv6.
func familyIndex(a netip.Addr) int {
	if a.Unmap().Is6() {
		return 1
	}
	return 0
}

func serviceFieldError(key, path, reason string) error {
	return &clusterparts.FieldError{Object: "Service " + key, Path: path, Reason: reason}
}

// serviceAddr is an address at which a service is reached.
type serviceAddr struct {
	addr      netip.Addr
	field     string
	published bool
	node      bool // an address of the node, for node ports
	sources   []netip.Prefix
}

// servedAddrs lists the addresses of a service that cfg allows.
func servedAddrs(s *clusterparts.Service, cfg *Config, sources []netip.Prefix) (all []serviceAddr) {
	for i, a := range s.VIPs {
		all = append(all, serviceAddr{addr: a.Unmap(), field: "spec.clusterIPs[" + strconv.Itoa(i) + "]"})
	}

	for i, a := range s.LoadBalancerIPs {
		if isSpecialAddr(a) {
			continue
		}
		all = append(all, serviceAddr{
			addr:      a.Unmap(),
			field:     fmt.Sprintf("status.loadBalancer.ingress[%d]", i),
			published: true,
			sources:   allowedSources(sources, a.Unmap().Is6()),
		})
	}

	for i, a := range s.ExternalIPs {
		if inAnyPrefix(cfg.External, a.Unmap()) && !isSpecialAddr(a) {
			all = append(all, serviceAddr{
				addr:      a.Unmap(),
				field:     fmt.Sprintf("spec.externalIPs[%d]", i),
				published: true,
			})
		}
	}

	for _, a := range cfg.NodeAddrs {
		all = append(all, serviceAddr{addr: a.Unmap(), field: "spec.ports[*].nodePort", published: true, node: true})
	}

	return all
}

// isSpecialAddr reports addresses that a service must not publish, because a writer of its status could intercept the
// machine's local traffic.
func isSpecialAddr(a netip.Addr) bool {
	return a.IsLoopback() || a.IsLinkLocalUnicast() || a.IsUnspecified() || a.IsMulticast()
}

// invalidVIPReason says why an address cannot be a virtual IP, or returns "". Only NFTables restricts VIPs: its rules
// capture all traffic to the address, whereas a listener takes one port.
func (c *Config) invalidVIPReason(a netip.Addr) string {
	switch {
	case c.Mode != NFTables:
	case isSpecialAddr(a) || a == netip.AddrFrom4([4]byte{255, 255, 255, 255}):
		return "must not be a loopback, link-local or broadcast address"
	case len(c.VIPs) > 0 && !inAnyPrefix(c.VIPs, a):
		return "must be in Config.VIPs"
	}
	return ""
}

func inAnyPrefix(ps []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(ps, func(p netip.Prefix) bool { return p.Contains(a) })
}

// allowedSources returns the source ranges of one family. The result is nil if any client may connect, and empty if
// none may.
func allowedSources(ranges []netip.Prefix, ipv6 bool) []netip.Prefix {
	if own := disjointPrefixes(ranges, ipv6); own != nil {
		return own
	}

	// Manifests write 0.0.0.0/0 for everybody, also on dual-stack clusters.
	if len(ranges) == 0 || slices.ContainsFunc(ranges, func(p netip.Prefix) bool { return p.Bits() == 0 }) {
		return nil
	}
	return []netip.Prefix{}
}

// disjointPrefixes returns the prefixes of one family, sorted, without those contained in others.
func disjointPrefixes(ps []netip.Prefix, ipv6 bool) (out []netip.Prefix) {
	sorted := slices.SortedFunc(slices.Values(ps), func(a, b netip.Prefix) int {
		return cmp.Or(a.Masked().Addr().Compare(b.Masked().Addr()), cmp.Compare(a.Bits(), b.Bits()))
	})
	for _, p := range sorted {
		if n := len(out); p.Addr().Is6() == ipv6 && (n == 0 || !out[n-1].Overlaps(p)) {
			out = append(out, p.Masked())
		}
	}
	return out
}

// withTargets returns the frontend with the endpoints for traffic of the given origin.
func (f frontend) withTargets(s *clusterparts.Service, cfg *Config, from clusterparts.Origin) frontend {
	ipv6 := f.addr.Addr().Is6()
	wantsClientAddr := s.ExternalPolicy == clusterparts.PolicyLocal
	if cfg.Node == "" { // any endpoint may be local
		anywhere := *s
		anywhere.InternalPolicy, anywhere.ExternalPolicy = clusterparts.PolicyCluster, clusterparts.PolicyCluster
		s = &anywhere
	}

	// An endpoint that leaves the kernel's hashed slots gets other slots, and so other clients, when it returns.
	if f.byClient {
		s = suspects.TrustNew(s)
	}

	use, none := s.For(f.port, ipv6, cfg.Node, cfg.Zone, from)
	f.verdict, f.targets = none, convertTargets(use, ipv6, s.Namespace, cfg.Node)
	if len(f.targets) > 0 {
		f.verdict = clusterparts.Serve
	} else if f.verdict == clusterparts.Serve {
		f.verdict = clusterparts.Reject
	}

	if f.affinity > 0 {
		if trusted := suspects.TrustNew(s); trusted != s {
			use, _ = trusted.For(f.port, ipv6, cfg.Node, cfg.Zone, from)
			f.held = withoutTargets(convertTargets(use, ipv6, s.Namespace, cfg.Node), f.targets)
		}
	}

	// Without Inside, no client of a VIP is masqueraded for its endpoint's place. A proxy without a name takes for
	// local what looks like a pod, and what is promised the client's address.
	for _, targets := range [...][]target{f.targets, f.held} {
		for i := range targets {
			t := &targets[i]
			looksLocal := cfg.Node == "" && (t.pod != "" || wantsClientAddr || inAnyPrefix(cfg.Inside, t.addr.Addr()))
			if looksLocal || !f.published && len(cfg.Inside) == 0 {
				t.mayBeRemote = false
			}
		}
	}

	if f.proto == clusterparts.UDP || f.proto == clusterparts.TCP && cfg.ResetRemoved {
		f.serving = servingEndpoints(s, f.port, f.proto, ipv6)
	}

	return f
}

// unservedFields names the fields of a service that are not served with this configuration.
func unservedFields(s *clusterparts.Service, cfg *Config) (fields []string) {
	if s.Headless || s.ExternalName != "" || hasOtherProxy(s) {
		return nil
	}

	for _, f := range [...]struct {
		name   string
		wanted bool
	}{
		{"spec.externalIPs", slices.ContainsFunc(s.ExternalIPs, func(a netip.Addr) bool {
			return !inAnyPrefix(cfg.External, a.Unmap()) || isSpecialAddr(a)
		})},
		{"spec.healthCheckNodePort", s.HealthCheckNodePort != 0 && !servesHealthCheck(s, cfg)},
		{"spec.ports[].nodePort", len(cfg.NodeAddrs) == 0 &&
			slices.ContainsFunc(s.Ports, func(p clusterparts.ServicePort) bool { return p.NodePort != 0 })},
		{"status.loadBalancer.ingress", slices.ContainsFunc(s.LoadBalancerIPs, isSpecialAddr)},
		{"endpoints at loopback addresses", cfg.Mode == NFTables && hasLoopbackEndpoint(s)},
	} {
		if f.wanted {
			fields = append(fields, f.name)
		}
	}

	return fields
}

// hasLoopbackEndpoint reports an endpoint that the kernel does not route other machines' and pods' packets to.
func hasLoopbackEndpoint(s *clusterparts.Service) bool {
	return slices.ContainsFunc(s.Slices, func(slice *clusterparts.EndpointSlice) bool {
		return slice != nil && slices.ContainsFunc(slice.Endpoints, func(e clusterparts.Endpoint) bool {
			return e.Addr.IsLoopback()
		})
	})
}

func convertTargets(use []clusterparts.Target, ipv6 bool, namespace, node string) []target {
	out := make([]target, 0, len(use))
	for _, t := range use {
		a := t.Addr.Unmap()
		if !a.IsValid() || a.Is6() != ipv6 || t.Port == 0 {
			continue // unreachable, as in a slice of the wrong family
		}

		n := target{
			addr: netip.AddrPortFrom(a.WithZone(""), t.Port), weight: min(max(t.Weight, 1), 100),
			local: node == "" || t.Node == "" || t.Node == node, mayBeRemote: t.Node == "",
		}
		if t.Pod != "" {
			n.pod = namespace + "/" + t.Pod
		}

		out = append(out, n)
	}

	return sortTargets(out)
}

// sortTargets sorts by address and removes duplicates, in place.
func sortTargets(all []target) []target {
	slices.SortStableFunc(all, func(a, b target) int { return a.addr.Compare(b.addr) })
	return slices.CompactFunc(all, func(a, b target) bool { return a.addr == b.addr })
}

// withoutTargets returns the targets of all that are not among the sorted others.
func withoutTargets(all, others []target) (rest []target) {
	for _, t := range all {
		if !hasSortedTarget(others, t.addr) {
			rest = append(rest, t)
		}
	}
	return rest
}

func hasSortedTarget(sorted []target, a netip.AddrPort) bool {
	_, has := slices.BinarySearchFunc(sorted, a, func(t target, a netip.AddrPort) int { return t.addr.Compare(a) })
	return has
}

// servingEndpoints returns, sorted, the endpoints whose flows stay. For TCP those are all that the service lists. A UDP
// flow stays only with an endpoint that is ready, that serves while it terminates, or that is newly suspected.
func servingEndpoints(s *clusterparts.Service, port string, proto clusterparts.Protocol, ipv6 bool) []netip.AddrPort {
	var out []netip.AddrPort
	for _, sl := range s.Slices {
		if sl == nil {
			continue
		}
		if sl.IPv6 != ipv6 {
			continue
		}

		for _, p := range sl.Ports {
			if p.Name != port || cmp.Or(p.Protocol, clusterparts.TCP) != proto {
				continue
			}
			for i := range sl.Endpoints {
				e := &sl.Endpoints[i]
				if proto == clusterparts.TCP || e.Ready || e.Serving && e.Terminating || e.NewlySuspected {
					out = append(out, netip.AddrPortFrom(e.Addr.Unmap().WithZone(""), p.Port))
				}
			}
		}
	}

	slices.SortFunc(out, netip.AddrPort.Compare)
	return slices.Compact(out)
}

func ipProtocolNumber(p clusterparts.Protocol) uint8 {
	switch p {
	case clusterparts.TCP:
		return 6
	case clusterparts.UDP:
		return 17
	case clusterparts.SCTP:
		return 132
	}
	return 0
}

func (f *frontend) equal(g *frontend) bool {
	return f.frontendKey == g.frontendKey && f.service == g.service && f.port == g.port && f.verdict == g.verdict &&
		f.foreign == g.foreign &&
		f.affinity == g.affinity && f.byClient == g.byClient && f.proxyProtocol == g.proxyProtocol &&
		f.published == g.published && slices.Equal(f.held, g.held) &&
		(f.sources == nil) == (g.sources == nil) &&
		slices.Equal(f.sources, g.sources) && slices.Equal(f.targets, g.targets) && slices.Equal(f.serving, g.serving)
}

// withoutHeadlessSlices leaves out the slices that are labelled as only for DNS, as kube-proxy does.
func withoutHeadlessSlices(s *clusterparts.Service) *clusterparts.Service {
	isHeadless := func(slice *clusterparts.EndpointSlice) bool {
		if slice == nil {
			return false
		}
		_, has := slice.Labels["service.kubernetes.io/headless"]
		return has
	}
	if !slices.ContainsFunc(s.Slices, isHeadless) {
		return s
	}

	served := *s
	served.Slices = slices.DeleteFunc(slices.Clone(s.Slices), isHeadless)
	return &served
}
