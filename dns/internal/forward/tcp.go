package forward

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"slices"
	"time"
)

// tcpIdleTimeout ends a connection after this long without a query, without a reply to one, or without being
// established.
const tcpIdleTimeout = 5 * time.Second

// tcpDrainTime is how long before that timeout a silent connection takes no further query. It exceeds the longest short
// wait, so the timeout cuts no query short, and never looks like a closed port.
const tcpDrainTime = 500 * time.Millisecond

// forcedTCPClients is the most connections to one upstream with Config.ForceTCP. Many servers answer the queries of a
// connection in order, so on a single connection one slow name would delay all others.
const forcedTCPClients = 8

// tcpClient sends on one TCP connection to an upstream. It connects on demand, pipelines queries (RFC 7766, section
// 6.2.1), and has a goroutine that writes, and one for each connection that reads.
type tcpClient struct {
	f     *Forwarder
	up    *upstream
	queue chan *exchange
	tls   *tlsClient // nil: plain TCP

	outstanding int // number of its exchanges that are not done; the Forwarder's lock guards it
}

// pickTCPClient returns the least busy client for the next try of fl. But if a try is late although it waits behind no
// other, the name itself is slow, and stays on the connection that it blocks already. The caller holds the lock.
func (u *upstream) pickTCPClient(fl *flight) *tcpClient {
	for _, x := range fl.tries {
		if x.firstInLine && !x.done && slices.Contains(u.tcp, x.tcp) {
			return x.tcp
		}
	}

	best := u.tcp[0]
	for _, s := range u.tcp[1:] {
		if s.outstanding < best.outstanding {
			best = s
		}
	}

	return best
}

// assignTCP makes s carry x. The caller holds the lock.
func (x *exchange) assignTCP(s *tcpClient) {
	x.tcp = s
	x.firstInLine = s.outstanding == 0
	s.outstanding++
}

func (f *Forwarder) startTCPClient(u *upstream) *tcpClient {
	s := &tcpClient{f: f, up: u, queue: make(chan *exchange, f.cfg.MaxInFlight)}
	if f.cfg.TLS != nil {
		s.tls = f.newTLSClient(u)
	}
	f.work.Go(s.runTCPWriter)
	return s
}

func (s *tcpClient) runTCPWriter() {
	var uc *upstreamConn
	for {
		select {
		case <-s.up.ctx.Done():
			return
		case x := <-s.queue:
			if s.writeQuery(uc, x) {
				continue
			}
			uc = s.dialUpstream()
			if !s.writeQuery(uc, x) {
				s.f.failExchange(x)
			}
		}
	}
}

// dialUpstream returns a new connection, or nil.
func (s *tcpClient) dialUpstream() *upstreamConn {
	ctx, cancel := context.WithTimeout(s.up.ctx, min(s.f.cfg.Timeout, tcpIdleTimeout))
	defer cancel()

	dial := s.f.cfg.Network.DialContext
	if s.tls != nil {
		dial = s.tls.dialTLS
	}

	conn, err := dial(ctx, "tcp", s.up.addr.String())
	if err != nil {
		return nil
	}

	uc := s.f.registerConn(s.up, conn)
	if uc == nil {
		return nil
	}

	extendIdleDeadline(uc)
	s.f.work.Go(func() { s.runTCPReader(uc) })
	return uc
}

// writeQuery sends x on uc, unless x is already done. It returns false if a new connection is needed.
func (s *tcpClient) writeQuery(uc *upstreamConn, x *exchange) bool {
	s.f.mu.Lock()
	now := s.f.sinceStart()
	if _, ok := s.f.conns[uc]; x.done || !ok || uc.isDraining(now) || !uc.registerExchange(x) {
		defer s.f.mu.Unlock()
		return x.done
	}

	first := !uc.awaitingReply
	if first {
		uc.awaitingReply, uc.awaitedSince = true, now
	}
	s.f.mu.Unlock()

	if first {
		extendIdleDeadline(uc)
	}

	frame := append(binary.BigEndian.AppendUint16(nil, uint16(len(x.query))), x.query...)
	uc.conn.SetWriteDeadline(time.Now().Add(s.f.cfg.Timeout)) //nolint:errcheck // Write reports the error
	if _, err := uc.conn.Write(frame); err != nil {
		uc.conn.Close() // the reader handles the pending exchanges
	}

	return true
}

// isDraining reports whether uc is about to time out for lack of a reply. The caller holds the lock.
func (uc *upstreamConn) isDraining(now time.Duration) bool {
	return uc.awaitingReply && now >= uc.awaitedSince+tcpIdleTimeout-tcpDrainTime
}

func extendIdleDeadline(uc *upstreamConn) {
	uc.conn.SetReadDeadline(time.Now().Add(tcpIdleTimeout)) //nolint:errcheck // Read reports the error
}

func (s *tcpClient) runTCPReader(uc *upstreamConn) {
	timedOut := errors.Is(s.readTCPReplies(uc), os.ErrDeadlineExceeded)
	for _, x := range s.f.closeUpstreamConn(uc) {
		s.resendOrFail(x, timedOut)
	}
}

// readTCPReplies reads from uc until it fails.
func (s *tcpClient) readTCPReplies(uc *upstreamConn) error {
	in := bufio.NewReader(uc.conn)
	var buf []byte
	var r reply
	for {
		var length [2]byte
		if _, err := io.ReadFull(in, length[:]); err != nil {
			return err
		}

		n := int(binary.BigEndian.Uint16(length[:]))
		if n > cap(buf) {
			buf = make([]byte, n)
		}

		if _, err := io.ReadFull(in, buf[:n]); err != nil {
			return err
		}

		s.f.receiveReply(uc, buf[:n], &r)
		extendIdleDeadline(uc)
	}
}

// resendOrFail retries on a new connection if the last one has carried a reply. An upstream may close a connection as
// idle while a query is in transit, or after a fixed number of queries.
func (s *tcpClient) resendOrFail(x *exchange, timedOut bool) {
	s.f.mu.Lock()
	again := !x.done && x.conn.replied
	if timedOut {
		// An earlier name may have blocked the connection. That ends no other name's turn, and a name that nobody waits
		// for must not block the next connection too.
		fl := x.flight
		again = !x.done && fl.state == flightOpen && (x.conn.replied || fl.turn.upstream == x.to)
	}
	if again {
		delete(x.conn.pending, x.id)
	}
	s.f.mu.Unlock()

	if again && s.enqueueQuery(x) {
		return
	}

	s.f.failExchange(x)
}

// enqueueQuery returns false if the queue is full.
func (s *tcpClient) enqueueQuery(x *exchange) bool {
	select {
	case s.queue <- x:
		return true
	default:
		return false
	}
}
