package gateway

import (
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"strconv"
	"strings"
)

// The headers that tell a backend who asks. Clients cannot set them.
const (
	// HeaderConsumer holds the name of the consumer that Auth has found.
	HeaderConsumer = "X-Consumer"

	// HeaderClientCert holds the client's verified certificate, as in RFC 9440.
	HeaderClientCert = "Client-Cert"
)

// isProxyHeader reports whether backends take a header for a proxy's word about the client.
func isProxyHeader(name string) bool {
	switch name {
	case "Forwarded", "X-Real-Ip", "X-Scheme":
		return true
	}
	return strings.HasPrefix(name, "X-Forwarded-")
}

// isDisguised reports whether a header becomes a protected one on servers that treat "_" as "-", as CGI does, and "."
// too, as PHP does.
func isDisguised(name string, isProtected func(string) bool) bool {
	return (strings.IndexByte(name, '_') >= 0 || strings.IndexByte(name, '.') >= 0) &&
		isProtected(http.CanonicalHeaderKey(dashLookalikes.Replace(name)))
}

var dashLookalikes = strings.NewReplacer("_", "-", ".", "-")

// isIdentityHeader is true for what not even a trusted proxy may pass on: most pass on whatever they do not know.
func isIdentityHeader(name string) bool {
	return name == HeaderConsumer || name == HeaderClientCert || name == "Client-Cert-Chain"
}

func isGatewayHeader(name string) bool {
	return isIdentityHeader(name) || isProxyHeader(name) || isFramingHeader(name)
}

// vouchesFor reports whether a check of the route sets a header to tell the backend who the client is.
func (r *route) vouchesFor(name string) bool {
	if a := r.access; a != nil {
		if _, isDescription := a.described[name]; isDescription || a.external.trustsHeader(name) {
			return true
		}
	}
	return r.auth != nil && r.auth.jwt != nil && r.auth.jwt.claimOfHeader[name] != ""
}

// parseAddr takes an address with or without a port. It returns the zero value for anything else.
func parseAddr(s string) netip.Addr {
	if addrPort, err := netip.ParseAddrPort(s); err == nil {
		return addrPort.Addr().Unmap().WithZone("")
	}
	addr, _ := netip.ParseAddr(s)
	return addr.Unmap().WithZone("")
}

// peerAddr is the address at the other end of a connection, with its text.
type peerAddr struct {
	netip.Addr
	text string
}

// findPeer parses and formats the address once for each connection.
func (x *exchange) findPeer() (peer *peerAddr) {
	if x.conn != nil {
		peer = x.conn.peer.Load()
	}

	if peer == nil {
		addr := parseAddr(x.request.RemoteAddr)
		peer = (&peerAddr{addr, addr.String()})
		if x.conn != nil {
			x.conn.peer.Store(peer)
		}
	}

	return peer
}

// clientText is x.client as text.
func (x *exchange) clientText() string {
	if x.peer != nil && x.client == x.peer.Addr {
		return x.peer.text
	}
	return x.client.String()
}

// cleanHeaders finds out who the client is, and removes what must not be matched or passed on.
func (x *exchange) cleanHeaders() {
	g, r := x.gateway, x.request
	x.peer = x.findPeer()

	x.client, x.scheme = x.peer.Addr, "http"
	if r.TLS != nil {
		x.scheme = "https"
	}

	x.isPeerProxy, x.upgrade = g.isTrustedProxy(x.client), requestedUpgrade(r)
	wantsTrailers := hasHeaderElement(r.Header["Te"], "trailers")
	if x.isPeerProxy {
		x.believeProxy()
	}

	dropHeaders(r.Header, func(name string) bool {
		return isFramingHeader(name) || isIdentityHeader(name) || !x.isPeerProxy && isProxyHeader(name) ||
			isDisguised(name, isGatewayHeader)
	})

	if wantsTrailers { // gRPC servers insist on it
		r.Header["Te"] = []string{"trailers"}
	}

	delete(r.Header, "Proxy") // CGI makes HTTP_PROXY of it, where HTTP clients look for their proxy (httpoxy)
	if id := r.Header["X-Request-Id"]; id != nil && (len(id) > 1 || id[0] == "" || len(id[0]) > maxRequestIDBytes) {
		delete(r.Header, "X-Request-Id")
	}

	if parent := r.Header["Traceparent"]; parent != nil && (len(parent) > 1 || traceID(parent[0]) == "") {
		delete(r.Header, "Traceparent")
		delete(r.Header, "Tracestate")
	}
}

// publicPort is the port that the client has connected to.
func (x *exchange) publicPort() uint16 {
	h := x.request.Header
	if x.isPeerProxy {
		if port, err := strconv.ParseUint(firstValue(h, "X-Forwarded-Port"), 10, 16); err == nil {
			return uint16(port)
		}
	}

	isBehindProxy := x.isPeerProxy && h["X-Forwarded-Proto"] != nil
	if x.listener.publicPort != 0 && !isBehindProxy {
		return x.listener.publicPort
	}

	host := x.request.Host
	if port, err := strconv.ParseUint(host[strings.LastIndexByte(host, ':')+1:], 10, 16); err == nil {
		return uint16(port)
	}

	return defaultPort(x.scheme)
}

// addForwardedHeaders tells the backend about the client. What a trusted proxy has said stays.
func (x *exchange) addForwardedHeaders() {
	r := x.request
	peer, hops, client, id := x.peer.Addr, "", "", ""
	if peer.IsValid() {
		hops = x.peer.text
	}

	client = hops
	if x.client != peer {
		client = x.client.String()
	}

	if earlier := r.Header["X-Forwarded-For"]; len(earlier) > 0 {
		hops = strings.Join(earlier, ", ") + ", " + hops
	}

	if r.Header["Forwarded"] != nil {
		extendForwarded(r, peer)
	}
	if r.Header["X-Request-Id"] == nil {
		id = newRequestID()
	}

	values := []string{hops, x.scheme, r.Host, strconv.Itoa(int(x.publicPort())), client, id}
	for i, name := range [...]string{
		"X-Forwarded-For", "X-Forwarded-Proto", "X-Forwarded-Host", "X-Forwarded-Port", "X-Real-Ip", "X-Request-Id",
	} {
		if values[i] != "" && (i == 0 || r.Header[name] == nil) {
			r.Header[name] = values[i : i+1 : i+1]
		}
	}

	if cert := x.clientCertificate(); cert != nil {
		r.Header[HeaderClientCert] = []string{":" + base64.StdEncoding.EncodeToString(cert.Raw) + ":"}
	}
}

// maxRequestIDBytes bounds what a client can put into each line of the logs.
const maxRequestIDBytes = 200

// newRequestID returns 32 hex digits, as nginx does. It is no secret.
func newRequestID() string {
	var random [16]byte
	var digits [32]byte
	binary.LittleEndian.PutUint64(random[:], rand.Uint64())
	binary.LittleEndian.PutUint64(random[8:], rand.Uint64())
	hex.Encode(digits[:], random[:])
	return string(digits[:])
}

// traceID returns the trace of a W3C traceparent header, or "" if that is invalid.
func traceID(parent string) string {
	const length = len("00-0123456789abcdef0123456789abcdef-0123456789abcdef-01")
	if len(parent) < length || len(parent) > length && (parent[:2] == "00" || parent[length] != '-') ||
		parent[:2] == "ff" {
		return ""
	}

	for i := range length {
		isDash := i == 2 || i == 35 || i == 52
		if isDash != (parent[i] == '-') || !isDash && strings.IndexByte("0123456789abcdef", parent[i]) < 0 {
			return ""
		}
	}

	if strings.Trim(parent[3:35], "0") == "" || strings.Trim(parent[36:52], "0") == "" {
		return ""
	}

	return parent[3:35]
}
