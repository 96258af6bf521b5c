package proxy

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/conntrack"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// attemptGrace is how long a removed endpoint has to answer the handshakes that were under way. Deleting the entry of
// one that succeeds just then would break the connection.
const attemptGrace = 500 * time.Millisecond

// attemptCleanup deletes the unanswered TCP and SCTP flows to endpoints that were removed. Each stays for two minutes
// otherwise, and leads the next connection from its source port to the same dead endpoint. It works in the background,
// since a dump takes far longer than a change.
type attemptCleanup struct {
	mu      sync.Mutex
	removed map[translation]time.Time // nil while no goroutine runs
}

// translation leads from a frontend to an endpoint.
type translation struct {
	proto    uint8
	from, to netip.AddrPort
}

// hasTarget counts the held endpoints too. l may be nil.
func (l *frontendLayout) hasTarget(a netip.AddrPort) bool {
	return l != nil && (hasSortedTarget(l.targets, a) || hasSortedTarget(l.held, a))
}

// scheduleAttemptCleanup notes the endpoints that a committed change has removed, and forgets those that it has brought
// back.
func (p *nftablesPlane) scheduleAttemptCleanup(old, new []*frontendLayout) {
	c := &p.attempts
	c.mu.Lock()
	defer c.mu.Unlock()

	for i, o := range old {
		if n := new[i]; n != nil && len(c.removed) > 0 {
			for _, t := range n.targetsAndHeld() {
				delete(c.removed, translation{ipProtocolNumber(n.proto), n.addr, t.addr})
			}
		}

		if o == nil || o.proto == clusterparts.UDP {
			continue
		}

		reached := slices.Clip(o.slots)
		for _, t := range o.held {
			reached = append(reached, t.addr)
		}

		for _, a := range reached {
			if new[i].hasTarget(a) || p.rules.frontends[frontendKey{o.proto, o.addr, !o.outside}].hasTarget(a) {
				continue
			}

			if c.removed == nil {
				ctx, end, err := p.owner.BeginCall(context.Background())
				if err != nil {
					return
				}
				c.removed = map[translation]time.Time{}
				go p.runAttemptCleanup(ctx, p.owner.Conntrack, end)
			}

			c.removed[translation{ipProtocolNumber(o.proto), o.addr, a}] = time.Now()
		}
	}
}

// runAttemptCleanup runs until nothing is left to do, and spends at most about a tenth of the time in dumps.
func (p *nftablesPlane) runAttemptCleanup(ctx context.Context, ct *conntrack.Conn, end func()) {
	defer end()
	for wait, more := attemptGrace, true; more && retry.Sleep(ctx, wait); {
		began := time.Now()
		var due map[translation]bool
		due, more = p.attempts.takeDue(began.Add(-attemptGrace))
		n, err := deleteAttempts(ctx, ct, due)
		p.flowsDeleted.Add(n)
		if err != nil && ctx.Err() == nil {
			p.owner.Log.Warn("proxy: cannot delete unanswered flows, which expire in two minutes", "error", err)
		}
		wait = max(attemptGrace, 10*time.Since(began))
	}
}

// takeDue takes out what was removed up to a time, and reports whether anything is left.
func (c *attemptCleanup) takeDue(until time.Time) (due map[translation]bool, more bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	due = map[translation]bool{}
	maps.DeleteFunc(c.removed, func(t translation, at time.Time) bool {
		if !at.After(until) {
			due[t] = true
		}
		return due[t]
	})

	if len(c.removed) == 0 {
		c.removed = nil
	}

	return due, c.removed != nil
}

func deleteAttempts(ctx context.Context, ct *conntrack.Conn, due map[translation]bool) (n uint64, err error) {
	filters := map[conntrack.Filter]bool{}
	for t := range due {
		filters[conntrack.Filter{
			IPv6:       t.from.Addr().Is6(),
			Proto:      t.proto,
			Status:     conntrack.DNAT,
			StatusMask: conntrack.DNAT | conntrack.SeenReply,
		}] = true
	}

	for filter := range filters {
		all, err := ct.Flows(ctx, filter)
		if err != nil {
			return n, err
		}

		for _, f := range all {
			if !due[translation{f.Orig.Proto, f.Orig.Dst, f.Reply.Src}] {
				continue
			}
			if err := ct.Delete(ctx, f); err != nil {
				return n, err
			}
			n++
		}
	}

	return n, nil
}
