package gateway

import (
	"crypto/tls"
	"net/http"
	"time"
)

// Spec describes what a gateway serves. [NewRoutes] checks and compiles it.
type Spec struct {
	Listeners []Listener    // default: one without Addr, for [Gateway.ServeHTTP]
	Routes    []Route       // for HTTP and HTTPS listeners; of two that match equally well, the earlier wins
	Streams   []StreamRoute // for TLS, TCP and UDP listeners; of two that match equally well, the earlier wins
	Consumers []Consumer    // the known clients of routes with Auth
}

// Protocol is what clients speak to a listener.
type Protocol string

// The protocols.
const (
	HTTP  Protocol = "HTTP"  // HTTP/1.1, and HTTP/2 with prior knowledge (h2c)
	HTTPS Protocol = "HTTPS" // HTTP/1.1 and HTTP/2 in TLS
	TLS   Protocol = "TLS"   // anything in TLS, routed by server name (SNI)
	TCP   Protocol = "TCP"
	UDP   Protocol = "UDP"
)

// Listener is a way in. Listeners with the same Addr share a socket. They must differ in Host and have the same
// Protocol, except that HTTPS and TLS can be mixed and that UDP has ports of its own. A request belongs to the one
// whose Host fits it best, and sees only that listener's routes.
type Listener struct {
	Name string // unique; default: Addr

	// Addr is "ip:port" or ":port". Port 0 takes a free port, which [Gateway.Addrs] tells. An HTTP listener without
	// Addr has no socket, and gets the requests that the application passes to [Gateway.ServeHTTP].
	Addr string

	Protocol Protocol // default: HTTPS if TLS is set, else HTTP
	// "shop.example.com", or "*.example.com" for one or more labels; default: any. Not for TCP and UDP.
	Host string
	// Required for HTTPS. With protocol TLS the gateway terminates TLS if it is set, and else passes it through.
	TLS *ServerTLS

	// PublicPort is the port that clients connect to, for redirects and X-Forwarded-Port. Default: the port in Addr.
	PublicPort uint16

	// ProxyProtocol requires a PROXY protocol header, version 1 or 2, at the start of each connection, and a peer
	// within Config.TrustedProxies. All listeners of a socket must agree. Not for UDP.
	ProxyProtocol bool
}

// ServerTLS is how a listener terminates TLS. It accepts version 1.2 and later.
type ServerTLS struct {
	// Certificates are chosen by the server name that the client sends. If none covers the name, Config.GetCertificate
	// is asked, and then the first is used. Among several that cover it, one that is valid now wins, then one with the
	// exact name, then the earlier. They may be empty if HostCertificates or Config.GetCertificate is set.
	Certificates []tls.Certificate

	// HostCertificates are bound to a host, "shop.example.com" or "*.example.com" for one label, and are served for no
	// other, whatever names they have. A server name gets one of its own host's, chosen as above; the Certificates and
	// Config.GetCertificate come first only if none of these covers the name. Default: none.
	HostCertificates map[string][]tls.Certificate

	// ClientCAs holds, as PEM, the authorities that a client's certificate must come from. Default: none is asked for.
	ClientCAs []byte

	// ClientOptional also admits clients whose certificate is missing or invalid. They count as having none.
	ClientOptional bool
}

// Route says which HTTP requests it takes, what is checked and changed on the way, and who answers them.
//
// A request passes the steps in this order: Access up to InFlight, CORS preflight, MaxRequestBody, limits that need no
// consumer, the rest of Access, Auth, the other limits, Fault, RequestHeaders and Rewrite, BufferRequestBody, Mirrors,
// the answer.
type Route struct {
	// Required and unique; statistics, limits and upgraded connections follow it from one Routes to the next.
	Name      string
	Listeners []string // by name; default: all HTTP and HTTPS listeners

	// Hosts are "shop.example.com", or "*.example.com" for one or more labels. Default: any. Routes with the exact host
	// are tried first, then those with wildcards from the longest, then those without Hosts.
	Hosts             []string
	OneLabelWildcards bool    // "*" stands for exactly one label, as in an Ingress
	Matches           []Match // the route takes a request that satisfies one of them; default: any request

	// At most one of these four answers. A route with none answers 500.
	Backends  []Backend
	Redirect  *Redirect
	Aggregate *Aggregate
	Handler   http.Handler // the application's own; [IdentityOf] tells it who asks

	RequestHeaders, ResponseHeaders *HeaderChanges
	Rewrite                         *Rewrite
	Mirrors                         []Mirror
	Fault                           *Fault
	CORS                            *CORS
	Compression                     *Compression
	Deprecation                     *Deprecation
	GRPCWeb                         bool // gRPC-Web requests are translated to gRPC

	Access     *Access
	Auth       *Auth
	RateLimits []RateLimit
	Quotas     []Quota

	// Failover passes a request to another of the Backends, by their weights, if the chosen one has no usable endpoint
	// or if the connections to all of them fail. By default such a backend's share gets 503, so that a dead canary
	// shows.
	Failover bool

	// Fallback gets a request, as one of the Backends would, for which the last of them that was chosen has no usable
	// endpoint. Its Weight has no effect, and it starts no session. For Backends only. Default: such a request gets
	// 503.
	Fallback *Backend

	ErrorPages *ErrorPages

	Timeouts Timeouts
	Retry    *Retry        // for Backends and Aggregate only; default: see [Retry]
	Sticky   *StickyCookie // for Backends only

	// MaxRequestBody and MaxResponseBody are in bytes; default: no limit, as bodies are streamed. A longer request gets
	// 413. A longer response is replaced by 502 if it announces its length, and else cut off.
	MaxRequestBody, MaxResponseBody int64

	// BufferRequestBody is for backends that take a body without Content-Length for empty, as CGI, WSGI and PHP-FPM do.
	// Such a body is gathered up to this many bytes, and sent with its length and without trailers; a longer one gets
	// 411. What exceeds Limits.ReplayBytes waits in Config.TempDir. Bodies that have a length, and gRPC, are streamed.
	// Default: all are streamed.
	BufferRequestBody int64
}

// StreamRoute takes the connections of TLS and TCP listeners, or the datagrams of UDP listeners, to backends.
type StreamRoute struct {
	Name      string    // required, and unique among all routes
	Listeners []string  // by name; default: all TLS, TCP and UDP listeners
	Hosts     []string  // server names as in [Route], for TLS listeners only; default: any
	Backends  []Backend // none: connections are closed

	// ProxyProtocol is the version, 1 or 2, of a PROXY protocol header that tells the backend the client's address.
	// Default: none. Not for UDP.
	ProxyProtocol int

	Idle time.Duration // without data in either direction; default: Limits.TunnelIdle, or Limits.UDPIdle
}
