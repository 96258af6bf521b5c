package gateway

import (
	"cmp"
	"net"
	"net/netip"
	"strconv"
)

// listener is a compiled Listener.
type listener struct {
	name       string
	protocol   Protocol
	port       *port
	publicPort uint16
	tls        *serverTLS  // nil: the gateway does not terminate TLS
	table      *routeTable // as NewRoutes has made it; see Routes.tableOf
}

func (l *listener) isStream() bool { return l.protocol != HTTP && l.protocol != HTTPS }

// port is the listeners that share a socket.
type port struct {
	key           portKey
	protocol      Protocol // HTTP, TLS (also for HTTPS), TCP or UDP
	proxyProtocol bool
	listeners     []*listener
	byHost        hostIndex[*listener]

	// Listeners on both 0.0.0.0 and [::] share a socket for both families, so that adding one of them binds nothing.
	// Routes.portByKey then has the port that was listed first.
	family family
	twin   *port // of the other family; nil with anyFamily
}

// family is the clients that a port is for.
type family uint8

const (
	anyFamily family = iota
	onlyIPv4
	onlyIPv6
)

// admits is true for the zero address, which stands for an unknown one.
func (f family) admits(addr netip.Addr) bool {
	return f == anyFamily || !addr.IsValid() || addr.Unmap().Is4() == (f == onlyIPv4)
}

func (p *port) forFamilyOf(peer netip.Addr) *port {
	if p.family.admits(peer) {
		return p
	}
	return p.twin
}

// familyOfWildcard returns the family that an address names if it is 0.0.0.0 or [::].
func familyOfWildcard(addr string) family {
	parsed, err := netip.ParseAddrPort(addr)
	switch ip := parsed.Addr().Unmap(); {
	case err != nil || !ip.IsUnspecified():
		return anyFamily
	case ip.Is4():
		return onlyIPv4
	}

	return onlyIPv6
}

// listenerFamilies returns the family of each listener. A wildcard address is for both families, unless its port has
// listeners on 0.0.0.0 and on [::], and none without a host.
func listenerFamilies(specs []Listener) []family {
	keys := make([]portKey, len(specs))
	written := map[portKey][3]bool{} // by family
	for i := range specs {
		keys[i], _, _ = portKeyOf(&specs[i])
		forms := written[keys[i]]
		forms[familyOfWildcard(specs[i].Addr)] = true
		written[keys[i]] = forms
	}

	families := make([]family, len(specs))
	for i, key := range keys {
		if written[key] == [3]bool{onlyIPv4: true, onlyIPv6: true} {
			families[i] = familyOfWildcard(specs[i].Addr)
		}
	}

	return families
}

// portKey identifies a socket from one Routes to the next. The zero value stands for Gateway.ServeHTTP.
type portKey struct {
	isUDP bool
	addr  string // canonical
	owner string // with port 0, what keeps those apart that cannot share a socket
}

// listenerFor returns the listener whose Host fits best, or nil.
func (p *port) listenerFor(host string) *listener {
	for l := range p.byHost.lookUp(host) {
		return l
	}
	return nil
}

func (c *compiler) compileListeners(specs []Listener) {
	if len(specs) == 0 {
		specs = []Listener{{}}
	}
	c.routes.listeners, c.routes.portByKey = map[string]*listener{}, map[portKey]*port{}
	for i, f := range listenerFamilies(specs) {
		c.compileListener(i, &specs[i], f)
	}
}

func (c *compiler) compileListener(i int, spec *Listener, f family) {
	defer c.prefixFaults(len(c.Faults), "Listeners", i)
	l := &listener{name: cmp.Or(spec.Name, spec.Addr), protocol: protocolOf(spec), publicPort: spec.PublicPort}

	c.checkListenerProtocol(spec, l.protocol)
	l.tls = c.compileServerTLS(spec.TLS, l.protocol)
	if c.routes.listeners[l.name] != nil {
		c.Addf("Name", "another listener is called %q", l.name)
	}

	c.routes.listeners[l.name] = l
	if l.isStream() {
		c.streamListeners = append(c.streamListeners, l)
	} else {
		c.httpListeners = append(c.httpListeners, l)
	}

	c.joinPort(l, spec, f)
}

func (c *compiler) checkListenerProtocol(spec *Listener, protocol Protocol) {
	switch protocol {
	case HTTP, HTTPS, TLS, TCP, UDP:
	default:
		c.Add("Protocol", "must be HTTP, HTTPS, TLS, TCP or UDP")
		return
	}

	if spec.TLS == nil && protocol == HTTPS {
		c.Add("TLS", "is required for HTTPS")
	}
	if spec.TLS != nil && protocol != HTTPS && protocol != TLS {
		c.Addf("TLS", "is not for %s", protocol)
	}
	if spec.Host != "" && (protocol == TCP || protocol == UDP) {
		c.Addf("Host", "is not for %s", protocol)
	}

	if spec.Addr == "" && protocol != HTTP {
		c.Addf("Addr", "is required for %s", protocol)
	}
	if spec.ProxyProtocol && (protocol == UDP || spec.Addr == "") {
		c.Add("ProxyProtocol", "needs a TCP socket")
	}
}

func protocolOf(spec *Listener) Protocol {
	if spec.TLS != nil {
		return cmp.Or(spec.Protocol, HTTPS)
	}
	return cmp.Or(spec.Protocol, HTTP)
}

// socketProtocolOf returns what listeners must have in common to share a port.
func socketProtocolOf(spec *Listener) Protocol {
	if protocol := protocolOf(spec); protocol != HTTPS {
		return protocol
	}
	return TLS
}

// portKeyOf returns the key of a listener's socket, and the number of its port.
func portKeyOf(spec *Listener) (key portKey, number uint16, ok bool) {
	protocol := socketProtocolOf(spec)
	key.isUDP = protocol == UDP
	if spec.Addr == "" {
		return key, 0, true
	}

	key.addr, number, ok = parseListenAddr(spec.Addr)
	if number == 0 {
		key.owner = string(protocol)
		if protocol == TCP || protocol == UDP {
			key.owner += " " + cmp.Or(spec.Name, spec.Addr)
		}
	}

	return key, number, ok
}

// findOrAddPort returns the port that has the key and the family of wanted, which it adds if there is none.
func (c *compiler) findOrAddPort(wanted *port) *port {
	first := c.routes.portByKey[wanted.key]
	switch {
	case first == nil:
		c.routes.portByKey[wanted.key] = wanted
	case first.family == wanted.family:
		return first
	case first.twin != nil:
		return first.twin
	default:
		first.twin, wanted.twin = wanted, first
	}

	c.routes.ports = append(c.routes.ports, wanted)
	return wanted
}

// joinPort adds a listener to those that share its socket.
func (c *compiler) joinPort(l *listener, spec *Listener, f family) {
	key, number, ok := portKeyOf(spec)
	if !ok {
		c.Add("Addr", `must be "ip:port" or ":port"`)
		return
	}

	l.publicPort = cmp.Or(l.publicPort, number)
	protocol := socketProtocolOf(spec)
	p := c.findOrAddPort(&port{key: key, protocol: protocol, proxyProtocol: spec.ProxyProtocol, family: f})

	host := ""
	if spec.Host != "" {
		host = c.checkHostPattern("Host", noIndex, spec.Host)
	}

	switch other, isTaken := p.byHost.get(host); {
	case p.protocol != protocol:
		c.Addf("Protocol", "%s cannot share its address with listener %q, which has %s",
			l.protocol, p.listeners[0].name, p.listeners[0].protocol)
	case p.proxyProtocol != spec.ProxyProtocol:
		c.Addf("ProxyProtocol", "must be as in listener %q, which has the same address", p.listeners[0].name)
	case isTaken:
		c.Addf("Addr", "listener %q has the same address and host", other.name)
	}

	p.byHost.put(host, l)
	l.port, p.listeners = p, append(p.listeners, l)
}

// parseListenAddr returns the canonical form of an address, and its port.
func parseListenAddr(addr string) (canonical string, port uint16, ok bool) {
	host, portText, err := net.SplitHostPort(addr)
	if err != nil {
		return "", 0, false
	}

	number, err := strconv.ParseUint(portText, 10, 16)
	if err != nil {
		return "", 0, false
	}

	if host != "" {
		ip, err := netip.ParseAddr(host)
		if err != nil {
			return "", 0, false
		}
		host = ip.Unmap().String()
		if ip.IsUnspecified() {
			host = "" // Go listens on both families for each way to write it
		}
	}

	return net.JoinHostPort(host, strconv.FormatUint(number, 10)), uint16(number), true
}
