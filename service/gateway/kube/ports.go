package kube

import (
	"cmp"
	"net"
	"net/netip"
	"strconv"

	"github.com/clusterparts/clusterparts/internal/routespec"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// portKey identifies a socket.
type portKey struct {
	address netip.Addr // the zero value: all of the host
	number  uint16
	isUDP   bool
	owner   string // with number 0, what keeps those apart that the gateway gives different free ports
	isMark  bool   // no socket, but the mark that the port is taken on some single address
}

// sharedPort is what the listeners of a socket have claimed.
type sharedPort struct {
	family string
	hosts  hostSet
}

// protocolFamily is equal for protocols that can share a socket.
func protocolFamily(protocol string) string {
	if protocol == routespec.ProtocolHTTPS {
		return routespec.ProtocolTLS
	}
	return protocol
}

// markIndistinctListeners finds the conflicts among the listeners of one Gateway. The API forbids to pick a winner
// there.
func markIndistinctListeners(listeners []*listenerState) {
	for _, l := range listeners {
		for _, other := range listeners {
			a, b := l.spec, other.spec
			switch {
			case l == other || a.Port != b.Port ||
				(a.Protocol == routespec.ProtocolUDP) != (b.Protocol == routespec.ProtocolUDP):
			case protocolFamily(a.Protocol) != protocolFamily(b.Protocol):
				l.conflict = problemf("ProtocolConflict", "listener %s has protocol %s on the same port",
					b.Name, b.Protocol)
			case a.Hostname == b.Hostname:
				l.conflict = cmp.Or(l.conflict,
					problemf("HostnameConflict", "listener %s has the same port and hostname", b.Name))
			}
		}
	}
}

func (t *translator) listenPort(port routespec.Port) uint16 {
	if t.options.ListenPort == nil {
		return uint16(port)
	}
	return t.options.ListenPort(uint16(port))
}

func joinAddress(address netip.Addr, port uint16) string {
	if !address.IsValid() {
		return ":" + strconv.Itoa(int(port))
	}
	return netip.AddrPortFrom(address, port).String()
}

func newPortKey(address netip.Addr, number uint16, family, listener string) portKey {
	key := portKey{address: address, number: number, isUDP: family == routespec.ProtocolUDP}
	if number == 0 {
		key.owner = family
		if family == routespec.ProtocolTCP || family == routespec.ProtocolUDP {
			key.owner = listener
		}
	}
	return key
}

// claimPorts reserves a listener's port and host on all of its addresses, unless an earlier listener is in the way on
// one.
func (t *translator) claimPorts(l *listenerState) {
	family, number := protocolFamily(l.spec.Protocol), t.listenPort(l.spec.Port)
	var keys []portKey
	for _, address := range l.owner.gateway.addresses {
		key := newPortKey(address, number, family, l.owner.key+"/"+string(l.spec.Name))
		switch port := t.ports[key]; {
		case t.isTakenByOtherSocket(key):
			l.rejection = problemf("PortUnavailable",
				"port %d cannot be bound both on all addresses and on a single one", number)
			return
		case port == nil:
		case port.family != family:
			l.conflict = problemf("ProtocolConflict",
				"a listener that takes precedence has another protocol on port %d", number)
			return
		case port.hosts.members[l.spec.Hostname]:
			l.conflict = problemf("HostnameConflict",
				"a listener that takes precedence has the same hostname on port %d", number)
			return
		}

		keys = append(keys, key)
	}

	for _, key := range keys {
		l.ports = append(l.ports, t.claimPort(key, family, l.spec.Hostname))
	}
}

// isTakenByOtherSocket decides by age what the kernel would decide by the order of events.
func (t *translator) isTakenByOtherSocket(key portKey) bool {
	other := portKey{number: key.number, isUDP: key.isUDP, isMark: !key.address.IsValid()}
	return key.number != 0 && t.ports[other] != nil
}

func (t *translator) claimPort(key portKey, family string, host routespec.Hostname) *sharedPort {
	port := t.ports[key]
	if port == nil {
		port = &sharedPort{family: family}
		t.ports[key] = port
		if key.address.IsValid() {
			t.ports[portKey{number: key.number, isUDP: key.isUDP, isMark: true}] = port
		}
	}

	port.hosts.addHost(host)
	return port
}

// claimIngressPort reserves the port of a listener that checkOptions has accepted, and returns its address.
func (t *translator) claimIngressPort(l gateway.Listener, host routespec.Hostname) netip.Addr {
	addressText, portText, err := net.SplitHostPort(l.Addr)
	if err != nil {
		return netip.Addr{} // it has no socket
	}

	address, _ := netip.ParseAddr(addressText)
	number, _ := strconv.ParseUint(portText, 10, 16)

	address, family := canonicalAddress(address), routespec.ProtocolHTTP
	if l.TLS != nil {
		family = routespec.ProtocolTLS
	}

	port := t.claimPort(newPortKey(address, uint16(number), family, l.Name), family, host)
	if l.ProxyProtocol {
		port.family += " behind PROXY" // which no Gateway's listener can share
	}

	return address
}
