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
	for i := range specs {
		c.compileListener(i, &specs[i])
	}
}

func (c *compiler) compileListener(i int, spec *Listener) {
	defer c.prefixFaults(len(c.Faults), "Listeners", i)
	l := &listener{name: cmp.Or(spec.Name, spec.Addr), protocol: spec.Protocol, publicPort: spec.PublicPort}
	if l.protocol == "" {
		l.protocol = HTTP
		if spec.TLS != nil {
			l.protocol = HTTPS
		}
	}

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

	c.joinPort(l, spec)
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

// joinPort adds a listener to those that share its socket.
func (c *compiler) joinPort(l *listener, spec *Listener) {
	protocol := l.protocol
	if protocol == HTTPS {
		protocol = TLS
	}

	key := portKey{isUDP: protocol == UDP}
	if spec.Addr != "" {
		addr, number, ok := parseListenAddr(spec.Addr)
		if !ok {
			c.Add("Addr", `must be "ip:port" or ":port"`)
			return
		}

		key.addr, l.publicPort = addr, cmp.Or(l.publicPort, number)
		if number == 0 {
			key.owner = string(protocol)
			if protocol == TCP || protocol == UDP {
				key.owner += " " + l.name
			}
		}
	}

	p := c.routes.portByKey[key]
	if p == nil {
		p = &port{key: key, protocol: protocol, proxyProtocol: spec.ProxyProtocol}
		c.routes.portByKey[key], c.routes.ports = p, append(c.routes.ports, p)
	}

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
