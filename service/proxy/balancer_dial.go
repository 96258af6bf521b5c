package proxy

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
)

// dialRound is one pass of a client over the endpoints of a service.
type dialRound struct {
	dialer *endpointDialer
	route  *route
	client netip.AddrPort

	tried     []netip.AddrPort
	isPatient bool  // each attempt gets dialTimeout
	wasHasty  bool  // an attempt has hit a shorter timeout
	lastErr   error // of the last attempt
}

// dialService dials the client's previous endpoint if the service has affinity, or else picks one. After a failure it
// tries the other endpoints, including any that were added in the meantime. A change therefore never fails a connection
// that some endpoint could have served.
func (d *endpointDialer) dialService(
	ctx context.Context, r *route, client netip.AddrPort,
) (net.Conn, netip.AddrPort, error) {
	round := dialRound{dialer: d, route: r, client: client}
	for {
		to, timeout := round.chooseNext(ctx)
		switch {
		case to != nil:
		case round.wasHasty && !round.isPatient: // one of the endpoints may need more time
			round.tried, round.isPatient = nil, true
			continue
		case round.lastErr != nil:
			err := fmt.Errorf("proxy: dialing %s: no endpoint answers: %w", r.service, round.lastErr)
			return nil, netip.AddrPort{}, err
		default:
			return nil, netip.AddrPort{}, fmt.Errorf("%w: %s", ErrNoEndpoints, r.service)
		}

		round.tried = append(round.tried, to.addr)
		if d.listensOn != nil && d.listensOn(r.proto, to.addr) {
			round.lastErr = fmt.Errorf("%s: %w", to.addr, errProxyLoop)
			continue
		}

		if err := d.admitFlow(ctx, r, client, to); err != nil {
			return nil, to.addr, err
		}

		conn, err := round.attempt(ctx, to.addr, timeout)
		if err == nil {
			return conn, to.addr, nil
		}
		if ctx.Err() != nil {
			return nil, to.addr, fmt.Errorf("proxy: dialing %s of %s: %w", to.addr, r.service, err)
		}

		round.lastErr = err
		d.retried()
	}
}

// chooseNext returns the next endpoint to try and the time that it gets, or nil if all have been tried.
func (r *dialRound) chooseNext(ctx context.Context) (*target, time.Duration) {
	set := r.route.targetsFor(r.client.Addr())
	skip, left := make([]bool, len(set.targets)), len(set.targets)
	for i := range set.targets {
		if slices.Contains(r.tried, set.targets[i].addr) {
			skip[i] = true
			left--
		}
	}

	timeout := attemptTimeout(ctx, left > 1 && !r.isPatient)
	var lastResort *target
	for i := r.pickFirst(set, skip); i >= 0; i = set.pickTarget(r.client.Addr(), skip) {
		to := &set.targets[i]
		if left == 1 || r.isPatient || r.route.proto != clusterparts.TCP {
			return to, timeout
		}

		isSilent, isTrial := r.dialer.silent.claimAttempt(to.addr, time.Now())
		switch {
		case !isSilent:
			return to, timeout
		case isTrial:
			return to, min(timeout, silentTrialTimeout)
		case lastResort == nil:
			lastResort = to
		}
		skip[i] = true
	}

	return lastResort, timeout
}

// pickFirst prefers the client's previous endpoint, if that still serves.
func (r *dialRound) pickFirst(set *targetSet, skip []bool) int {
	if r.route.affinity > 0 {
		previous := r.route.clients.lastEndpoint(r.client.Addr(), time.Now())
		if i := set.indexOfTarget(previous); i >= 0 && !skip[i] {
			return i
		}
	}
	return set.pickTarget(r.client.Addr(), skip)
}

// attempt dials one endpoint, and records the outcome.
func (r *dialRound) attempt(ctx context.Context, to netip.AddrPort, timeout time.Duration) (net.Conn, error) {
	attemptCtx, cancel := r.route.whileTarget(ctx, r.client.Addr(), to)
	defer cancel()

	conn, err := r.dialer.dialEndpoint(attemptCtx, timeout, r.route.proto, r.client.Addr(), to)
	switch {
	case err == nil:
		if r.route.proto == clusterparts.TCP {
			r.dialer.silent.recordResponse(to)
		}
		if r.route.affinity > 0 {
			r.route.clients.rememberEndpoint(r.client.Addr(), to, time.Now(), r.route.affinity)
		}
	case ctx.Err() != nil:
	case attemptCtx.Err() != nil:
		r.wasHasty = true // the endpoint may be a target again once the others have failed
	case errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded):
		r.dialer.silent.recordTimeout(to, time.Now())
		r.wasHasty = r.wasHasty || timeout < dialTimeout
	}

	return conn, err
}

// targetCheckEvery is how often an unanswered attempt checks that its endpoint still takes new connections. Most
// attempts end before the first check.
const targetCheckEvery = 250 * time.Millisecond

// whileTarget returns a ctx that is cancelled once the client's new connections go to other endpoints than to.
func (r *route) whileTarget(
	ctx context.Context, client netip.Addr, to netip.AddrPort,
) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	timer := time.AfterFunc(targetCheckEvery, func() {
		tick := time.NewTicker(targetCheckEvery)
		defer tick.Stop()

		for set := r.targetsFor(client); len(set.targets) == 0 || set.indexOfTarget(to) >= 0; {
			select {
			case <-tick.C:
				set = r.targetsFor(client)
			case <-ctx.Done():
				return
			}
		}
		cancel()
	})

	return ctx, func() {
		timer.Stop()
		cancel()
	}
}
