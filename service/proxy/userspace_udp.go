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
	udpIdleTimeout    = time.Minute // a session without a packet either way ends after this
	maxUDPSessions    = 1024        // per frontend; a further session evicts the one that has been idle longest
	udpEvictAfter     = time.Second // if none has been idle this long, the new client's packets are dropped
	maxUDPQueueBytes  = 1 << 17     // bytes queued for the endpoint, per session
	udpPacketOverhead = 64          // bytes that each queued packet counts besides its data
	maxUDPPacket      = 1 << 16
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
	raw    net.Addr      // client, as WriteTo takes it
	wake   chan struct{} // out has got a packet
	cancel context.CancelFunc
	to     atomic.Pointer[netip.AddrPort] // the endpoint; nil while it is being chosen
	seen   atomic.Int64                   // when the last packet came, either way, in Unix nanoseconds

	mu       sync.Mutex
	out      [][]byte // to the endpoint
	bytes    int      // in out
	isClosed bool     // out takes no more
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

// enqueuePacket queues a packet for the endpoint, unless the queue is full or closed.
func (s *udpSession) enqueuePacket(p []byte) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	size := len(p) + udpPacketOverhead
	if s.isClosed || s.bytes+size > maxUDPQueueBytes {
		return false
	}

	s.out, s.bytes = append(s.out, slices.Clone(p)), s.bytes+size
	select {
	case s.wake <- struct{}{}:
	default:
	}

	return true
}

// takePackets empties the queue, which goes on in the memory of spare.
func (s *udpSession) takePackets(spare [][]byte) [][]byte {
	s.mu.Lock()
	defer s.mu.Unlock()

	packets := s.out
	s.out, s.bytes = spare[:0], 0
	return packets
}

// closeQueue returns the number of packets that are left.
func (s *udpSession) closeQueue() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isClosed = true
	return len(s.out)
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
		s = &udpSession{client: client, raw: from, wake: make(chan struct{}, 1), cancel: end}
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
	d.plane.dropped.Add(uint64(s.closeQueue()))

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

	conn, to, err := d.dialEndpoint(ctx, s)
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
	if !slices.Contains(d.listener.state.Load().frontend.serving, to) { // removed just now
		return
	}

	var back sync.WaitGroup
	defer back.Wait()
	defer conn.Close() // stops relayReplies

	back.Go(func() {
		defer s.cancel()
		d.relayReplies(s, conn)
	})

	for packets := [][]byte(nil); ; {
		select {
		case <-s.wake:
		case <-ctx.Done():
			return
		}

		packets = s.takePackets(packets)
		if !d.writePackets(ctx, conn, packets) {
			return // the next packet begins a new session, with another endpoint
		}
		clear(packets)
	}
}

// dialEndpoint dials again if the endpoint has been removed meanwhile, so that the packets that wait are not lost.
func (d *udpSocket) dialEndpoint(ctx context.Context, s *udpSession) (net.Conn, netip.AddrPort, error) {
	// If Admit takes longer, the client has given up; its next packet starts a new session.
	ctx, cancel := context.WithTimeout(ctx, udpIdleTimeout)
	defer cancel()

	for {
		before := d.listener.state.Load()
		conn, to, err := d.plane.dialer.dialService(ctx, d.plane.routeForClient(d.listener, s.client.Addr()), s.client)
		current := d.listener.state.Load()
		if err != nil || current == before || slices.Contains(current.frontend.serving, to) {
			return conn, to, err
		}

		conn.Close()
	}
}

// writePackets returns false if the endpoint refuses a packet, or if the session has ended.
func (d *udpSocket) writePackets(ctx context.Context, conn net.Conn, packets [][]byte) bool {
	for i, p := range packets {
		err := ctx.Err() // an endpoint that has been removed gets no more
		if err == nil {
			_, err = conn.Write(p)
		}

		if platform.IsDatagramTooLong(err) {
			d.plane.dropped.Add(1)
		} else if err != nil {
			d.plane.dropped.Add(uint64(len(packets) - i))
			return false
		}
	}

	return true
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
