package proxy

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/internal/platform"
)

const (
	udpIdleTimeout     = time.Minute // a session without a packet either way ends after this
	maxUDPSessions     = 1024        // per frontend; a further session evicts the one that has been idle longest
	udpEvictAfter      = time.Second // if none has been idle this long, the new client's packets are dropped
	maxUDPQueuePackets = 64          // packets queued for the endpoint, per session
	maxUDPQueueBytes   = 1 << 17     // bytes queued, per session
	maxUDPPacket       = 1 << 16
)

// udpSocket is the socket of a UDP frontend. Each client has a session: a socket of its own towards one endpoint.
type udpSocket struct {
	plane    *userspacePlane
	listener *listener
	conn     net.PacketConn

	mu       sync.Mutex
	sessions map[netip.AddrPort]*udpSession // by client
	full     bool                           // the session limit has been logged
}

type udpSession struct {
	client netip.AddrPort
	raw    net.Addr     // client, as WriteTo takes it
	out    chan []byte  // to the endpoint
	bytes  atomic.Int64 // in out
	cancel context.CancelFunc
	to     atomic.Pointer[netip.AddrPort] // the endpoint; nil while it is being chosen
	seen   atomic.Int64                   // when the last packet came, either way, in Unix nanoseconds
}

func (s *udpSession) markActive() { s.seen.Store(time.Now().UnixNano()) }

func (s *udpSession) idleTime() time.Duration { return time.Since(time.Unix(0, s.seen.Load())) }

// readClientPackets takes packets from clients until the socket is closed.
func (d *udpSocket) readClientPackets() {
	defer d.closeAllSessions()
	buf := platform.NewDatagramBuffer(maxUDPPacket)
	for {
		packet, from, err := buf.ReceiveFrom(d.conn)
		if err != nil {
			if errors.Is(err, net.ErrClosed) || d.plane.ctx.Err() != nil {
				return
			}

			// An ICMP error for an earlier reply, or a shortage of memory. The socket is still usable.
			d.plane.log.Debug("proxy: reading packets",
				"service", d.listener.state.Load().frontend.service, "error", err)
			if !d.plane.sleepUnlessClosed(time.Millisecond) {
				return
			}

			continue
		}

		if s := d.sessionForClient(from); s == nil || !s.enqueuePacket(packet) {
			d.plane.dropped.Add(1)
		}
	}
}

// enqueuePacket queues a packet for the endpoint, unless the queue is full.
func (s *udpSession) enqueuePacket(p []byte) bool {
	if s.bytes.Add(int64(len(p))) <= maxUDPQueueBytes {
		select {
		case s.out <- slices.Clone(p):
			return true
		default:
		}
	}
	s.bytes.Add(-int64(len(p)))
	return false
}

// sessionForClient finds or starts a client's session. It returns nil if the source is not allowed or the limit is
// reached, and logs the limit once.
func (d *udpSocket) sessionForClient(from net.Addr) *udpSession {
	s, shouldLog := d.findOrStartSession(from)
	if shouldLog {
		d.plane.log.Warn("proxy: too many UDP clients at once, packets of further ones are dropped", "service",
			d.listener.state.Load().frontend.service, "address", d.listener.key.addr, "limit", maxUDPSessions)
	}
	return s
}

func (d *udpSocket) findOrStartSession(from net.Addr) (_ *udpSession, shouldLog bool) {
	client := unmappedAddrPort(from)
	d.mu.Lock()
	defer d.mu.Unlock()

	s := d.sessions[client]
	if s == nil {
		if !d.listener.allowsSource(client.Addr()) {
			return nil, false
		}

		if len(d.sessions) >= maxUDPSessions && !d.evictIdleSession() {
			shouldLog, d.full = !d.full, true
			return nil, shouldLog
		}

		ctx, end := context.WithCancel(d.plane.ctx)
		s = &udpSession{client: client, raw: from, out: make(chan []byte, maxUDPQueuePackets), cancel: end}
		s.markActive() // before relaySession reads it
		d.sessions[client] = s
		d.listener.accepted.Add(1)
		d.plane.accepted.Add(1)
		d.plane.wg.Go(func() { d.relaySession(ctx, s) })
	}

	s.markActive()
	return s, false
}

// evictIdleSession ends the session that is most likely over. Clients such as resolvers use a new port for each
// request, and never signal the end.
func (d *udpSocket) evictIdleSession() bool {
	var oldest *udpSession
	for _, s := range d.sessions {
		if oldest == nil || s.seen.Load() < oldest.seen.Load() {
			oldest = s
		}
	}

	if oldest.idleTime() < udpEvictAfter {
		return false
	}

	delete(d.sessions, oldest.client)
	oldest.cancel()
	return true
}

func (d *udpSocket) removeSession(s *udpSession) {
	s.cancel()
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.sessions[s.client] == s {
		delete(d.sessions, s.client)
	}
	if len(d.sessions) < maxUDPSessions/2 {
		d.full = false // log the limit again next time
	}
}

// relaySession serves one session.
func (d *udpSocket) relaySession(ctx context.Context, s *udpSession) {
	d.plane.sessions.Add(1)
	defer d.plane.sessions.Add(-1)
	defer d.removeSession(s)

	// If Admit takes longer, the client has given up; its next packet starts a new session.
	dialCtx, cancel := context.WithTimeout(ctx, udpIdleTimeout)
	conn, to, err := d.plane.dialer.dialService(dialCtx, d.plane.routeForClient(d.listener, s.client.Addr()), s.client)
	cancel()

	if err != nil {
		d.plane.countFailure(err)
		return
	}

	if !d.plane.trackConn(conn) {
		conn.Close()
		return
	}
	defer d.plane.closeTracked(conn)

	platform.ReportClosedPort(conn)
	s.to.Store(&to)
	if !slices.Contains(d.listener.state.Load().frontend.serving, to) { // removed while dialing
		return
	}

	var back sync.WaitGroup
	defer back.Wait()
	defer conn.Close() // stops relayReplies

	back.Go(func() {
		defer s.cancel()
		d.relayReplies(s, conn)
	})

	for {
		select {
		case p := <-s.out:
			s.bytes.Add(-int64(len(p)))
			_, err := conn.Write(p)
			if platform.IsDatagramTooLong(err) {
				d.plane.dropped.Add(1)
			} else if err != nil {
				return // refused: the next packet begins a new session, with another endpoint
			}
		case <-ctx.Done():
			return
		}
	}
}

// relayReplies forwards the endpoint's packets until the session is idle or closed.
func (d *udpSocket) relayReplies(s *udpSession, conn net.Conn) {
	buf := make([]byte, maxUDPPacket)
	for {
		if conn.SetReadDeadline(time.Now().Add(udpIdleTimeout-s.idleTime())) != nil {
			return
		}

		n, err := conn.Read(buf)
		if errors.Is(err, os.ErrDeadlineExceeded) && s.idleTime() < udpIdleTimeout {
			continue
		}
		if err != nil {
			return
		}

		s.markActive()
		if _, err := d.conn.WriteTo(buf[:n], s.raw); errors.Is(err, net.ErrClosed) {
			return
		}
	}
}

// closeStaleSessions ends the sessions whose endpoint is not in serving.
func (d *udpSocket) closeStaleSessions(serving []netip.AddrPort) {
	d.mu.Lock()
	defer d.mu.Unlock()

	for client, s := range d.sessions {
		to := s.to.Load()
		if to == nil {
			continue // relaySession checks after choosing
		}
		if _, ok := slices.BinarySearchFunc(serving, *to, netip.AddrPort.Compare); !ok {
			delete(d.sessions, client)
			s.cancel()
		}
	}
}

func (d *udpSocket) closeAllSessions() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for client, s := range d.sessions {
		delete(d.sessions, client)
		s.cancel()
	}
}
