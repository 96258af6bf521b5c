package dns

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// Config configures a [Server]. Only Routes is required.
type Config struct {
	// Listen lists the host:port addresses to listen on, each for UDP and TCP. An empty host, "0.0.0.0" and "[::]"
	// each mean all local addresses of both families; if the last two are both listed with one port, each takes its own
	// family. Port 0 picks a port that is free for both protocols. Default "127.0.0.1:0".
	//
	// ":53" fails where another server has port 53 of any address, as systemd-resolved has on 127.0.0.53. List the
	// addresses that clients use instead.
	Listen []string

	// FreeBind allows addresses in Listen that the machine does not have yet, such as an address that moves between
	// machines. FreeBind needs Linux, and has no effect on a Network. Default false: Open fails for such an address.
	FreeBind bool

	// Routes maps domains to sources. A query goes to the longest domain that contains its name, and gets REFUSED if
	// there is no such domain. At least one route is required. [Server.SetRoutes] changes the routes later.
	Routes map[string]Source

	// Hosts maps single names to static records that take precedence over Routes, as /etc/hosts does over DNS. The
	// names below and above a host still take their routes. A host has only the listed records, so a query for another
	// type gets an empty answer. All names are absolute, also in Record.Data; otherwise the rules of [Zone.Set] apply,
	// without wildcards. Each address also gets a PTR record, unless the address is loopback or unspecified, or Hosts
	// has its reverse name. All of Clients see the hosts, whatever Recursion and View say. [Server.SetHosts] changes
	// the hosts later. Default none.
	Hosts map[string][]Record

	// Clients lists the networks that may send queries; others get REFUSED. Default all.
	Clients []netip.Prefix

	// Recursion lists the networks that may use a [Forwarder], including its cache; others get REFUSED. All
	// responses to these networks have the flag RA. Default none, because open resolvers are abused for attacks.
	Recursion []netip.Prefix

	// View selects the names that a client can see. The function is called concurrently, before the lookup for each
	// request. The function must not block, and should reuse its Views. If the function is nil or returns nil, the
	// client sees everything.
	View func(client netip.Addr) *View

	// Answered is called before the server sends addresses that come from a [Forwarder] or from static records, and not
	// from services or pods, so that a firewall can allow them first. name is the query name, even if it is a CNAME, in
	// lower case with the trailing dot; for [Zone.Search], it is the name that the search has found. ttl is how long
	// the client may cache the addresses.
	//
	// Up to 64 calls run concurrently. ctx ends one second after the answer was queued, and the function must return
	// then. The client gets SERVFAIL if the function returns an error or could not be called within that second.
	// Default none.
	Answered func(ctx context.Context, client netip.Addr, name string, addrs []netip.Addr, ttl time.Duration) error

	// AnsweredNames limits Answered to these domains and their subdomains. Default all.
	AnsweredNames []string

	// RateLimit is the number of UDP responses per second that a client network (an IPv4 /24 or IPv6 /56) gets in each
	// class: answers, NODATA, NXDOMAIN, and each error code. The limit mitigates reflection attacks. Above the limit
	// every second response is truncated, so that a real client retries over TCP, and the others are dropped. Default
	// 0: no limit; up to 1,000,000.
	RateLimit int

	// MaxUDP is the maximum size of a UDP response in bytes. Default 1232 (DNS flag day 2020); 512 to 4096.
	MaxUDP int

	// MaxTCP is the maximum number of TCP connections. At the limit, a new connection waits until another ends,
	// has waited a second for its client, or has had 128 answers. Default 256; 1 to 65,536.
	MaxTCP int

	// TCPIdle is the idle timeout of TCP connections. Default 10 s; 100 ms to 1 h.
	TCPIdle time.Duration

	// LameDuck is how long Shutdown keeps serving while [Server.Ready] is false, so that load balancers can move
	// clients elsewhere. Default 0; up to 10 min.
	LameDuck time.Duration

	// QueryLog gets a line for one in QueryLogEvery answers. A handler that blocks delays the answers. Default none.
	QueryLog *slog.Logger

	// QueryLogEvery is the sampling interval of QueryLog, in answers. Default 1000; at least 1.
	QueryLogEvery int

	// Network is where to listen. Default: the operating system's network.
	Network clusterparts.Network

	// Logger gets a line when a socket fails. Default none.
	Logger *slog.Logger
}

// newServer checks cfg, fills in its defaults, and makes the server without its sockets.
func newServer(cfg *Config) (*Server, error) {
	errs := validation.FieldErrors{Object: "dns.Config"}
	cfg.defaultAndCheckListen(&errs)

	s := &Server{
		clients:   slices.Clone(cfg.Clients),
		recursion: slices.Clone(cfg.Recursion),
		view:      cfg.View,
		queryLog:  cfg.QueryLog,
		network:   cfg.Network,
		log:       cfg.Logger,
		done:      make(chan struct{}),
	}
	if s.network == nil {
		s.network = clusterparts.SystemNetwork{}
	}
	if s.log == nil {
		s.log = slog.New(slog.DiscardHandler)
	}

	s.router.Store(newRouter(cfg.Routes, &errs))
	s.hosts.Store(newHostTable(cfg.Hosts, &errs))
	s.configureAnswerHook(cfg, &errs)
	s.configureLimits(cfg, &errs)

	for path, prefixes := range map[string][]netip.Prefix{"Clients": cfg.Clients, "Recursion": cfg.Recursion} {
		for i, p := range prefixes {
			if !p.IsValid() {
				errs.Addf(fmt.Sprintf("%s[%d]", path, i), "not a valid prefix")
			}
		}
	}

	if err := errs.Err(); err != nil {
		return nil, err
	}

	return s, nil
}

func (cfg *Config) defaultAndCheckListen(errs *validation.FieldErrors) {
	if len(cfg.Listen) == 0 {
		cfg.Listen = []string{"127.0.0.1:0"}
	}

	for i, a := range cfg.Listen {
		if _, port, err := net.SplitHostPort(a); err != nil {
			errs.Addf(fmt.Sprintf("Listen[%d]", i), "%q is not host:port", a)
		} else if _, err := strconv.ParseUint(port, 10, 16); err != nil {
			errs.Addf(fmt.Sprintf("Listen[%d]", i), "%q must have a port from 0 to 65535", a)
		}
	}
}

func (s *Server) configureAnswerHook(cfg *Config, errs *validation.FieldErrors) {
	if cfg.Answered != nil {
		s.hook = &answerHook{
			answered: cfg.Answered,
			names:    newSuffixTable[bool](),
			queue:    make(chan heldAnswer, hookQueueLen),
		}
		if len(cfg.AnsweredNames) == 0 {
			cfg.AnsweredNames = []string{"."}
		}
	}

	for i, name := range cfg.AnsweredNames {
		if canonicalSuffix(name) == "" {
			errs.Addf(fmt.Sprintf("AnsweredNames[%d]", i), "%q: "+invalidSuffixReason, name)
		} else if s.hook != nil {
			s.hook.names.addSuffix(canonicalName(name), true)
		}
	}
}

// configureLimits applies the numbers and durations of cfg, with their defaults.
func (s *Server) configureLimits(cfg *Config, errs *validation.FieldErrors) {
	within := func(path string, v *int, def, low, high int) int {
		if *v == 0 {
			*v = def
		}
		if *v < low || *v > high {
			errs.Addf(path, "%d is not between %d and %d", *v, low, high)
			return low
		}
		return *v
	}

	s.maxUDP = within("MaxUDP", &cfg.MaxUDP, 1232, minUDPSize, 4096)

	if cfg.TCPIdle == 0 {
		cfg.TCPIdle = 10 * time.Second
	}
	if cfg.TCPIdle < 100*time.Millisecond || cfg.TCPIdle > time.Hour {
		errs.Addf("TCPIdle", "%v is not between 100ms and 1h", cfg.TCPIdle)
	}
	s.conns = newTCPConnSet(within("MaxTCP", &cfg.MaxTCP, 256, 1, 65536), cfg.TCPIdle)

	s.lameDuck = cfg.LameDuck
	if s.lameDuck < 0 || s.lameDuck > 10*time.Minute {
		errs.Addf("LameDuck", "%v is not between 0 and 10m", s.lameDuck)
	}

	if rate := within("RateLimit", &cfg.RateLimit, 0, 0, maxRateLimit); rate > 0 {
		s.limiter = newRateLimiter(rate)
	}

	s.queryLogEvery = uint64(within("QueryLogEvery", &cfg.QueryLogEvery, 1000, 1, math.MaxInt))
}
