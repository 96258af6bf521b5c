package memnet

import (
	"context"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"
)

type listener struct {
	host           *Host
	bound          netip.AddrPort
	cond           sync.Cond
	acceptDeadline deadline
	backlog        []*conn
	closed         bool
}

func newListener(h *Host, ap netip.AddrPort) *listener {
	l := &listener{host: h, bound: ap}
	l.cond.L = &h.net.mu
	l.acceptDeadline = deadline{mu: &h.net.mu, cond: &l.cond}
	h.listeners[ap] = l
	return l
}

func (l *listener) Accept() (net.Conn, error) {
	l.host.net.mu.Lock()
	defer l.host.net.mu.Unlock()

	for {
		switch {
		case l.closed:
			return nil, l.opError("accept", net.ErrClosed)
		case l.acceptDeadline.passed:
			return nil, l.opError("accept", os.ErrDeadlineExceeded)
		case !l.host.paused && len(l.backlog) > 0:
			c := l.backlog[0]
			l.backlog = l.backlog[1:]
			return c, nil
		}

		l.cond.Wait()
	}
}

// SetDeadline bounds calls of Accept.
func (l *listener) SetDeadline(t time.Time) error {
	l.host.net.mu.Lock()
	defer l.host.net.mu.Unlock()
	if l.closed {
		return l.opError("set", net.ErrClosed)
	}
	l.acceptDeadline.setTime(t)
	return nil
}

// Close resets the connections that were not accepted.
func (l *listener) Close() error {
	l.host.net.mu.Lock()
	defer l.host.net.mu.Unlock()
	if l.closed {
		return l.opError("close", net.ErrClosed)
	}
	l.closeLocked()
	return nil
}

func (l *listener) closeLocked() {
	l.closed = true
	l.acceptDeadline.stopTimer()
	l.cond.Broadcast()
	delete(l.host.listeners, l.bound)
	for _, c := range l.backlog {
		c.crash()
	}
	l.backlog = nil
}

func (l *listener) Addr() net.Addr { return net.TCPAddrFromAddrPort(l.host.reportedAddr(l.bound)) }

func (l *listener) opError(op string, err error) error {
	return &net.OpError{Op: op, Net: "tcp", Addr: l.Addr(), Err: err}
}

// dial is a handshake in progress. The SYN is retransmitted until the peer answers.
type dial struct {
	host       *Host
	from, to   netip.AddrPort
	retryDelay time.Duration // until the next attempt
	pair       *pair         // set once the peer has received the SYN
	ended      bool
	done       chan struct{} // closed when ended
	conn       *conn
	err        error
}

func (h *Host) dialStream(ctx context.Context, network string, to netip.AddrPort) (net.Conn, error) {
	n := h.net
	n.mu.Lock()
	src := h.sourceAddr(to.Addr())
	d := &dial{
		host:       h,
		from:       netip.AddrPortFrom(src, h.nextPort()),
		to:         to,
		retryDelay: synRTO,
		done:       make(chan struct{}),
	}

	h.dials[d] = true
	n.stats.Dials++
	switch {
	case ctx.Err() != nil:
		d.finish(nil, ctx.Err())
	case n.closed:
		d.finish(nil, net.ErrClosed)
	case h.down:
		d.finish(nil, os.NewSyscallError("connect", syscall.ENETUNREACH))
	default:
		d.sendSYN()
	}

	ended := d.ended
	n.mu.Unlock()

	if !ended {
		timer := time.NewTimer(n.cfg.DialTimeout)
		defer timer.Stop()

		var err error
		select {
		case <-d.done:
		case <-ctx.Done():
			err = ctx.Err()
		case <-timer.C:
			err = os.NewSyscallError("connect", syscall.ETIMEDOUT)
		}

		n.mu.Lock()
		d.finish(nil, err) // no effect if the dial has finished
		n.mu.Unlock()
	}

	if d.err != nil {
		return nil, &net.OpError{
			Op:     "dial",
			Net:    network,
			Source: net.TCPAddrFromAddrPort(d.from),
			Addr:   net.TCPAddrFromAddrPort(to),
			Err:    d.err,
		}
	}

	return d.conn, nil
}

// finish ends the dial, once.
func (d *dial) finish(c *conn, err error) {
	if d.ended {
		return
	}
	d.ended, d.conn, d.err = true, c, err
	if c == nil && d.pair != nil {
		d.pair.ends[0].crash()
	}
	delete(d.host.dials, d)
	close(d.done)
}

// sendSYN sends the first segment and schedules its retransmission.
func (d *dial) sendSYN() {
	if d.ended {
		return
	}

	n := d.host.net
	if peer := d.host.lookupHost(d.to.Addr()); peer != nil {
		d.sendHandshakeSegment(n.linkBetween(d.host, peer), func() { d.receiveSYN(peer) })
	}

	if !d.ended {
		n.scheduleEvent(n.elapsed()+d.retryDelay, d.sendSYN)
		d.retryDelay = min(2*d.retryDelay, maxRTO)
	}
}

// sendHandshakeSegment sends a segment and calls arrive if and when it arrives.
func (d *dial) sendHandshakeSegment(l *link, arrive func()) {
	if d.host.paused {
		d.afterResume(func() { d.sendHandshakeSegment(l, arrive) })
		return
	}
	if !l.isOpen() {
		return
	}

	lost, delay := l.drawHandshakeLoss()
	switch {
	case lost:
	case delay == 0:
		arrive()
	default:
		n := l.from.net
		n.scheduleEvent(n.elapsed()+delay, func() {
			switch {
			case d.ended || l.isSevered():
			case !l.to.paused:
				arrive()
			case l.to == d.host:
				d.afterResume(arrive)
			}
		})
	}
}

// afterResume puts off a step of a paused host's own dial. If its segment were lost, the shortest pause would cost a
// retransmission.
func (d *dial) afterResume(step func()) {
	d.host.out = d.host.queueUntilResume(d.host.out, func() {
		if !d.ended {
			step()
		}
	})
}

// receiveSYN is the peer's side: it accepts, refuses, or is too busy to do either.
func (d *dial) receiveSYN(peer *Host) {
	back := d.host.net.linkBetween(peer, d.host)
	if d.pair == nil {
		l, ok := lookupBinding(peer.listeners, d.to)
		switch {
		case !ok:
			d.sendHandshakeSegment(back, func() { d.finish(nil, os.NewSyscallError("connect", syscall.ECONNREFUSED)) })
			return
		case len(l.backlog) >= d.host.net.cfg.Backlog:
			return
		}

		d.pair = newPair(d.host, peer, d.from, d.to)
		l.backlog = append(l.backlog, d.pair.ends[1])
		l.cond.Broadcast()
	}

	d.sendHandshakeSegment(back, func() { d.finish(d.pair.ends[0], nil) })
}
