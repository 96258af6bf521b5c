package membership

import (
	"log/slog"
	"time"
)

const (
	inboxBatchDelay        = 5 * time.Millisecond // events that arrive within this time are applied together
	maxFetches             = 8
	healthAnnounceInterval = time.Minute // for changes of health; becoming degraded is announced at once
)

// runEventLoop applies the inbox to the view, probes suspects and does the periodic work, until Close.
func (m *Members) runEventLoop() {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()

	batchTimer := time.NewTimer(time.Hour)
	batchTimer.Stop()
	defer batchTimer.Stop()

	probeTimer := time.NewTimer(time.Hour)
	probeTimer.Stop()
	defer probeTimer.Stop()

	pending, probing := false, false // pending: batchTimer is armed for inbox events; probing: probeTimer is armed
	for {
		select {
		case <-m.ctx.Done():
			return
		case <-m.wake:
			if !pending {
				pending = true
				batchTimer.Reset(inboxBatchDelay)
			}
		case <-batchTimer.C:
			pending = false
			d, hasSuspects := m.applyInbox()
			if d > 0 {
				batchTimer.Reset(d)
			}
			if hasSuspects && !probing {
				probing = true
				probeTimer.Reset(m.cfg.GossipInterval)
			}
		case <-probeTimer.C:
			probing = m.probeSuspects()
			if probing {
				m.judgeSuspects()
				probeTimer.Reset(2 * m.cfg.GossipInterval)
			}
		case <-tick.C:
			m.runHousekeeping()
		}
	}
}

// applyInbox applies the pending events to the view, and starts the resulting broadcasts, fetches and repairs. If
// retryAfter is positive, an announcement was postponed and applyInbox must run again after that time.
func (m *Members) applyInbox() (retryAfter time.Duration, hasSuspects bool) {
	c := m.inbox().takeBatch()
	now := time.Now()

	m.mu.Lock()
	if m.closing {
		m.mu.Unlock()
		return 0, false
	}

	changed, records, intents := m.applyToView(&c, now)
	if i, ok := m.defendOwnName(now); ok {
		intents = append(intents, i)
	}
	m.joined = m.joined || c.joined
	m.publishChanges(changed, now)
	if len(changed) > 0 {
		m.moveTether()
	}

	if c.accused && now.Sub(m.announcedAt) >= 2*m.cfg.GossipInterval {
		// memberlist refutes only once; accusations continue until every member has the refutation.
		m.needsAnnounce = true
	}
	announce, retryAfter := m.beginAnnouncement(now)
	if announce && m.ownRecord.rev > 0 {
		records = append(records, m.ownRecord)
	}

	if c.repairAddr != "" && now.Sub(m.repairedAt) >= time.Second {
		m.startPushPull(c.repairAddr, now) // if this is skipped, the next probe requests it again
	}

	m.startMissingFetches(now)
	intentsHash := m.view.hashRecentIntents()
	m.mu.Unlock()

	// The rest calls into memberlist and subscribers, and runs without the lock.
	m.inbox().setIntentsHash(intentsHash)
	if !m.cfg.keepsDataOutOfPackets() { // otherwise the announcement makes each member fetch the attributes
		for _, r := range records {
			m.inbox().broadcastAttributes(r)
		}
	}
	for _, i := range intents {
		m.inbox().broadcastIntent(i, nil)
	}

	m.deliverPublications(c.publications)
	if announce {
		// The only error is the timeout; we do not wait for the broadcast.
		_ = m.node.Load().memberlist.UpdateNode(time.Nanosecond)
	}

	return retryAfter, c.hasSuspects
}

// applyToView applies the node updates, attribute records and intents of a batch. It returns the names of the members
// that they concern, and the records and intents that were new and must be gossiped on. The caller holds mu.
func (m *Members) applyToView(
	c *inboxBatch, now time.Time,
) (names map[string]bool, records []attributeRecord, intents []intent) {
	names = map[string]bool{}
	touch := func(b *boot) {
		if b != nil {
			names[b.memberName()] = true
		}
	}

	for w, n := range c.updates {
		touch(m.view.applyNodeUpdate(w, n, now))
	}

	for _, r := range c.records {
		if r.wire == m.view.self {
			continue // only we may set our attributes
		}
		b, fresh := m.view.applyAttributes(r, now)
		touch(b)
		if fresh {
			records = append(records, r)
		}
	}

	for _, i := range c.intents {
		b, fresh := m.view.applyIntent(i, now)
		touch(b)
		if fresh {
			intents = append(intents, i)
		}
	}

	return names, records, intents
}

// beginAnnouncement prepares the announcement of this member, if one is needed. At most one is made per gossip
// interval: retryAfter is positive if the announcement must wait. The caller holds mu.
func (m *Members) beginAnnouncement(now time.Time) (announce bool, retryAfter time.Duration) {
	if !m.needsAnnounce {
		return false, 0
	}
	if wait := m.cfg.GossipInterval - now.Sub(m.announcedAt); wait > 0 {
		return false, wait
	}

	m.flushOwnAttributes(now) // a pending minor change goes along, since its delay restarts here
	m.announcedAt = now
	m.needsAnnounce = false
	m.refreshOwnMeta(m.node.Load())
	return true, 0
}

// publishChanges recomputes the named members and sends the changes to watchers. m.mu must be held.
func (m *Members) publishChanges(names map[string]bool, now time.Time) {
	for name := range names {
		was := m.view.members[name]
		if c, ok := m.view.refreshMember(name, now); ok {
			if was != nil && was.State.Up() && !c.deleted && c.member.State == Failed {
				m.logs.logAttrs(slog.LevelWarn, "a member has failed",
					slog.String("name", name), slog.String("addr", c.member.Addr.String()))
			}
			if c.deleted {
				m.feed.Delete(c.name, 0)
			} else {
				m.feed.Put(c.name, c.member, 0)
			}
		}
	}

	if (m.joined || m.isAlone) && len(m.view.awaitingAttrs) == 0 {
		m.feed.Sync(0)
	}
}

// runHousekeeping does the work that is due each second: health, expiry, reaping and delayed announcements.
func (m *Members) runHousekeeping() {
	now := time.Now()
	m.failUnconfirmedBoots(now)
	m.checkReachability(now)
	health := m.currentHealth()
	degraded, agreed := health >= 4, m.inbox().agreedWithin(m.cfg.agreementWindow())
	agreedOverTCP := m.isAgreedOverTCP(now)
	m.inbox().expireSuspicions(m.cfg.suspicionLimit(m.inbox().countUpMembers()))
	m.mu.Lock()
	if m.pendingAttrs != nil && now.Sub(m.announcedAt) >= minorChangeDelay {
		m.flushOwnAttributes(now)
	}

	m.health = health
	if degraded && m.announcedHealth < 4 ||
		health != m.announcedHealth && min(now.Sub(m.announcedAt), now.Sub(m.started)) >= healthAnnounceInterval {
		m.needsAnnounce = true
	}

	again := m.view.reapExpired(now)
	names := map[string]bool{}
	for _, n := range again {
		names[n] = true
	}

	if degraded != m.view.degraded || agreed != m.view.agreed || agreedOverTCP != m.view.agreedOverTCP {
		m.view.degraded, m.view.agreed, m.view.agreedOverTCP = degraded, agreed, agreedOverTCP
		for n := range m.view.members {
			names[n] = true
		}
	}

	m.publishChanges(names, now)
	m.countNameConflicts(now)
	intentsHash := m.view.hashRecentIntents()
	m.mu.Unlock()

	m.inbox().setIntentsHash(intentsHash)
	m.inbox().wakeReader()
}
