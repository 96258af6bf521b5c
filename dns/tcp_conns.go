package dns

import (
	"container/list"
	"net"
	"sync"
	"time"
)

// drainGrace is the time that a client has to finish its current request once draining starts.
const drainGrace = 100 * time.Millisecond

// While a new connection waits for a slot, these limits apply to the others.
const (
	crowdedIdleTimeout = time.Second // long enough for a request whose first segment was lost
	crowdedMaxAnswers  = 128         // so that connections that are never idle take turns
)

// tcpConnSet limits the number of TCP connections, and evicts idle ones so that they cannot lock out new clients. Each
// connection is served and closed by its own goroutine. The methods are safe for concurrent use.
type tcpConnSet struct {
	maxConns    int
	idleTimeout time.Duration

	mu        sync.Mutex
	change    sync.Cond // signaled when a connection ends or changes between idle and busy, or the set is closed
	all       map[*tcpConn]struct{}
	idleConns list.List // of *tcpConn, longest idle first
	waiting   int       // new connections that wait for a slot
	draining  bool
	closed    bool
}

// tcpConn is a connection in a tcpConnSet. It is idle whenever the server waits for the client.
type tcpConn struct {
	net.Conn
	set         *tcpConnSet
	idleElement *list.Element // nil while busy
	idleSince   time.Time
}

func newTCPConnSet(maxConns int, idle time.Duration) *tcpConnSet {
	s := &tcpConnSet{maxConns: maxConns, idleTimeout: idle, all: map[*tcpConn]struct{}{}}
	s.change.L = &s.mu
	return s
}

// admitConn adds a connection. If the set is full it waits, and shortens the timeout of the longest idle connection.
// That one ends by itself, so a request that was read is always answered. admitConn returns nil if the set is closed.
func (s *tcpConnSet) admitConn(c net.Conn) *tcpConn {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.waiting++
	for len(s.all) >= s.maxConns && !s.closed {
		s.limitLongestIdleLocked(min(s.idleTimeout, crowdedIdleTimeout))
		s.change.Wait()
	}

	s.waiting--
	if s.waiting == 0 {
		s.limitLongestIdleLocked(s.idleTimeout)
	}
	if s.closed {
		return nil
	}

	conn := &tcpConn{Conn: c, set: s}
	s.all[conn] = struct{}{}
	return conn
}

// limitLongestIdleLocked sets the timeout of the longest idle connection, if there is one.
func (s *tcpConnSet) limitLongestIdleLocked(timeout time.Duration) {
	if e := s.idleConns.Front(); e != nil && !s.draining {
		c := e.Value.(*tcpConn)
		c.SetDeadline(c.idleSince.Add(timeout)) //nolint:errcheck // Read and Write report the error
	}
}

// isCrowded reports whether a new connection waits for a slot.
func (s *tcpConnSet) isCrowded() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.isCrowdedLocked()
}

func (s *tcpConnSet) isCrowdedLocked() bool { return len(s.all)+s.waiting > s.maxConns }

// yieldSlot evicts c if a new connection waits for a slot, and reports whether it did.
func (c *tcpConn) yieldSlot() bool {
	c.set.mu.Lock()
	defer c.set.mu.Unlock()
	crowded := c.set.isCrowdedLocked()
	if crowded {
		c.evictLocked()
	}
	return crowded
}

func (c *tcpConn) evict() {
	c.set.mu.Lock()
	defer c.set.mu.Unlock()
	c.evictLocked()
}

// evictLocked removes c from the set and makes all its reads and writes fail. It does not close c, because that can
// block (TLS sends a close_notify).
func (c *tcpConn) evictLocked() {
	c.markBusyLocked()
	delete(c.set.all, c)
	c.SetDeadline(time.Unix(1, 0)) //nolint:errcheck // a closed connection needs none
	c.set.change.Broadcast()
}

// markIdleLocked makes c the last candidate for eviction.
func (c *tcpConn) markIdleLocked() {
	c.markBusyLocked()
	c.idleElement = c.set.idleConns.PushBack(c)
	c.set.change.Broadcast()
}

// markBusyLocked protects c from eviction.
func (c *tcpConn) markBusyLocked() {
	if c.idleElement != nil {
		c.set.idleConns.Remove(c.idleElement)
		c.idleElement = nil
		c.set.change.Broadcast()
	}
}

// markIdle records that the server now waits for the client, and restarts the idle timeout.
func (c *tcpConn) markIdle() {
	c.set.mu.Lock()
	defer c.set.mu.Unlock()

	if _, ok := c.set.all[c]; !ok {
		return
	}

	c.markIdleLocked()
	now, isNew := time.Now(), c.idleSince.IsZero()
	c.idleSince = now
	c.SetDeadline(now.Add(c.set.idleTimeout)) //nolint:errcheck // Read and Write report the error

	if c.set.draining {
		if isNew { // it was accepted before draining began, so its first request is in transit
			now = now.Add(drainGrace)
		}
		c.SetReadDeadline(now) //nolint:errcheck // as above
	}
}

// markBusy records that the client now waits for the server, and suspends the idle timeout.
func (c *tcpConn) markBusy() {
	c.set.mu.Lock()
	defer c.set.mu.Unlock()

	if _, ok := c.set.all[c]; !ok {
		return
	}

	c.markBusyLocked()
	deadline := time.Time{}
	if c.set.draining {
		deadline = time.Now()
	}
	c.SetReadDeadline(deadline) //nolint:errcheck // Read reports the error
}

// Close closes c and frees its slot.
func (c *tcpConn) Close() error {
	c.evict()
	return c.Conn.Close()
}

// startDraining lets each connection finish the request in transit, and no further one.
func (s *tcpConnSet) startDraining() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.draining = true
	for c := range s.all {
		c.SetReadDeadline(time.Now().Add(drainGrace)) //nolint:errcheck // Read reports the error
	}
}

// evictAll ends all connections and admits no more.
func (s *tcpConnSet) evictAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	for c := range s.all {
		c.evictLocked()
	}
	s.change.Broadcast()
}

func (s *tcpConnSet) Len() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.all)
}
