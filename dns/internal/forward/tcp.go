package forward

import (
	"bufio"
	"context"
	"encoding/binary"
	"io"
	"time"
)

// tcpIdleTimeout ends a connection after this long without a query, without a reply to one, or without being
// established.
const tcpIdleTimeout = 5 * time.Second

// tcpClient manages one TCP connection to an upstream, for TLS and for answers that are too long for UDP. It connects
// on demand, pipelines queries (RFC 7766, section 6.2.1), and has a writer and a reader goroutine.
type tcpClient struct {
	f     *Forwarder
	up    *upstream
	queue chan *exchange
	conns chan *upstreamConn // passes new connections from the writer to the reader
	tls   *tlsClient         // nil: plain TCP
}

func (f *Forwarder) startTCPClient(u *upstream) *tcpClient {
	s := &tcpClient{f: f, up: u, queue: make(chan *exchange, f.cfg.MaxInFlight), conns: make(chan *upstreamConn)}
	if f.cfg.TLS != nil {
		s.tls = f.newTLSClient(u)
	}
	f.work.Go(s.runTCPWriter)
	f.work.Go(s.runTCPReader)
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
	select {
	case s.conns <- uc:
		return uc
	case <-s.up.ctx.Done():
		s.f.closeUpstreamConn(uc)
		return nil
	}
}

// writeQuery sends x on uc, unless x is already done. It returns false if a new connection is needed.
func (s *tcpClient) writeQuery(uc *upstreamConn, x *exchange) bool {
	s.f.mu.Lock()
	if _, ok := s.f.conns[uc]; x.done || !ok || !uc.registerExchange(x) {
		defer s.f.mu.Unlock()
		return x.done
	}

	first := !uc.awaitingReply
	uc.awaitingReply = true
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

func extendIdleDeadline(uc *upstreamConn) {
	uc.conn.SetReadDeadline(time.Now().Add(tcpIdleTimeout)) //nolint:errcheck // Read reports the error
}

func (s *tcpClient) runTCPReader() {
	for {
		select {
		case <-s.up.ctx.Done():
			return
		case uc := <-s.conns:
			s.readTCPReplies(uc)
			for _, x := range s.f.closeUpstreamConn(uc) {
				s.resendOrFail(x)
			}
		}
	}
}

// readTCPReplies reads from uc until it fails.
func (s *tcpClient) readTCPReplies(uc *upstreamConn) {
	in := bufio.NewReader(uc.conn)
	var buf []byte
	var r reply
	for {
		var length [2]byte
		if _, err := io.ReadFull(in, length[:]); err != nil {
			return
		}

		n := int(binary.BigEndian.Uint16(length[:]))
		if n > cap(buf) {
			buf = make([]byte, n)
		}

		if _, err := io.ReadFull(in, buf[:n]); err != nil {
			return
		}

		s.f.receiveReply(uc, buf[:n], &r)
		extendIdleDeadline(uc)
	}
}

// resendOrFail retries once on a new connection, because an upstream may close a connection as idle while a query is in
// transit.
func (s *tcpClient) resendOrFail(x *exchange) {
	s.f.mu.Lock()
	again := !x.resent && !x.done && x.conn.replied
	if again {
		x.resent = true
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
