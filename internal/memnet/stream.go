package memnet

import (
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"
)

// segment is the unit of transmission on a stream.
type segment struct {
	at     time.Duration
	data   []byte
	credit int  // bytes that the receiver has read; opens the window
	fin    bool // no more data
	rst    bool
}

// flow is one direction of a stream. Segments arrive in order; where the link is not open they wait until it is.
type flow struct {
	link    *link
	to      *conn
	queue   []segment
	last    time.Duration // no segment arrives before the one ahead of it
	waiting bool          // an event is scheduled for the first segment
	stalled bool          // the first segment waits for the link
}

func (f *flow) sendSegment(s segment) {
	n := f.link.from.net
	if f.stalled || !f.link.isOpen() {
		f.stalled = true
		f.queue = append(f.queue, s)
		return
	}

	now := n.elapsed()
	f.last = max(f.last, now+f.link.drawSegmentDelay())
	if len(f.queue) == 0 && f.last <= now {
		f.to.receiveSegment(s)
		return
	}

	s.at = f.last
	f.queue = append(f.queue, s)
	f.scheduleArrival()
}

func (f *flow) scheduleArrival() {
	if n := f.link.from.net; !f.waiting && !f.stalled && len(f.queue) > 0 {
		f.waiting = true
		n.scheduleEvent(f.queue[0].at, f.deliverDueSegments)
	}
}

func (f *flow) deliverDueSegments() {
	f.waiting = false
	if f.stalled {
		return
	}

	for now := f.link.from.net.elapsed(); len(f.queue) > 0 && f.queue[0].at <= now; {
		if f.link.isSevered() || f.link.to.paused {
			f.stalled = true
			return
		}

		s := f.queue[0]
		f.queue[0] = segment{}

		f.queue = f.queue[1:]
		if len(f.queue) == 0 {
			f.queue = nil
		}

		f.to.receiveSegment(s)
	}

	f.scheduleArrival()
}

// resumeIfOpen retransmits the stalled segments if the link is open again.
func (f *flow) resumeIfOpen() {
	if !f.stalled || !f.link.isOpen() {
		return
	}

	f.stalled = false
	f.last = f.link.from.net.elapsed()
	for i := range f.queue {
		f.last = max(f.last, f.link.from.net.elapsed()+f.link.drawSegmentDelay())
		f.queue[i].at = f.last
	}

	f.scheduleArrival()
}

// pair is a connection: its two ends.
type pair struct {
	net    *Net
	serial uint64
	ends   [2]*conn

	cutOff  bool
	version uint64 // of cutOff
}

func newPair(a, b *Host, aAddr, bAddr netip.AddrPort) *pair {
	n := a.net
	n.serial++
	p := &pair{net: n, serial: n.serial}
	ca := &conn{net: n, pair: p, host: a, local: aAddr, remote: bAddr}
	cb := &conn{net: n, pair: p, host: b, local: bAddr, remote: aAddr}
	ab, ba := n.linkBetween(a, b), n.linkBetween(b, a)

	ca.data, ca.credits = flow{link: ab, to: cb}, flow{link: ab, to: cb}
	cb.data, cb.credits = flow{link: ba, to: ca}, flow{link: ba, to: ca}
	for _, c := range []*conn{ca, cb} {
		c.canRead.L, c.canWrite.L = &n.mu, &n.mu
		c.readDeadline = deadline{mu: &n.mu, cond: &c.canRead}
		c.writeDeadline = deadline{mu: &n.mu, cond: &c.canWrite}
	}

	p.ends = [2]*conn{ca, cb}
	n.pairs[p] = true
	n.stats.Streams++
	p.recheckLinks()
	return p
}

// recheckLinks resumes stalled flows, and starts or cancels the timeout for an unreachable peer.
func (p *pair) recheckLinks() {
	a, b := p.ends[0], p.ends[1]
	for _, c := range p.ends {
		c.data.resumeIfOpen()
		c.credits.resumeIfOpen()
		if !c.host.paused {
			c.canRead.Broadcast()
		}
	}

	off := !a.data.link.isOpen() || !b.data.link.isOpen() || a.vanished || b.vanished
	if off == p.cutOff {
		return
	}

	p.cutOff = off
	p.version++
	if v := p.version; off {
		p.net.scheduleEvent(p.net.elapsed()+p.net.cfg.Timeout, func() {
			if p.version == v {
				p.failWithTimeout()
			}
		})
	}
}

// failWithTimeout fails the connection on each end whose host is not paused.
func (p *pair) failWithTimeout() {
	p.cutOff = false // a paused side that wakes up begins to wait then
	for _, c := range p.ends {
		if !c.host.paused && c.err == nil {
			c.setError(syscall.ETIMEDOUT)
			c.vanished = true
		}
	}
}

// forgetIfClosed forgets a connection that is closed on both ends. Segments in flight still arrive.
func (p *pair) forgetIfClosed() {
	if p.ends[0].closed && p.ends[1].closed {
		delete(p.net.pairs, p)
	}
}

// conn is one end of a connection.
type conn struct {
	net           *Net
	pair          *pair
	host          *Host
	local, remote netip.AddrPort

	canRead, canWrite           sync.Cond
	readDeadline, writeDeadline deadline

	buf            []byte // received, from off on not yet read
	off            int
	unacknowledged int // bytes read and not yet credited to the peer
	eof            bool

	data, credits flow // to the peer
	inflight      int  // written, and not known to be read

	resets   bool  // Close sends a reset
	ended    bool  // fin or rst has been sent
	wasReset bool  // rst has been sent
	closed   bool  // by its owner, or by a crash
	vanished bool  // ended without notifying the peer
	err      error // from the network
}

// receiveSegment takes a segment from the peer.
func (c *conn) receiveSegment(s segment) {
	switch {
	case c.vanished && !s.rst:
		if !c.host.down {
			c.sendRST()
		}
	case s.rst:
		c.setError(syscall.ECONNRESET)
	case s.credit > 0:
		c.inflight -= s.credit
		c.canWrite.Broadcast()
	case len(s.data) > 0 && (c.closed || c.err != nil):
		c.sendRST()
	case len(s.data) > 0:
		c.buf = append(c.buf, s.data...)
		c.canRead.Broadcast()
	case s.fin:
		c.eof = true
		c.canRead.Broadcast()
	}
}

// sendRST tells the peer that this end is dead; once is enough.
func (c *conn) sendRST() {
	if !c.wasReset {
		c.ended, c.wasReset = true, true
		c.data.sendSegment(segment{rst: true})
	}
}

func (c *conn) setError(err error) {
	if c.err == nil {
		c.err = err
	}
	c.canRead.Broadcast()
	c.canWrite.Broadcast()
}

// crash ends this side: with a reset where its host is still there to send one.
func (c *conn) crash() {
	if c.closed {
		return
	}

	c.markClosed()
	if c.host.down || c.net.closed {
		c.vanished = true
		c.data.queue, c.credits.queue = segmentsOnWire(c.data), segmentsOnWire(c.credits)
		return
	}

	c.sendRST()
}

// segmentsOnWire returns the segments in flight, without those that wait to be sent.
func segmentsOnWire(f flow) []segment {
	if f.stalled {
		return nil
	}
	return f.queue
}

func (c *conn) markClosed() {
	c.closed = true
	c.readDeadline.stopTimer()
	c.writeDeadline.stopTimer()
	c.canRead.Broadcast()
	c.canWrite.Broadcast()
	c.pair.forgetIfClosed()
}

func (c *conn) Read(b []byte) (int, error) {
	if len(b) == 0 {
		return 0, nil
	}

	c.net.mu.Lock()
	defer c.net.mu.Unlock()

	for {
		switch {
		case c.closed:
			return 0, c.opError("read", net.ErrClosed)
		case c.readDeadline.passed:
			return 0, c.opError("read", os.ErrDeadlineExceeded)
		case c.host.paused:
		case c.off < len(c.buf):
			return c.readBuffered(b), nil
		case c.err != nil:
			return 0, c.opError("read", os.NewSyscallError("read", c.err))
		case c.eof:
			return 0, io.EOF
		}

		c.canRead.Wait()
	}
}

// readBuffered copies received data to b, and sends a window update after each quarter of the window.
func (c *conn) readBuffered(b []byte) int {
	k := copy(b, c.buf[c.off:])
	c.off += k
	if c.off == len(c.buf) {
		c.off = 0
		c.buf = c.buf[:0]
		if cap(c.buf) > c.net.cfg.Window {
			c.buf = nil
		}
	}

	c.unacknowledged += k
	if c.unacknowledged >= (c.net.cfg.Window+3)/4 {
		c.credits.sendSegment(segment{credit: c.unacknowledged})
		c.unacknowledged = 0
	}

	return k
}

func (c *conn) Write(b []byte) (int, error) {
	c.net.mu.Lock()
	defer c.net.mu.Unlock()

	sent := 0
	for {
		switch room := c.net.cfg.Window - c.inflight; {
		case c.closed:
			return sent, c.opError("write", net.ErrClosed)
		case c.writeDeadline.passed:
			return sent, c.opError("write", os.ErrDeadlineExceeded)
		case c.err != nil:
			return sent, c.opError("write", os.NewSyscallError("write", c.err))
		case c.ended:
			return sent, c.opError("write", os.NewSyscallError("write", syscall.EPIPE))
		case len(b) == 0:
			return 0, nil
		case room > 0:
			k := min(room, len(b)-sent)
			c.inflight += k
			c.net.stats.StreamBytes += uint64(k)
			c.data.sendSegment(segment{data: append([]byte(nil), b[sent:sent+k]...)})
			sent += k
			if sent == len(b) {
				return sent, nil // even where the peer has already answered with a reset
			}
			continue
		}

		c.canWrite.Wait()
	}
}

// CloseWrite ends this direction: the peer reads io.EOF after all that was written before.
func (c *conn) CloseWrite() error {
	c.net.mu.Lock()
	defer c.net.mu.Unlock()

	switch {
	case c.closed:
		return c.opError("close", net.ErrClosed)
	case c.err != nil:
		return c.opError("close", os.NewSyscallError("shutdown", c.err))
	case !c.ended:
		c.ended = true
		c.data.sendSegment(segment{fin: true})
		c.canWrite.Broadcast()
	}

	return nil
}

// Close ends the connection. Written data is still delivered; unread data makes it send a reset.
func (c *conn) Close() error {
	c.net.mu.Lock()
	defer c.net.mu.Unlock()

	if c.closed {
		return c.opError("close", net.ErrClosed)
	}

	unread := c.off < len(c.buf)
	c.markClosed()

	c.buf = nil
	switch {
	case c.err != nil:
	case unread || c.resets:
		c.sendRST()
	case !c.ended:
		c.ended = true
		c.data.sendSegment(segment{fin: true})
	}

	return nil
}

// SetLinger with 0 makes Close send a reset, and with any other value an orderly end.
func (c *conn) SetLinger(seconds int) error {
	c.net.mu.Lock()
	defer c.net.mu.Unlock()
	c.resets = seconds == 0
	return nil
}

// IsPeerReachable reports whether the peer's host would acknowledge a keep-alive probe.
func (c *conn) IsPeerReachable() bool {
	c.net.mu.Lock()
	defer c.net.mu.Unlock()
	return !c.pair.cutOff
}

func (c *conn) LocalAddr() net.Addr  { return net.TCPAddrFromAddrPort(c.local) }
func (c *conn) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(c.remote) }

func (c *conn) SetDeadline(t time.Time) error {
	return c.setDeadlines(t, &c.readDeadline, &c.writeDeadline)
}
func (c *conn) SetReadDeadline(t time.Time) error  { return c.setDeadlines(t, &c.readDeadline) }
func (c *conn) SetWriteDeadline(t time.Time) error { return c.setDeadlines(t, &c.writeDeadline) }

func (c *conn) setDeadlines(t time.Time, ds ...*deadline) error {
	c.net.mu.Lock()
	defer c.net.mu.Unlock()
	if c.closed {
		return c.opError("set", net.ErrClosed)
	}
	for _, d := range ds {
		d.setTime(t)
	}
	return nil
}

func (c *conn) opError(op string, err error) error {
	return &net.OpError{Op: op, Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: err}
}
