package netpolicy

import (
	"context"
	"fmt"
	"net/netip"
	"time"
)

// defaultNameGrace covers Java, which caches an address for 30 s whatever its TTL.
const defaultNameGrace = time.Minute

// minExpiryInterval is the minimum time between two runs of expireNames.
const minExpiryInterval = 100 * time.Millisecond

// Resolved records that a domain name resolved to addrs. Resolved returns once the pods that a ClusterPolicy allows to
// reach that name can connect, so send the DNS answer afterwards. Each address stays allowed for ttl plus
// Config.NameGrace, and at least a second; established flows continue after that. Pass the name that the client
// queried, even if it is an alias.
//
// Resolved waits for the first policies from Apply or Follow. Resolved does not wait for the kernel if no rule matches
// the name. At most 50,000 addresses are cached; beyond that, the addresses that expire first are evicted.
func (e *Enforcer) Resolved(ctx context.Context, name string, addrs []netip.Addr, ttl time.Duration) error {
	ctx, end, err := e.owner.BeginCall(ctx)
	if err != nil {
		return err
	}
	defer end()

	domain, err := validateAnswer(name, addrs, ttl)
	if err != nil {
		return err
	}

	select {
	case <-e.firstCommit:
	case <-ctx.Done():
		return fmt.Errorf("netpolicy: addresses of %s: waiting for policies: %w", domain, context.Cause(ctx))
	}

	e.mu.Lock()
	e.queueNameChanges(e.names.recordAnswer(time.Now(), domain, addrs, ttl+e.cfg.NameGrace))
	seq := e.namesSeq
	e.scheduleNameExpiry()
	e.mu.Unlock()

	if err := e.commitUpTo(ctx, seq); err != nil {
		return fmt.Errorf("netpolicy: addresses of %s: %w", domain, err)
	}

	e.reviveWithoutWaiting(ctx)
	return nil
}

// queueNameChanges records added and removed names for the next commit. The caller holds e.mu.
func (e *Enforcer) queueNameChanges(changed []domainAddr) {
	for _, x := range changed {
		if !snapshotOf(e.policies).hasRuleForDomain(x.domain) {
			// If a later rule matches it, the overlay is rebuilt from the cache. Its flows may outlast both.
			addPastName(&e.past, x, 0, snapshotOf(e.policies))
			e.cuts.wakeUp()
			continue
		}

		e.changedNames = append(e.changedNames, x)
		e.desiredSeq++
		e.namesSeq = e.desiredSeq
	}
}

// scheduleNameExpiry sets the timer for the next expiry. The caller holds e.mu.
func (e *Enforcer) scheduleNameExpiry() {
	next := e.names.earliestExpiry()
	if next.IsZero() || e.closed {
		return
	}

	wait := max(time.Until(next), minExpiryInterval)
	if e.expiryTimer == nil {
		e.expiryTimer = time.AfterFunc(wait, e.expireNames)
	} else {
		e.expiryTimer.Reset(wait)
	}
}

// expireNames removes expired addresses from the kernel.
func (e *Enforcer) expireNames() {
	ctx, end, err := e.owner.BeginCall(context.Background())
	if err != nil {
		return
	}
	defer end()

	e.mu.Lock()
	e.queueNameChanges(e.names.removeExpired(time.Now()))
	seq := e.namesSeq
	e.mu.Unlock()

	err = e.commitUpTo(ctx, seq)
	e.reviveWithoutWaiting(ctx)

	e.mu.Lock()
	defer e.mu.Unlock()

	if err != nil && ctx.Err() == nil {
		e.owner.Log.Error("netpolicy: removing expired addresses of domain names failed",
			"table", e.cfg.Table, "error", err)
		e.expiryTimer.Reset(time.Second)
		return
	}

	e.scheduleNameExpiry()
}
