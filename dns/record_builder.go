package dns

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"unique"

	"github.com/clusterparts/clusterparts"
)

// recordBuilder converts services to serviceRecords. It reuses its buffers, so that an unchanged service needs no new
// record.
type recordBuilder struct {
	originLen   int
	ignoreEmpty bool // services with VIPs need a ready endpoint too
	podNames    bool // endpoints without a hostname are named after their pod
	nodeZone    string

	r     serviceRecord // the record being built, except for its data
	data  []byte        // the data of r
	ready []readyEndpoint
}

// readyEndpoint is an endpoint that will be stored in the record.
type readyEndpoint struct {
	addr        netip.Addr
	host, zone  string
	slice       int
	order       int  // original position in the service
	isSuspected bool // it has only its own name
}

// buildRecord builds the record of a service. The result stays in p until the next call.
func (p *recordBuilder) buildRecord(s *clusterparts.Service) error {
	refuse := func(path, reason string) error {
		return &clusterparts.FieldError{Object: "Service " + s.Key(), Path: path, Reason: reason}
	}

	r := &p.r
	*r = serviceRecord{ports: r.ports[:0], hosts: r.hosts[:0], zones: r.zones[:0], zoneNames: r.zoneNames[:0]}
	p.ready, p.data = p.ready[:0], p.data[:0]
	switch {
	case !isLowerDNSLabel(s.Namespace):
		return refuse("metadata.namespace", "not a DNS label")
	case !isLowerDNSLabel(s.Name):
		return refuse("metadata.name", "not a DNS label")
	case s.ExternalName != "":
		r.kind, r.alias = kindExternalName, canonicalName(s.ExternalName)
		if r.alias == "" {
			return refuse("spec.externalName", "not a domain name")
		}
	default:
		if s.Headless {
			r.kind = kindHeadless
		}

		for i, a := range s.VIPs {
			if !a.IsValid() {
				return refuse(fmt.Sprintf("spec.clusterIPs[%d]", i), "not an IP address")
			}
		}

		p.collectReadyEndpoints(s)
		r.absent = len(p.ready) == 0 && (s.Headless || p.ignoreEmpty)
	}

	p.data = append(append(p.data, s.Name...), '.')
	p.endSection(dataName)
	p.data = append(p.data, s.Namespace...)
	p.endSection(dataNamespace)
	p.packVIPs(s)
	p.packEndpoints(s)
	p.packSameZone(s)
	return nil
}

func (p *recordBuilder) endSection(section int) { p.r.ends[section] = uint32(len(p.data)) }

func (p *recordBuilder) packAddr(a netip.Addr) {
	if a.Is4() {
		b := a.As4()
		p.data = append(p.data, b[:]...)
		return
	}
	b := a.As16()
	p.data = append(p.data, b[:]...)
}

// packVIPs packs the service's VIPs and their ports. If two ports have the same name and protocol, the first wins.
func (p *recordBuilder) packVIPs(s *clusterparts.Service) {
	here := p.r.kind == kindClusterIP && !p.r.absent
	for section := dataVIPs4; section <= dataVIPs6; section++ {
		for i, a := range s.VIPs {
			a = a.Unmap().WithZone("")
			again := slices.ContainsFunc(s.VIPs[:i], func(b netip.Addr) bool { return b.Unmap().WithZone("") == a })
			if here && !again && a.Is4() == (section == dataVIPs4) {
				p.packAddr(a)
			}
		}
		p.endSection(section)
	}

	for i := 0; i < len(s.Ports) && here; i++ {
		q, ok := newNamedPort(s.Ports[i].Name, s.Ports[i].Protocol, s.Ports[i].Port)
		if ok && !slices.ContainsFunc(p.r.ports, func(o namedPort) bool {
			return o.name == q.name && o.proto == q.proto
		}) {
			p.r.ports = append(p.r.ports, q)
		}
	}
}

// packEndpoints packs the ready endpoints with their hostnames, zones and ports.
func (p *recordBuilder) packEndpoints(s *clusterparts.Service) {
	r := &p.r
	p.endSection(dataEndpoints4)

	head := 0 // the first endpoint of the same hostname
	for i, f := range p.ready {
		if i == 0 || f.addr != p.ready[i-1].addr {
			head = p.firstWithHostname(i, head)
			p.packAddr(f.addr)
			if f.addr.Is4() {
				p.endSection(dataEndpoints4)
			}
			r.hosts = append(r.hosts, f.host)
			r.zones = append(r.zones, p.topologyZoneID(f.zone))
		}

		if s.Headless && !f.isSuspected {
			p.addEndpointPorts(s.Slices[f.slice].Ports, head)
		}
	}

	p.endSection(dataEndpoints6)
	for i := range r.ports {
		if q := &r.ports[i]; s.Headless {
			q.endpoints = q.endpoints[:len(r.hosts)]
			if !slices.Contains(q.endpoints, false) {
				q.endpoints = nil
			}
		}
	}

	if !slices.ContainsFunc(r.hosts, func(h string) bool { return h != "" }) {
		r.hosts = r.hosts[:0]
	}
	if len(r.zoneNames) == 0 {
		r.zones = r.zones[:0]
	}
}

// packSameZone packs the endpoints in the clients' topology zone, if the service prefers them. Otherwise, if some
// endpoints are suspected, it packs the others.
func (p *recordBuilder) packSameZone(s *clusterparts.Service) {
	isPreferred := func(f readyEndpoint) bool {
		return s.Distribution == clusterparts.PreferSameZone && f.zone != "" && f.zone == p.nodeZone
	}
	isSuspected := func(f readyEndpoint) bool { return f.isSuspected }
	if slices.ContainsFunc(p.ready, isSuspected) && !slices.ContainsFunc(p.ready, isPreferred) {
		isPreferred = func(f readyEndpoint) bool { return !f.isSuspected }
	}

	p.endSection(dataSameZone4)
	for i, f := range p.ready {
		if isPreferred(f) && (i == 0 || f.addr != p.ready[i-1].addr) {
			p.packAddr(f.addr)
			if f.addr.Is4() {
				p.endSection(dataSameZone4)
			}
		}
	}

	p.endSection(dataSameZone6)
}

// equalsRecord reports whether the record that was built last equals r.
func (p *recordBuilder) equalsRecord(r *serviceRecord) bool {
	return r.data == string(p.data) && r.ends == p.r.ends && r.kind == p.r.kind && r.absent == p.r.absent &&
		r.alias == p.r.alias &&
		slices.Equal(r.hosts, p.r.hosts) && slices.Equal(r.zones, p.r.zones) &&
		slices.Equal(r.zoneNames, p.r.zoneNames) &&
		slices.EqualFunc(r.ports, p.r.ports, func(p, q namedPort) bool {
			return p.name == q.name && p.proto == q.proto && p.number == q.number &&
				slices.Equal(p.endpoints, q.endpoints)
		})
}

// cloneRecord returns a copy of the record that was built last.
func (p *recordBuilder) cloneRecord() *serviceRecord {
	r := p.r
	r.data = string(p.data)
	r.hosts, r.zones, r.zoneNames, r.ports =
		cloneExact(r.hosts), cloneExact(r.zones), cloneExact(r.zoneNames), cloneExact(r.ports)
	for i := range r.ports {
		q := &r.ports[i]
		// Most services share a few port names; one copy stays in the CPU cache.
		q.name, q.endpoints = unique.Make(q.name).Value(), cloneExact(q.endpoints)
	}

	return &r
}

// cloneExact returns a copy of s without spare capacity, or nil if s is empty.
func cloneExact[T any](s []T) []T {
	if len(s) == 0 {
		return nil
	}
	return append(make([]T, 0, len(s)), s...)
}

// collectReadyEndpoints collects the ready endpoints and sorts them by family, hostname and address.
func (p *recordBuilder) collectReadyEndpoints(s *clusterparts.Service) {
	hosts := false
	for i, sl := range s.Slices {
		if sl == nil {
			continue
		}

		for j := range sl.Endpoints {
			e := &sl.Endpoints[j]
			if !e.Ready && !e.Suspected || !e.Addr.IsValid() {
				continue
			}

			f := readyEndpoint{
				addr:  e.Addr.Unmap().WithZone(""),
				host:  p.endpointHostname(s, e),
				slice: i,
				order: len(p.ready),

				isSuspected: !e.Ready,
			}

			hosts = hosts || f.host != ""
			if s.Headless && e.Ready {
				f.zone = e.Zone
			}

			p.ready = append(p.ready, f)
		}
	}

	slices.SortFunc(p.ready, func(a, b readyEndpoint) int {
		return cmp.Or(a.addr.Compare(b.addr), cmp.Compare(a.order, b.order))
	})

	if !hosts {
		return
	}

	for i := 1; i < len(p.ready); i++ {
		if f, before := &p.ready[i], p.ready[i-1]; f.addr == before.addr {
			// A duplicate address keeps its first hostname.
			f.host = before.host
		}
	}

	slices.SortFunc(p.ready, func(a, b readyEndpoint) int {
		return cmp.Or(cmp.Compare(a.addr.BitLen(), b.addr.BitLen()), cmp.Compare(a.host, b.host),
			a.addr.Compare(b.addr), cmp.Compare(a.order, b.order))
	})
}

// endpointHostname returns the label of an endpoint below its service, or "" if it is named by its address. A hostname
// that looks like an address, or would make the domain name too long, is ignored.
func (p *recordBuilder) endpointHostname(s *clusterparts.Service, e *clusterparts.Endpoint) string {
	host := e.Hostname
	if host == "" && p.podNames {
		host = e.Pod
	}

	host = strings.ToLower(host)
	const dots = 6 // length octets: host, name, namespace, svc and the two ends
	if !isLowerDNSLabel(host) || len(host)+len(s.Name)+len(s.Namespace)+len("svc")+p.originLen+dots > 255 {
		return ""
	}

	if _, address := parseAddrLabel([]byte(host)); address {
		return ""
	}

	return host
}

// firstWithHostname returns the index in the record of the first endpoint with the hostname of p.ready[i], or the next
// free index if there is none yet. last is the result for the previous endpoint.
func (p *recordBuilder) firstWithHostname(i, last int) int {
	f, next := p.ready[i], len(p.r.hosts)
	if f.host == "" {
		return next
	}
	if i > 0 && p.ready[i-1].host == f.host && p.ready[i-1].addr.Is4() == f.addr.Is4() {
		return last
	}

	if f.addr.Is6() {
		n := (p.r.ends[dataEndpoints4] - p.r.ends[dataVIPs6]) / 4
		if j, k := equalRange(p.r.hosts[:n], f.host); j < k {
			return j
		}
	}

	return next
}

// topologyZoneID returns the value that serviceRecord.zones uses for a topology zone.
func (p *recordBuilder) topologyZoneID(name string) uint16 {
	if name == "" {
		return 0
	}
	i := slices.Index(p.r.zoneNames, name)
	if i < 0 {
		i, p.r.zoneNames = len(p.r.zoneNames), append(p.r.zoneNames, name)
	}
	return uint16(i + 1)
}

// addEndpointPorts gives the endpoint at i its ports.
func (p *recordBuilder) addEndpointPorts(ports []clusterparts.EndpointPort, i int) {
	for _, ep := range ports {
		q, ok := newNamedPort(ep.Name, ep.Protocol, ep.Port)
		if !ok {
			continue
		}

		j := slices.IndexFunc(p.r.ports, func(o namedPort) bool {
			return o.name == q.name && o.proto == q.proto && o.number == q.number
		})

		if j < 0 {
			q.endpoints = make([]bool, len(p.ready))
			j, p.r.ports = len(p.r.ports), append(p.r.ports, q)
		}

		p.r.ports[j].endpoints[i] = true
	}
}

// newNamedPort converts a port to the form used in queries. It returns false for an unnamed port, which has no SRV
// record.
func newNamedPort(name string, protocol clusterparts.Protocol, number uint16) (namedPort, bool) {
	proto := "_tcp"
	switch protocol {
	case "", clusterparts.TCP:
	case clusterparts.UDP:
		proto = "_udp"
	default:
		proto = "_" + strings.ToLower(string(protocol))
	}
	return namedPort{name: strings.ToLower(name), proto: proto, number: number}, name != ""
}
