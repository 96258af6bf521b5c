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

// Listener is an address on which the gateway accepts clients. Listeners with the same Addr share a socket. Such
// listeners must differ in Host and have the same Protocol, except that HTTPS and TLS can be mixed and that UDP has
// ports of its own. A request belongs to the listener whose Host fits the request best, and sees only that listener's
// routes.
type Listener struct {
	Name string // unique; default: Addr

	// Addr is "ip:port" or ":port". Port 0 takes a free port, which [Gateway.Addrs] reports. An HTTP listener without
	// Addr has no socket, and gets the requests that the application passes to [Gateway.ServeHTTP].
	// "0.0.0.0:port" and "[::]:port" each take both families, unless both are listed; then each takes its own.
	Addr string

	Protocol Protocol // default: HTTPS if TLS is set, else HTTP
	// Host is "shop.example.com", or "*.example.com", where the wildcard matches one or more labels. Default: any host.
	// A TCP or UDP listener has no Host.
	Host string
	// TLS is required for the protocol HTTPS. With the protocol TLS, the gateway terminates TLS if this field is set,
	// and otherwise passes the connection through.
	TLS *ServerTLS

	// PublicPort is the port that clients connect to, for redirects and X-Forwarded-Port. Default: the port in Addr.
	PublicPort uint16

	// ProxyProtocol requires a PROXY protocol header, version 1 or 2, at the start of each connection, and a peer
	// within Config.TrustedProxies. All listeners of a socket must agree. Not for UDP.
	ProxyProtocol bool
}

// ServerTLS is how a listener terminates TLS. The listener accepts TLS 1.2 and later.
type ServerTLS struct {
	// Certificates are chosen by the server name that the client sends. If no certificate covers the name,
	// Config.GetCertificate is asked, and then the first certificate is used. If several certificates cover the name, a
	// certificate that is valid now wins, then a certificate with the exact name, then the earlier certificate.
	// Certificates may be empty if HostCertificates or Config.GetCertificate is set.
	Certificates []tls.Certificate

	// HostCertificates are bound to a host, "shop.example.com" or "*.example.com" for one label, and are served for no
	// other host, whatever names they cover. A server name gets one of the certificates of its own host, chosen as
	// among Certificates. Certificates and Config.GetCertificate come first only if none of the host's certificates
	// covers the name. Default: none.
	HostCertificates map[string][]tls.Certificate

	// ClientCAs holds, as PEM, the CAs that a client's certificate must come from. Default: the listener asks for no
	// certificate.
	ClientCAs []byte

	// ClientOptional also admits clients whose certificate is missing or invalid. Such clients count as having no
	// certificate.
	ClientOptional bool
}

// Route says which HTTP requests the route takes, what is checked and changed on the way, and what answers the
// requests.
//
// A request passes the steps in this order: Access up to InFlight, CORS preflight, MaxRequestBody, limits that need no
// consumer, the rest of Access, Auth, the other limits, Fault, RequestHeaders and Rewrite, BufferRequestBody, Mirrors,
// the answer.
type Route struct {
	// Name is required and unique. Statistics, limits and upgraded connections follow a route by its name from one
	// Routes to the next.
	Name      string
	Listeners []string // by name; default: all HTTP and HTTPS listeners

	// Hosts are "shop.example.com", or "*.example.com" for one or more labels. Default: any. Routes with the exact host
	// are tried first, then those with wildcards from the longest, then those without Hosts.
	Hosts             []string
	OneLabelWildcards bool    // "*" stands for exactly one label, as in an Ingress
	Matches           []Match // the route takes a request that satisfies one of them; default: any request

	// MayBeHidden is for routes of several authors, of whom none may fail a reload. An open route with the same match
	// may then take this route's requests, which only [Routes.Warnings] reports. By default that is an error if this
	// route has Auth or Access.
	MayBeHidden bool

	// Backends, Redirect, Aggregate and Handler answer the requests. Set at most one of the four. A route with none of
	// them answers 500.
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

	// Failover passes a request to another of the Backends, by their weights, if the chosen backend has no usable
	// endpoint or if all its endpoints fail. With a Retry, each retry goes to an untried backend first, and leftover
	// attempts return to earlier ones. By default a failing backend's share gets 503, so that a dead canary shows.
	Failover bool

	// Fallback gets a request if the last of the Backends that was chosen has no usable endpoint, and serves the
	// request as one of the Backends would. The Weight of Fallback has no effect, and Fallback starts no session.
	// With Failover, it gets no request while an earlier backend has an untried endpoint, has responded or is slow.
	// Fallback needs Backends. Default: such a request gets 503.
	Fallback *Backend

	ErrorPages *ErrorPages

	Timeouts Timeouts
	Retry    *Retry        // for Backends and Aggregate only; default: see [Retry]
	Sticky   *StickyCookie // for Backends only

	// MaxRequestBody and MaxResponseBody are in bytes; default: no limit, as bodies are streamed. A longer request gets
	// 413. A longer response is replaced by 502 if the response announces its length, and is otherwise cut off.
	MaxRequestBody, MaxResponseBody int64

	// BufferRequestBody is for backends that take a body without Content-Length to be empty, as CGI, WSGI and PHP-FPM
	// do. Such a body is buffered up to this many bytes, and sent with its length and without trailers; a longer body
	// gets 411. The part that exceeds Limits.ReplayBytes waits in Config.TempDir. Bodies that have a length, and gRPC,
	// are streamed. Default: all bodies are streamed.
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
