package dns

import (
	"net/netip"
	"slices"
	"strings"
)

// serviceRecord is the immutable, compact form of one service. Everything that common answers need is contiguous in
// data.
type serviceRecord struct {
	data   string // the sections, concatenated
	ends   [numDataSections]uint32
	id     uint32 // index in Zone.serviceNames
	kind   serviceKind
	absent bool // the name does not exist: it needs a ready endpoint and has none

	alias string      // canonical target of an ExternalName service
	ports []namedPort // of the endpoints if it is headless, otherwise of the VIPs

	// hosts and zones are indexed by endpoint, and are empty if no endpoint has such a value. Endpoints are sorted by
	// family, hostname and address.
	hosts     []string // "": named by its address, with dashes
	zones     []uint16 // index in zoneNames plus one; 0: unknown
	zoneNames []string // of topology zones
}

// serviceKind determines what a service's name resolves to.
type serviceKind uint8

const (
	kindClusterIP serviceKind = iota
	kindHeadless
	kindExternalName
)

// The numDataSections of a record's data. An address takes 4 or 16 bytes.
const (
	dataName = iota // name, then a dot
	dataNamespace
	dataVIPs4
	dataVIPs6
	dataEndpoints4 // ready and suspected endpoints
	dataEndpoints6
	dataSameZone4 // preferred endpoints: those in the clients' topology zone, or else those not suspected
	dataSameZone6
	numDataSections
)

func (r *serviceRecord) dataSection(i int) string {
	if i == 0 {
		return r.data[:r.ends[0]]
	}
	return r.data[r.ends[i-1]:r.ends[i]]
}

func (r *serviceRecord) serviceName() string { return r.data[:r.ends[dataName]-1] }
func (r *serviceRecord) namespace() string   { return r.dataSection(dataNamespace) }
func (r *serviceRecord) vipAddrs() packedAddrs {
	return packedAddrs{r.dataSection(dataVIPs4), r.dataSection(dataVIPs6)}
}
func (r *serviceRecord) endpointAddrs() packedAddrs {
	return packedAddrs{r.dataSection(dataEndpoints4), r.dataSection(dataEndpoints6)}
}

// serviceAddrs returns the addresses that the service's own name resolves to.
func (r *serviceRecord) serviceAddrs() packedAddrs {
	if r.kind == kindClusterIP {
		return r.vipAddrs()
	}
	if near := (packedAddrs{r.dataSection(dataSameZone4), r.dataSection(dataSameZone6)}); near.len() > 0 {
		return near
	}
	return r.endpointAddrs()
}

// packedAddrs is a list of addresses, concatenated by family.
type packedAddrs struct{ v4, v6 string }

func (p packedAddrs) len() int { return len(p.v4)/4 + len(p.v6)/16 }

// addrAt returns the i-th address. IPv4 addresses come first.
func (p packedAddrs) addrAt(i int) netip.Addr {
	if n := len(p.v4) / 4; i >= n {
		return netip.AddrFrom16([16]byte([]byte(p.v6[16*(i-n):])))
	}
	return netip.AddrFrom4([4]byte([]byte(p.v4[4*i:])))
}

// single returns a list of only the i-th address.
func (p packedAddrs) single(i int) packedAddrs {
	if n := len(p.v4) / 4; i >= n {
		return packedAddrs{v6: p.v6[16*(i-n):][:16]}
	}
	return packedAddrs{v4: p.v4[4*i:][:4]}
}

// indexOf returns the index of a, or -1.
func (p packedAddrs) indexOf(a netip.Addr) int {
	all, size, first := p.v6, 16, len(p.v4)/4
	b := a.As16()

	want := b[:]
	if a.Is4() {
		all, size, first, want = p.v4, 4, 0, b[12:]
	}

	for i := 0; i < len(all); i += size {
		if all[i:i+size] == string(want) {
			return first + i/size
		}
	}

	return -1
}

// appendHostLabel appends the i-th endpoint's label below its service.
func (r *serviceRecord) appendHostLabel(dst []byte, i int) []byte {
	if host := r.hostnameAt(i); host != "" {
		return append(dst, host...)
	}
	return appendAddrLabel(dst, r.endpointAddrs().addrAt(i))
}

// hostnameAt returns the i-th endpoint's hostname, or "".
func (r *serviceRecord) hostnameAt(i int) string {
	if len(r.hosts) == 0 {
		return ""
	}
	return r.hosts[i]
}

// addrsByLabel returns the addresses of the endpoints with this label: a hostname, or an address with dashes.
func (r *serviceRecord) addrsByLabel(label []byte) packedAddrs {
	if a, ok := parseAddrLabel(label); ok {
		if i := r.endpointAddrs().indexOf(a); i >= 0 && r.hostnameAt(i) == "" {
			return r.endpointAddrs().single(i)
		}
		return packedAddrs{}
	}
	return r.addrsByHostname(string(label))
}

// addrsSharingName returns the addresses of all endpoints with the same label as the i-th.
func (r *serviceRecord) addrsSharingName(i int) packedAddrs {
	if r.hostnameAt(i) == "" {
		return r.endpointAddrs().single(i)
	}
	return r.addrsByHostname(r.hosts[i])
}

func (r *serviceRecord) addrsByHostname(host string) packedAddrs {
	if len(r.hosts) == 0 {
		return packedAddrs{}
	}
	e := r.endpointAddrs()
	n := len(e.v4) / 4
	i, j := equalRange(r.hosts[:n], host)
	k, l := equalRange(r.hosts[n:], host)
	return packedAddrs{v4: e.v4[4*i : 4*j], v6: e.v6[16*k : 16*l]}
}

// equalRange returns the range [i, j) of the elements that equal s.
func equalRange(sorted []string, s string) (i, j int) {
	i, _ = slices.BinarySearch(sorted, s)
	for j = i; j < len(sorted) && sorted[j] == s; {
		j++
	}
	return i, j
}

// inTopologyZone reports whether the i-th endpoint is in zone. The empty zone matches all endpoints.
func (r *serviceRecord) inTopologyZone(zone string, i int) bool {
	return zone == "" || len(r.zones) > 0 && r.zones[i] > 0 && strings.EqualFold(r.zoneNames[r.zones[i]-1], zone)
}

// namedPort is a port that has SRV records.
type namedPort struct {
	name, proto string // "http", "_tcp"
	number      uint16
	endpoints   []bool // by endpoint: whether it has the port, set only for the first of each hostname; empty: all do
}

// matchesSRVName reports whether two labels, such as "_http" and "_tcp", name this port.
func (p *namedPort) matchesSRVName(name, proto []byte) bool {
	return string(proto) == p.proto && len(name) > 1 && name[0] == '_' && string(name[1:]) == p.name
}

// findPortBySRVName returns the port of a service with VIPs that two SRV labels name, or nil.
func (r *serviceRecord) findPortBySRVName(name, proto []byte) *namedPort {
	for i := range r.ports {
		if r.ports[i].matchesSRVName(name, proto) {
			return &r.ports[i]
		}
	}
	return nil
}

func (p *namedPort) servedBy(i int) bool { return len(p.endpoints) == 0 || p.endpoints[i] }

// eachSRVTarget calls f for each matching port of a headless service and each endpoint that has it, rotated to start at
// from. It stops and returns false if f returns false.
func (r *serviceRecord) eachSRVTarget(name, proto []byte, from int, f func(p *namedPort, endpoint int) bool) bool {
	n := r.endpointAddrs().len()
	for i := range r.ports {
		p := &r.ports[i]
		if !p.matchesSRVName(name, proto) {
			continue
		}
		for j := range n {
			if at := (from + j) % n; p.servedBy(at) && !f(p, at) {
				return false
			}
		}
	}

	return true
}

// endpointIndex returns the index of the endpoint with address a, or -1 if a is a VIP of the service.
func (r *serviceRecord) endpointIndex(a netip.Addr) int {
	if r.vipAddrs().indexOf(a) >= 0 {
		return -1
	}
	return r.endpointAddrs().indexOf(a)
}
