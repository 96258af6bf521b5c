package gateway

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"net/netip"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/silence"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// Config holds the settings that stay the same for the life of a Gateway. The zero value works.
type Config struct {
	// Routes is what the gateway serves at first; [Gateway.SetRoutes] replaces the routes. Default: nothing.
	Routes *Routes

	// Node and Zone are where the gateway runs, for services and backends that prefer nearby endpoints. Default:
	// unknown.
	Node, Zone string

	// TrustedProxies are the peers whose X-Forwarded-* headers and PROXY protocol headers are believed. Their Forwarded
	// header (RFC 7239) is believed instead in a request without X-Forwarded-For. The kind that is not believed is
	// dropped, since a proxy passes it on from the client. Default: none.
	TrustedProxies []netip.Prefix

	// ForwardedOnly is for trusted proxies that write only Forwarded. Their X-Forwarded-* and X-Real-IP are then
	// dropped, since those headers then come from the client.
	ForwardedOnly bool

	// GetCertificate is asked for server names that no certificate of the listener covers, and for the TLS-ALPN
	// challenges of ACME. The method GetCertificate of certmagic or autocert can be used; conformance/acme has an
	// example. GetCertificate is called concurrently. Default: none.
	GetCertificate func(*tls.ClientHelloInfo) (*tls.Certificate, error)

	// Counter counts the requests for each [Quota]. Gateways that have the same Counter share their quotas. Default:
	// the counts are in this gateway's memory.
	Counter Counter

	// CookieKey is the secret for each [StickyCookie], at least 16 bytes. Gateways that serve the same clients need the
	// same key. Default: random, so that sessions start over when the program does.
	CookieKey []byte

	// HeaderSpellings are names of headers as the gateway writes them in HTTP/1.1, for backends and clients that depend
	// on their case: "X-API-Key", "ETag". The gateway does not know how the sender wrote a name, and writes all other
	// names in the form "X-Api-Key", except for "SOAPAction". Responses of [Gateway.ServeHTTP] keep the canonical
	// names. Default: none.
	HeaderSpellings []string

	// ResetRemoved resets the TCP, TLS and upgraded connections to an endpoint, and its requests in flight, as soon as
	// the endpoint is removed from its service or no route leads to it. Such a request is retried as after any broken
	// connection. An endpoint that is only terminating or not ready keeps what it has. Default: requests finish, and
	// connections stay for Limits.Drain.
	ResetRemoved bool

	Limits Limits

	// TempDir holds the files for Route.BufferRequestBody. The files have no names in that directory, except on
	// Windows. If a file cannot be written, the request gets 503 and Logger a warning. Default: [os.TempDir].
	TempDir string

	// AccessLog gets a record for each request and each stream, when the request or stream ends; see
	// [NewCombinedHandler] for the attributes. The logger is called on the request's goroutine, so it should not block.
	// A [LogBuffer] makes writing to a file cheap, and [NewJSONHandler] makes JSON cheaper. Default: no access log.
	AccessLog *slog.Logger

	// Logger gets lines on listeners, endpoints that fail or recover, refused services, and a sample of the requests
	// that match no route. Default: none.
	Logger *slog.Logger

	// Network is where the gateway listens and dials. Default: the operating system's.
	Network clusterparts.Network

	// Dial makes the connections to backends, health checks and key sets, in place of Network. Dial is called
	// concurrently. Default: Network dials.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)

	// Listen returns the TCP socket for the Addr of a listener, in place of Network. Listen may return a socket that
	// the program has inherited. The gateway closes the socket when no listener needs it. Calls are sequential.
	// Default: Network listens.
	Listen func(ctx context.Context, addr string) (net.Listener, error)
}

// Limits bound the resources that clients and backends can use. Each limit is positive, or 0 for its default. The
// limits marked * do not apply to [Gateway.ServeHTTP], where the application's server has its own limits.
type Limits struct {
	// Connections* is the number of clients' TCP connections. At the limit, a new connection replaces a connection that
	// has long waited without a request, or a tunnel that has been silent for Idle. If there is neither, the new
	// connection is closed. Default 20,000, which needs about 1 GB if all connections are busy with HTTP/1.1; for
	// HTTP/2, see StreamWindow.
	Connections int

	// Requests is the number of requests in flight, upgraded connections included; more get 503. Default: twice
	// Connections, which only HTTP/2 can exceed.
	//
	// One backend's requests take at most about 94 % of Requests, and over HTTP/1.1 of Connections, and less if other
	// backends have many too. More get 503, so that a slow backend does not lock the other routes out.
	Requests int

	// Handshake* is the time for the PROXY protocol and TLS together, and again for the headers of each HTTP/1.1
	// request; for the headers of an HTTP/2 request, KeepAlive applies. Default 10 s: enough for several lost packets,
	// and short for a client that sends slowly on purpose.
	Handshake time.Duration

	// HeaderBytes bounds the headers of a request* and of a response. Default 64 KiB, which holds Kerberos tickets and
	// many cookies. A request may have one header line for each 16 of these bytes, and at least 500. HTTP/2 adds 32
	// bytes to each header and cookie.
	HeaderBytes int

	// Streams* is the number of concurrent requests on an HTTP/2 connection. Default 100, the least that RFC 9113
	// recommends. A connection is closed once its client has cancelled 5 times as many requests, each unanswered and in
	// its first second, if those are more than half of the connection's requests (rapid reset).
	Streams int

	// StreamWindow is how many bytes of an HTTP/2 stream wait in the gateway for a receiver that does not read: of an
	// upload* from a client, and of a response from a backend. A connection has room for all its Streams, so that no
	// stream delays another. A stream moves at most this much in each round trip. 64 KiB to 2 MiB; default 256 KiB,
	// which is 25 MiB each way for a connection whose streams all wait.
	StreamWindow int

	// KeepAlive* is how long a connection may wait for its next request. Default 75 s, more than the 60 s of common
	// load balancers, so that the load balancers close first.
	KeepAlive time.Duration

	// Idle is how long a request may make no progress: the backend does not answer, or the client neither sends nor
	// reads. Default 60 s, which applications expect from other proxies. Routes with long silences set Timeouts.Idle.
	Idle time.Duration

	// UploadRate is the slowest rate of an upload, in bytes per second. An upload that falls behind this rate by Idle
	// gets 408. There is no limit on the duration of a faster upload, or of a gRPC stream. Default 256, which is slower
	// than any mobile network.
	UploadRate int

	// TunnelIdle is how long an upgraded, TLS or TCP connection or a gRPC call may be silent. Default 1 h: many such
	// connections have no pings, and TCP keep-alive finds dead peers.
	TunnelIdle time.Duration

	// Drain is how long an upgraded, TLS or TCP connection stays open after its route or endpoint has gone. Default
	// 5 min, so that most connections end by themselves and no connection holds an old version for ever.
	Drain time.Duration

	// UDPSessions is the number of client addresses for each UDP listener; each session has a socket. At the limit, a
	// new session replaces a session that has long been silent. Default 4,096, well below the number of local ports.
	UDPSessions int

	// UDPIdle is how long a UDP session lasts without a datagram. Default 2 min, the least that RFC 4787 asks of a NAT.
	UDPIdle time.Duration

	// Connect is the time to connect to an endpoint, with TLS, before the next endpoint is tried. Default 3 s, which
	// covers one lost SYN. An HTTP/2 endpoint has as long again for its preface.
	Connect time.Duration

	// BackendSilence is how long the requests in flight wait for an endpoint whose machine acknowledges no packets.
	// Their connections then break. A slow endpoint is not silent. A longer time lets event streams and slow requests
	// outlast an outage, and delays their failover by as much; new requests avoid the endpoint just as soon. With
	// [NoTimeout], only Idle, the route's Timeouts and TCP's retransmissions end the wait. Default and minimum 3.5 s,
	// which tells silence from packet loss. proxy.Transport's SilenceTimeout takes the same values.
	BackendSilence time.Duration

	// BackendKeepAlive is how long an unused HTTP/1.1 connection to a backend is kept. Default 4 s, less than the 5 s
	// of Node.js and Apache, so that a request does not cross the backend's close.
	BackendKeepAlive time.Duration

	// BackendConnAge is how long a connection to a host name gets new requests. The next connection resolves the name
	// again. Connections to addresses have no limit. Default 30 s, a common time to live in DNS.
	BackendConnAge time.Duration

	// ReplayBytes is how much of a request's body is kept for retries, hedging and mirrors. A longer body is sent once.
	// Default 64 KiB, which holds most calls of an API and no file.
	ReplayBytes int

	// BufferedBytes is the size of all files for Route.BufferRequestBody together. A request that needs more gets 503.
	// Default 1 GiB.
	BufferedBytes int64

	// Mirrors is the number of mirrored requests in flight; more are dropped. Default 1,024, which a mirror that hangs
	// cannot exceed.
	Mirrors int

	// LimitKeys is the number of keys that each rate limit and quota tracks in memory. At the limit, a key that has
	// used little is forgotten. Default 100,000, which is about 5 MB.
	LimitKeys int
}

// checkConfig returns the limits with their defaults.
func checkConfig(cfg *Config) (Limits, error) {
	faults := &validation.FieldErrors{Object: "gateway.Config"}
	for i, prefix := range cfg.TrustedProxies {
		if !prefix.IsValid() {
			faults.Add(element("TrustedProxies", i), "must be a valid prefix")
		}
	}

	if n := len(cfg.CookieKey); n > 0 && n < 16 {
		faults.Add("CookieKey", "must have at least 16 bytes")
	}

	checkHeaderSpellings(faults, cfg.HeaderSpellings)
	faults.MakeAbsolute("TempDir", &cfg.TempDir)

	l := cfg.Limits
	defaultLimit(faults, "Connections", &l.Connections, 20_000)
	defaultLimit(faults, "Requests", &l.Requests, 2*min(max(l.Connections, 1), 1<<29))
	defaultLimit(faults, "Handshake", &l.Handshake, 10*time.Second)
	defaultLimit(faults, "HeaderBytes", &l.HeaderBytes, 64<<10)
	defaultLimit(faults, "Streams", &l.Streams, 100)
	defaultLimit(faults, "StreamWindow", &l.StreamWindow, 256<<10)
	if l.StreamWindow > 0 && l.StreamWindow < 64<<10 || l.StreamWindow > 2<<20 {
		faults.Add("Limits.StreamWindow", "must be 64 KiB to 2 MiB")
	}

	defaultLimit(faults, "KeepAlive", &l.KeepAlive, 75*time.Second)
	defaultLimit(faults, "Idle", &l.Idle, time.Minute)
	defaultLimit(faults, "UploadRate", &l.UploadRate, 256)
	defaultLimit(faults, "TunnelIdle", &l.TunnelIdle, time.Hour)
	defaultLimit(faults, "Drain", &l.Drain, 5*time.Minute)
	defaultLimit(faults, "UDPSessions", &l.UDPSessions, 4096)
	defaultLimit(faults, "UDPIdle", &l.UDPIdle, 2*time.Minute)
	defaultLimit(faults, "Connect", &l.Connect, 3*time.Second)
	defaultLimit(faults, "BackendSilence", &l.BackendSilence, silence.DefaultTimeout)
	if l.BackendSilence > 0 && l.BackendSilence < silence.DefaultTimeout {
		faults.Addf("Limits.BackendSilence", "must be at least %v", silence.DefaultTimeout)
	}

	defaultLimit(faults, "BackendKeepAlive", &l.BackendKeepAlive, 4*time.Second)
	defaultLimit(faults, "BackendConnAge", &l.BackendConnAge, 30*time.Second)
	defaultLimit(faults, "ReplayBytes", &l.ReplayBytes, 64<<10)
	defaultLimit(faults, "BufferedBytes", &l.BufferedBytes, 1<<30)
	defaultLimit(faults, "Mirrors", &l.Mirrors, 1024)
	defaultLimit(faults, "LimitKeys", &l.LimitKeys, 100_000)
	return l, faults.Err()
}

func defaultLimit[T int | int64 | time.Duration](faults *validation.FieldErrors, name string, limit *T, byDefault T) {
	if *limit < 0 {
		faults.Add("Limits."+name, "must not be negative")
	} else if *limit == 0 {
		*limit = byDefault
	} else if d, ok := any(limit).(*time.Duration); ok {
		*d = min(*d, longestTimeout)
	}
}
