package gateway

import (
	"cmp"
	"math"
	"time"
)

// Timeouts bound the time of a request. A timeout that passes gives 504, or aborts the response if the response has
// begun. Request and Backend end when a connection is upgraded. Each timeout may be [NoTimeout].
type Timeouts struct {
	Request time.Duration // from the request's headers to the end of the response, with all retries; default: none
	Backend time.Duration // the same for each try; default: none
	Idle    time.Duration // without progress in either direction; default: Limits.Idle

	// Tunnel takes the place of Idle for an upgraded connection and for a gRPC call, which may be a watch. Default: the
	// longer of Idle and Limits.TunnelIdle, so that raising one limit lowers no other. If Idle is below Limits.Idle,
	// the default is Idle. By default a gRPC call never has less time than another request.
	Tunnel time.Duration
}

// NoTimeout lifts one of the [Timeouts], StreamRoute.Idle, or a duration among the [Limits].
const NoTimeout time.Duration = math.MaxInt64

// longestTimeout stands for all longer ones. Two of it can be added to each other or to the time without an overflow.
const longestTimeout = 50 * 365 * 24 * time.Hour

func (c *compiler) compileTimeouts(t Timeouts) Timeouts {
	checkQuantity(c, "Timeouts.Request", t.Request)
	checkQuantity(c, "Timeouts.Backend", t.Backend)
	checkQuantity(c, "Timeouts.Idle", t.Idle)
	checkQuantity(c, "Timeouts.Tunnel", t.Tunnel)
	return Timeouts{
		min(t.Request, longestTimeout),
		min(t.Backend, longestTimeout),
		min(t.Idle, longestTimeout),
		min(t.Tunnel, longestTimeout),
	}
}

// tunnelIdle is how long a route's tunnels and gRPC calls may be silent.
func (g *Gateway) tunnelIdle(r *route) time.Duration {
	t := r.timeouts
	if t.Idle > 0 && (r.isStream || t.Idle < g.limits.Idle) {
		return cmp.Or(t.Tunnel, t.Idle)
	}
	return cmp.Or(t.Tunnel, max(t.Idle, g.limits.TunnelIdle))
}

// applyTimeouts is called again when a request turns out to be gRPC.
func (x *exchange) applyTimeouts() {
	t := x.route.timeouts
	if g := x.gateway; x.isGRPC {
		t.Idle = cmp.Or(t.Tunnel, max(g.tunnelIdle(x.route), cmp.Or(t.Idle, g.limits.Idle)))
	}
	x.watchdog.setTimeouts(t, &x.gateway.limits)
}
