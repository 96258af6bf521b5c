package forward

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"log/slog"
	"math"
	"net/netip"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/validation"
)

const maxUpstreams = 16

// Config configures the upstreams and the cache of a Forwarder. Upstreams or ResolvConf is required.
type Config struct {
	Upstreams  []netip.AddrPort     // up to 16 resolvers
	ResolvConf string               // a file that names further upstreams, and is followed
	Order      Order                // "": OrderListed with ResolvConf, and otherwise OrderFastest
	TLS        *tls.Config          // not nil: all queries go over TLS
	ForceTCP   bool                 // all queries go over TCP
	Logger     *slog.Logger         // nil: none
	Network    clusterparts.Network // nil: the operating system's
	Sockets    int                  // UDP sockets per upstream, each with its own port and goroutine; 0: 4; at most 64

	Timeout time.Duration // limit for one query; 0: 10 s (RFC 8767); 10 ms to 1 min
	// Limit for waiting callers and for flights, beyond which queries fail; 0: 4096; at most 32768.
	MaxInFlight int
	RandomCase  bool // 0x20 encoding; if a reply changes the case, the query is repeated over TCP

	CacheBytes     int           // 0: 32 MiB; negative: no caching
	MinTTL, MaxTTL time.Duration // bounds for the time in the cache; 0: no lower bound, and 1 h
	MaxNegativeTTL time.Duration // upper bound for negative answers; 0: 5 min, or MaxTTL if that is less
	MaxStale       time.Duration // how long an expired answer is served if no upstream answers; 0: 1 h; negative: never
	// Hits after which an answer is refreshed in the last tenth of its TTL; 0: 3; negative: never.
	Prefetch int
}

// onlyTCP reports whether no query goes over UDP.
func (c *Config) onlyTCP() bool { return c.ForceTCP || c.TLS != nil }

// defaultAndValidate checks every field and fills in the defaults.
func (c *Config) defaultAndValidate() error {
	errs := validation.FieldErrors{Object: "dns.ForwardConfig"}
	if n := len(c.Upstreams); n < 1 && c.ResolvConf == "" || n > maxUpstreams {
		errs.Addf("Upstreams", "has %d entries, must have 1 to 16", n)
	}

	c.Upstreams = slices.Clone(c.Upstreams)
	for i, u := range c.Upstreams {
		path := fmt.Sprintf("Upstreams[%d]", i)
		u = netip.AddrPortFrom(u.Addr().Unmap(), u.Port())
		switch {
		case !u.IsValid() || u.Addr().IsUnspecified() || u.Addr().IsMulticast():
			errs.Addf(path, "%v is not a unicast address", u)
		case u.Port() == 0:
			errs.Addf(path, "%v has no port", u)
		case slices.Contains(c.Upstreams[:i], u):
			errs.Addf(path, "%v is a duplicate", u)
		}

		c.Upstreams[i] = u
	}

	errs.MakeAbsolute("ResolvConf", &c.ResolvConf)

	switch {
	case c.Order == "" && c.ResolvConf != "":
		c.Order = OrderListed
	case c.Order == "":
		c.Order = OrderFastest
	case c.Order != OrderListed && c.Order != OrderFastest:
		errs.Addf("Order", "%q is neither %q nor %q", c.Order, OrderListed, OrderFastest)
	}

	c.TLS = c.TLS.Clone()
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	if c.Network == nil {
		c.Network = clusterparts.SystemNetwork{}
	}

	defaultInRange(&errs, "Sockets", &c.Sockets, 4, 1, 64)
	defaultInRange(&errs, "Timeout", &c.Timeout, 10*time.Second, 10*time.Millisecond, time.Minute)
	defaultInRange(&errs, "MaxInFlight", &c.MaxInFlight, 4096, 1, 1<<15)
	defaultInRange(&errs, "CacheBytes", &c.CacheBytes, 32<<20, math.MinInt, math.MaxInt)
	defaultInRange(&errs, "MinTTL", &c.MinTTL, 0, 0, 24*time.Hour)
	defaultInRange(&errs, "MaxTTL", &c.MaxTTL, max(time.Hour, c.MinTTL), max(time.Second, c.MinTTL), 7*24*time.Hour)
	defaultInRange(&errs, "MaxNegativeTTL", &c.MaxNegativeTTL, min(5*time.Minute, c.MaxTTL), time.Second, c.MaxTTL)
	defaultInRange(&errs, "MaxStale", &c.MaxStale, time.Hour, math.MinInt64, 7*24*time.Hour)
	defaultInRange(&errs, "Prefetch", &c.Prefetch, 3, math.MinInt, math.MaxInt)
	return errs.Err()
}

// defaultInRange replaces 0 with def, and rejects a value outside [low, high].
func defaultInRange[T cmp.Ordered](errs *validation.FieldErrors, path string, v *T, def, low, high T) {
	var zero T
	if *v == zero {
		*v = def
	}
	if *v < low || *v > high {
		errs.Addf(path, "%v is not between %v and %v", *v, low, high)
	}
}
