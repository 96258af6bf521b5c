package membership

import (
	"net"
	"sync"
	"sync/atomic"
)

// streamSet tracks the transport's open streams, to close them with it and to limit inbound ones. At the limit, the
// oldest inbound stream that has not sent a valid header is evicted.
type streamSet struct {
	maxInbound int
	traffic    *trafficCounters

	mu         sync.Mutex
	closed     bool
	conns      map[*trackedStream]struct{}
	inbound    int
	lastNumber uint64
}

// trackedStream is a stream in a streamSet.
type trackedStream struct {
	net.Conn
	set      *streamSet
	inbound  bool
	verified bool
	number   uint64

	hasGap atomic.Bool // a write has failed
}

// newStreamSet returns an empty set that counts its streams' bytes in traffic.
func newStreamSet(maxInbound int, traffic *trafficCounters) *streamSet {
	return &streamSet{maxInbound: maxInbound, traffic: traffic, conns: map[*trackedStream]struct{}{}}
}

// trackStream adds a stream. It returns nil if the set is closed, or full of verified streams.
func (s *streamSet) trackStream(c net.Conn, inbound bool) *trackedStream {
	s.mu.Lock()
	var oldest *trackedStream
	if inbound && s.inbound >= s.maxInbound && !s.closed {
		for o := range s.conns {
			if o.inbound && !o.verified && (oldest == nil || o.number < oldest.number) {
				oldest = o
			}
		}
		s.untrackLocked(oldest)
	}

	if s.closed || inbound && s.inbound >= s.maxInbound {
		s.mu.Unlock()
		return nil
	}

	s.lastNumber++
	sc := &trackedStream{Conn: c, set: s, inbound: inbound, number: s.lastNumber}

	s.conns[sc] = struct{}{}
	if inbound {
		s.inbound++
	}
	s.mu.Unlock()

	if oldest != nil {
		_ = oldest.Conn.Close() // its reader gets an error
	}

	return sc
}

// untrackLocked removes c, which may be nil or absent. s.mu must be held.
func (s *streamSet) untrackLocked(c *trackedStream) {
	if _, ok := s.conns[c]; ok {
		delete(s.conns, c)
		if c.inbound {
			s.inbound--
		}
	}
}

// closeStreams closes all streams and refuses new ones.
func (s *streamSet) closeStreams() {
	s.mu.Lock()
	s.closed = true
	all := s.conns
	s.conns, s.inbound = nil, 0
	s.mu.Unlock()
	for c := range all {
		_ = c.Conn.Close()
	}
}

// markVerified protects the stream from eviction.
func (c *trackedStream) markVerified() {
	c.set.mu.Lock()
	defer c.set.mu.Unlock()
	c.verified = true
}

// Close closes the stream and removes it from its set.
func (c *trackedStream) Close() error {
	c.set.mu.Lock()
	c.set.untrackLocked(c)
	c.set.mu.Unlock()
	return c.Conn.Close()
}

// Write sends nothing after a failed write. When TLS closes, it extends the deadline and sends an alert. After a record
// that has timed out, the peer cannot decrypt that alert, and would report a corrupt stream.
func (c *trackedStream) Write(b []byte) (int, error) {
	if c.hasGap.Load() {
		return 0, net.ErrClosed
	}

	n, err := c.Conn.Write(b)
	if err != nil {
		c.hasGap.Store(true)
	}

	c.set.traffic.bytesOut.Add(uint64(n))
	return n, err
}

func (c *trackedStream) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.set.traffic.bytesIn.Add(uint64(n))
	return n, err
}
