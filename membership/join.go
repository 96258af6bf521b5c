package membership

import (
	"errors"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/membership/internal/discovery"
	"github.com/clusterparts/clusterparts/membership/internal/packet"
)

// runJoinLoop joins the cluster, then keeps trying to reach missing members, which heals partitions.
func (m *Members) runJoinLoop(saved []netip.AddrPort) {
	var written []netip.AddrPort
	var reaped reapedAddrs
	backoff := retry.Backoff{First: 200 * time.Millisecond, Max: m.cfg.RejoinInterval}
	for {
		m.runJoinRound(saved, reaped.trackReaped(m.addrsByState()))
		m.refreshDetectedAddrs()
		if m.cfg.Dir != "" {
			written = m.savePeers(written)
		}

		d := m.cfg.RejoinInterval
		if !m.hasJoined() {
			d = backoff.Next()
		}

		if !m.sleepUnlessClosed(d*4/5 + rand.N(d*2/5)) {
			if m.cfg.Dir != "" {
				m.savePeers(written)
			}
			return
		}
	}
}

// reapedAddrs remembers members that stayed down until they were reaped. They may be behind a partition, and then no
// other member knows their addresses.
type reapedAddrs struct{ down, reaped []netip.AddrPort }

// maxReapedAddrs is how many of the most recently reaped addresses are retried.
const maxReapedAddrs = 256

// trackReaped takes the current addresses by state and returns the addresses of reaped members.
func (l *reapedAddrs) trackReaped(up, down, left []netip.AddrPort) []netip.AddrPort {
	for _, a := range l.down {
		if !slices.Contains(down, a) && !slices.Contains(l.reaped, a) {
			l.reaped = append(l.reaped, a)
		}
	}

	l.reaped = slices.DeleteFunc(l.reaped, func(a netip.AddrPort) bool {
		return slices.Contains(up, a) || slices.Contains(left, a)
	})

	l.reaped, l.down = l.reaped[max(0, len(l.reaped)-maxReapedAddrs):], down
	return l.reaped
}

// sleepUnlessClosed waits for d. It returns false as soon as the member closes.
func (m *Members) sleepUnlessClosed(d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-m.ctx.Done():
		return false
	}
}

// runJoinRound makes one round of join attempts. Before the first successful join it tries the seeds and saved peers,
// then a member that it knows from gossip. Afterwards it tries one member that is down or reaped, and one seed that is
// not a member.
func (m *Members) runJoinRound(saved, reaped []netip.AddrPort) {
	faults := m.count.joinFaults.Load()
	seeds := m.resolveSeeds()
	lookedUp := len(seeds) > len(discovery.LiteralSeeds(m.cfg.Seeds))

	joined := m.hasJoined()
	if !joined {
		seeds = append(seeds, saved...)
	}

	m.followRoutes(seeds)
	up, down, _ := m.addrsByState()
	down = append(down, reaped...)

	seeds = slices.DeleteFunc(seeds, func(a netip.AddrPort) bool {
		return m.isOwnAddr(a) || joined && slices.Contains(up, a)
	})

	slices.SortFunc(seeds, netip.AddrPort.Compare)
	seeds = sampleAddrs(slices.Compact(seeds), 32)
	if !joined {
		m.joinAddrs(seeds)
		if m.count.joinFaults.Load() == faults && !m.inbox().sawOtherMember.Load() {
			m.recordNoOtherSeed(lookedUp)
		}

		if !m.inbox().sawOtherMember.Load() {
			// Gossip to a previous boot's address may have brought the whole view, and equal views start no push/pull.
			up, _, _ = m.addrsByState()
			m.joinAddrs(sampleAddrs(slices.DeleteFunc(up, m.isOwnAddr), 1))
		}

		return
	}

	var try []netip.AddrPort
	if len(seeds) > 0 {
		try = append(try, seeds[0])
	}
	if len(down) > 0 {
		try = append(try, down[rand.N(len(down))])
	}

	if len(try) > 0 {
		m.count.rejoins.Add(1)
		m.joinAddrs(try)
	}
}

func (m *Members) isOwnAddr(a netip.AddrPort) bool {
	return a == m.node.Load().advertise || a == m.Addr()
}

// resolveSeeds returns the addresses of all seeds that resolve.
func (m *Members) resolveSeeds() []netip.AddrPort {
	seeds := slices.Clone(m.cfg.Seeds)
	isComplete := true
	if m.cfg.SeedsFunc != nil {
		more, err := m.cfg.SeedsFunc(m.ctx)
		if err != nil {
			m.recordJoinFailure(err)
			isComplete = false
		}
		seeds = append(seeds, more...)
	}

	addrs, errs := discovery.ResolveSeeds(m.ctx, seeds)
	for _, err := range errs {
		m.recordJoinFailure(err)
	}

	m.recordSeeds(seeds, addrs, isComplete)
	return slices.Concat(addrs...)
}

// joinAddrs runs a push/pull with each address concurrently, and waits for all of them.
func (m *Members) joinAddrs(addrs []netip.AddrPort) {
	var wg sync.WaitGroup
	for _, a := range addrs {
		wg.Go(func() {
			err := m.transport.captureRefusal(a.String(), func() error { return m.node.Load().pushPull(a.String()) })
			if err == nil {
				m.recordResponse(a)
			} else if m.ctx.Err() == nil {
				m.recordJoinFailure(err)
			}
		})
	}

	wg.Wait()
}

// JoinError returns the reason why this member has not met another member. The error wraps ErrOtherCluster, ErrKey,
// ErrEncryption, ErrNoIdentity or ErrCertificate if a seed and this member refuse each other, is ErrAlone if the seeds
// lead only to this member, and is otherwise the latest error of a look-up or connection. The error is nil after a
// join, before the first attempt has ended, and if there is nothing to join. The member keeps trying to join, whatever
// the error is.
func (m *Members) JoinError() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.joined {
		return nil
	}
	return m.joinErr
}

// recordNoOtherSeed ends a round in which every seed was this member itself. If seeds were looked up, their source may
// not list the others yet, so Synced waits for one RejoinInterval.
func (m *Members) recordNoOtherSeed(lookedUp bool) {
	if len(m.cfg.Seeds) > 0 || m.cfg.SeedsFunc != nil {
		m.mu.Lock()
		if !errors.Is(m.joinErr, ErrAlone) {
			m.joinErr = ErrAlone
			m.logs.logAttrs(slog.LevelInfo, "the seeds lead to no other member; still looking")
		}
		m.mu.Unlock()
	}

	if !lookedUp || time.Since(m.started) >= m.cfg.RejoinInterval {
		m.markAlone()
	}
}

// recordJoinFailure counts a failed attempt, and logs at most one per minute.
func (m *Members) recordJoinFailure(err error) {
	m.count.joinFaults.Add(1)
	now := time.Now()
	m.mu.Lock()

	if errors.As(err, new(packet.Refusal)) || errors.Is(err, ErrCertificate) {
		m.joinErr, m.refusedAt = err, now
	} else if now.Sub(m.refusedAt) > 2*m.cfg.RejoinInterval+m.cfg.timing.stream {
		// A refusal says more than a dead seed.
		m.joinErr = err
	}

	shouldLog := now.Sub(m.joinLoggedAt) >= time.Minute
	if shouldLog {
		m.joinLoggedAt = now
	}
	m.mu.Unlock()

	if shouldLog {
		m.logs.logAttrs(slog.LevelInfo, "a seed or failed member could not be reached", slog.Any("error", err))
	}
}

// addrsByState returns the addresses of the members that are up, of those that may come back, and of those that left.
func (m *Members) addrsByState() (up, down, left []netip.AddrPort) {
	m.mu.Lock()
	defer m.mu.Unlock()

	for _, x := range m.view.members {
		switch {
		case !x.Addr.IsValid():
		case x.State == Left:
			left = append(left, x.Addr)
		case x.State.Up():
			up = append(up, x.Addr)
		default:
			down = append(down, x.Addr)
		}
	}

	return up, slices.DeleteFunc(down, func(a netip.AddrPort) bool { return slices.Contains(up, a) }), left
}

// savePeers stores the other members' addresses in Config.Dir if they differ from written, and returns them.
func (m *Members) savePeers(written []netip.AddrPort) []netip.AddrPort {
	if !m.hasJoined() {
		return written // keep the previous run's list until we have joined
	}

	all := m.peerAddrs()
	if slices.Equal(all, written) && written != nil {
		return written
	}

	err := discovery.WritePeers(m.cfg.Dir, m.cfg.Cluster, all)
	if err != nil && !m.saveFailed {
		m.logs.logAttrs(slog.LevelWarn, "could not save the peers file", slog.Any("error", err))
	}

	m.saveFailed = err != nil
	if m.saveFailed {
		return written // so that the next round tries again
	}

	return all
}

// peerAddrs returns, sorted, the addresses of up to MaxPeers other members that have not left. It prefers those that
// are up.
func (m *Members) peerAddrs() []netip.AddrPort {
	up, down, _ := m.addrsByState()
	slices.SortFunc(up, netip.AddrPort.Compare) // the same members give the same choice
	slices.SortFunc(down, netip.AddrPort.Compare)
	all := slices.DeleteFunc(append(up, down...), func(a netip.AddrPort) bool { return a == m.node.Load().advertise })
	all = all[:min(len(all), discovery.MaxPeers)]
	slices.SortFunc(all, netip.AddrPort.Compare)
	return all
}

// markAlone records that there is no other member to join, so that Watch can send Synced.
func (m *Members) markAlone() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.closing {
		m.isAlone = true
		m.publishChanges(nil, time.Now())
	}
}

func (m *Members) hasJoined() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.joined
}
