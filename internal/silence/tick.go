package silence

import "time"

// The Monitor counts ticks and not time, so that a pause of its own process is not taken for the endpoint's silence.
// A round-trip time that is not negligible extends each count.
const (
	tick = 500 * time.Millisecond

	ticksUntilProbe = 3 // of silence; a keep-alive probe is due after a second
	ticksUntilAvoid = 2 // after the first probe
	ticksUntilAbort = 4 // after the first probe

	// probesUntilAbort is how many dials must get a response while one connection gets none. On a lossy or congested
	// link the dials suffer too, so the connection gets more time.
	probesUntilAbort = 4

	ticksBetweenLateProbes = 4 // while requests wait beyond DefaultTimeout
)

// DefaultTimeout is the shortest silence that the Monitor can tell from packet loss.
const DefaultTimeout = (ticksUntilProbe + ticksUntilAbort) * tick

// survey is what one tick has found on the connections.
type survey struct {
	heard      *Conn // one on which the endpoint was heard; nil: none
	isOverdue  bool  // some connection waits for an acknowledgement
	isInDoubt  bool  // some connection has sent data that is not acknowledged
	extraTicks int   // for the round-trip time
	stuck      []*Conn
}

// actions is what a tick does after it has released the lock.
type actions struct {
	startProbe  func() // nil: none
	isSuspected bool
	abort       []*Conn
}

func (m *Monitor) runTick() {
	var todo actions
	m.update(func() {
		if m.isRunning.Load() {
			todo = m.advance()
		}
	})

	if todo.startProbe != nil {
		todo.startProbe()
	}
	if todo.isSuspected {
		m.Owner.Suspected()
	}

	for _, c := range todo.abort {
		c.Abort(ErrSilent)
	}
}

// advance needs mu.
func (m *Monitor) advance() (todo actions) {
	period := time.Since(m.lastTick)
	m.lastTick = time.Now()
	m.timer.Reset(tick)

	found := m.surveyConns(period)
	m.hasProbeResponse = false
	if found.heard != nil {
		m.noteHeard()
	} else {
		m.quietTicks++
	}

	// A connection is followed past its requests, or clients with short timeouts would never let it be found dead.
	if m.dials == 0 && !m.isChecking && !found.isInDoubt && m.stopUnlessBusy() {
		return todo
	}

	m.chooseTestedConns(found)
	if m.isChecking || m.quietTicks >= ticksUntilProbe+found.extraTicks && (found.isOverdue || m.dials > 0) {
		return m.probeEndpoint(found)
	}

	m.probeTicks = 0
	return m.probeStuckConns(found.stuck)
}

// surveyConns asks the kernel only about the connections that can tell something new. It needs mu.
func (m *Monitor) surveyConns(period time.Duration) (found survey) {
	for c := range m.conns {
		hasRead, hasWritten := c.hasRead.Swap(false), c.hasWritten.Swap(false)
		c.isAccepted, c.awaitsAck = c.isAccepted || hasRead, c.awaitsAck || hasWritten
		if hasRead && found.heard != nil || !hasRead && !c.awaitsAck && c.keepAlive == keepAliveOwn {
			c.quietTicks, c.probesPassed = 0, 0
			continue
		}

		// What the application reads may have arrived long ago, so a read counts only if nothing better is known.
		r := c.sensor.read(period)
		if _, isBlind := c.sensor.(blindSensor); isBlind {
			r.isHeard = hasRead
		}

		c.awaitsAck = r.hasUnacked
		found.isOverdue = found.isOverdue || r.isOverdue
		found.isInDoubt = found.isInDoubt || c.isInDoubt(r)
		found.extraTicks = max(found.extraTicks, int(2*r.roundTripTime/tick))
		if r.isHeard && (found.heard == nil || c == m.witness) {
			found.heard = c
		}

		c.countQuietTick(r, m.hasProbeResponse)
		if c.quietTicks >= ticksUntilProbe+int(2*r.roundTripTime/tick) {
			found.stuck = append(found.stuck, c)
		}
	}

	return found
}

// isInDoubt needs monitor.mu.
func (c *Conn) isInDoubt(r reading) bool {
	return c.isAccepted && r.hasUnacked && r.isOverdue && !r.hasUnread
}

// countQuietTick counts for how long the data of a connection has been unacknowledged. It needs monitor.mu.
func (c *Conn) countQuietTick(r reading, hasProbeResponse bool) {
	if r.isHeard || !c.isInDoubt(r) {
		c.quietTicks, c.probesPassed = 0, 0
		return
	}

	c.quietTicks++
	if hasProbeResponse && c.quietTicks > ticksUntilProbe {
		c.probesPassed++
	}
}

// chooseTestedConns tests one connection while the endpoint sends nothing, so that a thousand long polls cost one
// packet a second. If that connection is not enough, all are tested. It needs mu.
func (m *Monitor) chooseTestedConns(found survey) {
	if found.heard != nil && m.witness != nil {
		m.witness = found.heard
	}

	for c := range m.conns {
		if m.witness == nil && m.quietTicks > 0 {
			m.witness = c
		}

		switch {
		case m.isSilenceProven(found) && m.mayWait(m.quietTicks):
			c.setKeepAlive(keepAliveOff)
		case c == m.witness || m.quietTicks >= ticksUntilProbe+found.extraTicks:
			c.setKeepAlive(keepAliveFrequent)
		default:
			c.setKeepAlive(keepAliveOwn)
		}
	}
}

// isSilenceProven reports whether connections and probes have been unanswered for DefaultTimeout. It needs mu.
func (m *Monitor) isSilenceProven(found survey) bool {
	return found.isOverdue && m.probeTicks >= ticksUntilAbort+found.extraTicks &&
		m.quietTicks >= ticksUntilProbe+ticksUntilAbort+found.extraTicks
}

// mayWait reports whether Timeout outlasts a silence. Without a request there is nothing to wait for, and the probes
// must end.
func (m *Monitor) mayWait(quietTicks int) bool {
	return m.requests.Load() > 0 && time.Duration(quietTicks)*tick < m.Timeout
}

// probeEndpoint is the step for an endpoint of which nothing is heard. It needs mu.
func (m *Monitor) probeEndpoint(found survey) (todo actions) {
	waited, isProven := m.probeTicks-found.extraTicks, m.isSilenceProven(found)
	todo.isSuspected = m.probeTicks == 0
	m.probeTicks++

	if waited >= ticksUntilAvoid {
		m.isSilent.Store(true)
	}

	// Dials alone prove nothing against the connections, since a full accept backlog drops dials too.
	if !found.isOverdue {
		return todo
	}

	// The probes overlap, so that packet loss is not taken for silence.
	if !isProven {
		todo.startProbe = m.prepareProbe()
		return todo
	}

	if m.mayWait(m.quietTicks) {
		if waited%ticksBetweenLateProbes == 0 {
			todo.startProbe = m.prepareProbe()
		}
		return todo
	}

	for c := range m.conns {
		// A response that has arrived is still delivered, however slowly its client reads.
		if !c.sensor.read(0).hasUnread {
			todo.abort = append(todo.abort, c)
		}
	}

	return todo
}

// probeStuckConns is the step for connections that get no acknowledgement from an endpoint that may be alive. It needs
// mu.
func (m *Monitor) probeStuckConns(stuck []*Conn) (todo actions) {
	for _, c := range stuck {
		if c.probesPassed < probesUntilAbort {
			todo.startProbe = m.prepareProbe()
		} else if !m.mayWait(c.quietTicks) { // after an outage, its next retransmission may be far off
			todo.abort = append(todo.abort, c)
		}
	}

	return todo
}
