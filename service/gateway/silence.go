package gateway

import (
	"context"
	"net"
	"slices"
	"time"
)

// silenceOwner connects an endpoint to its silence.Monitor.
type silenceOwner struct{ *endpoint }

func (o silenceOwner) Go(f func()) { o.upstream.gateway.work.tryGo(f) }

func (o silenceOwner) Probe(ctx context.Context) (net.Conn, error) {
	g := o.upstream.gateway
	ctx, cancel := context.WithTimeout(ctx, g.limits.Connect)
	defer cancel()
	defer context.AfterFunc(g.ctx, cancel)()

	return g.dial(ctx, "tcp", o.addr)
}

func (o silenceOwner) Changed() {
	var isSilent bool
	o.changeHealth(func() {
		isSilent = o.monitor.IsSilent()
		o.isSilent = isSilent
	})

	u := o.upstream
	if isSilent {
		u.gateway.log.Warn("endpoint silent", "backend", u.name, "endpoint", o.addr)
	} else {
		u.gateway.log.Info("endpoint responds again", "backend", u.name, "endpoint", o.addr)
	}
}

// fewEndpoints is the size up to which all endpoints of a backend are checked when one is suspected. Different
// addresses without a node may well be on one machine.
const fewEndpoints = 16

// Suspected checks the endpoints that may share the suspect's machine, so that no request waits for each in turn.
func (o silenceOwner) Suspected() {
	u := o.upstream
	var neighbours []*endpoint

	u.mu.Lock()
	for _, e := range u.endpoints {
		if e.weight > 0 && (len(u.endpoints) <= fewEndpoints || e.isOnMachineOf(o.endpoint)) {
			neighbours = append(neighbours, e)
		}
	}
	u.mu.Unlock()

	for _, e := range neighbours {
		e.monitor.Check()
	}
}

// isOnMachineOf needs upstream.mu.
func (e *endpoint) isOnMachineOf(other *endpoint) bool {
	host, _, _ := net.SplitHostPort(e.addr)
	otherHost, _, _ := net.SplitHostPort(other.addr)
	return host == otherHost || e.node != "" && e.node == other.node
}

// hasWaitedInSilence reports whether a failed try, which began at that time, has lost time to the endpoint's silence.
func (e *endpoint) hasWaitedInSilence(began time.Time) bool {
	return e.monitor.IsSilent() && time.Since(began) >= time.Second
}

// withSilent adds the silent endpoints to those that a request has tried, so that it waits for only one of them.
func (u *upstream) withSilent(tried []*endpoint) []*endpoint {
	return slices.Concat(tried, u.usable.Load().silent)
}
