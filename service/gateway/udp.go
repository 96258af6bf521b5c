package gateway

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/internal/udpbatch"
)

// udpSessions is the clients of one UDP socket.
type udpSessions struct {
	mu       sync.Mutex
	byClient map[netip.AddrPort]*udpSession
}

// udpSession keeps one client address with one endpoint. Unlike a connection it ends when its route no longer leads to
// the endpoint, or the endpoint is not ready or refuses a datagram, because the client would never notice. Its next
// datagram then starts a new one.
type udpSession struct {
	stream
	ctx            context.Context
	end            context.CancelFunc
	replyTo        udpbatch.ReturnPath
	lastActive     atomic.Int64 // as a time.Duration since start
	received, sent atomic.Int64
	target         atomic.Pointer[endpoint] // nil until it is connected
	checked        *snapshot                // the last one that led to target; guarded by udpSessions.mu

	mu      sync.Mutex // held across a write, which keeps the datagrams in order
	conn    *upgradedConn
	waiting datagramQueue // until conn is there
}

const maxDatagramSize = 1 << 16

func (s *socket) relayDatagrams() {
	sessions := &udpSessions{byClient: map[netip.AddrPort]*udpSession{}}
	var sampler logSampler
	for {
		messages, err := s.packets.Read()
		if err != nil && !s.pauseAfterError(err, &sampler) {
			return
		}
		for i := range messages {
			sessions.sessionFor(s, &messages[i]).sendToBackend(messages[i].Data)
		}
	}
}

// sessionFor starts a session if the client has none. Connecting may resolve a name, so it is left to the session's
// goroutine.
func (all *udpSessions) sessionFor(s *socket, m *udpbatch.Message) *udpSession {
	all.mu.Lock()
	defer all.mu.Unlock()

	g, client := s.gateway, m.From
	routes, p := s.currentRoutes(client.Addr())
	l := p.listeners[0]
	if session := all.byClient[client]; session != nil {
		if session.isCurrent(routes, l) {
			return session
		}
		session.end()
		delete(all.byClient, client)
	}

	if len(all.byClient) >= g.limits.UDPSessions {
		all.evictLongSilent()
		g.clients.dropped.Add(1)
	}

	session := &udpSession{
		stream:  stream{gateway: g, protocol: UDP, listener: l.name, client: client.Addr(), start: time.Now()},
		replyTo: m.ReturnPath(),
		waiting: datagramQueue{total: &g.waitingBytes},
	}

	session.ctx, session.end = context.WithCancel(s.closed)
	all.byClient[client] = session
	g.work.Go(func() {
		session.run(s, all)
		session.end()
		session.dropWaiting()

		all.mu.Lock()
		defer all.mu.Unlock()
		if all.byClient[client] == session {
			delete(all.byClient, client)
		}
	})

	return session
}

// isCurrent reports whether the session may carry another datagram. It needs udpSessions.mu.
func (u *udpSession) isCurrent(routes *snapshot, l *listener) bool {
	e := u.target.Load()
	return u.ctx.Err() == nil && (e == nil || u.mayUse(e, routes, l)) // connectToCurrent checks a new endpoint
}

// mayUse reports whether the routes lead to an endpoint, and that is in use. It needs udpSessions.mu.
func (u *udpSession) mayUse(e *endpoint, routes *snapshot, l *listener) bool {
	switch {
	case e.isOutOfUse.Load():
		return false
	case e.gone.Err() != nil || u.state.gone.Err() != nil: // u.ctx follows these on a goroutine that may not have run
		return false
	case routes == u.checked:
		return true
	}

	u.checked = routes
	return leadsTo(routes, l, e.upstream)
}

func leadsTo(routes *snapshot, l *listener, to *upstream) bool {
	m := l.table.findRoute(nil, "", "")
	return m != nil && slices.ContainsFunc(m.route.backends, func(b backend) bool {
		return routes.upstreams[b.upstream] == to
	})
}

func (all *udpSessions) evictLongSilent() {
	var victim netip.AddrPort
	longest, seen := time.Duration(-1), 0
	for client, session := range all.byClient {
		if silence := session.silentFor(); silence > longest {
			victim, longest = client, silence
		}
		seen++
		if seen == evictionSample {
			break
		}
	}

	all.byClient[victim].end()
	delete(all.byClient, victim)
}

func (u *udpSession) silentFor() time.Duration {
	return max(0, time.Since(u.start)-time.Duration(u.lastActive.Load()))
}

func (u *udpSession) countDatagram(count *atomic.Int64, size int) {
	count.Add(int64(size))
	u.lastActive.Store(int64(time.Since(u.start)))
}

func (u *udpSession) sendToBackend(datagram []byte) {
	u.countDatagram(&u.received, len(datagram))
	u.mu.Lock()
	defer u.mu.Unlock()

	if u.conn == nil {
		if !u.waiting.tryPush(datagram) {
			u.gateway.clients.dropped.Add(1)
		}
	} else if u.writeOrDrop(datagram) != nil {
		u.end()
	}
}

func (u *udpSession) dropWaiting() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.gateway.clients.dropped.Add(uint64(len(u.waiting.closeAndTake())))
}

// writeOrDrop needs u.mu.
func (u *udpSession) writeOrDrop(datagram []byte) error {
	_, err := u.conn.Write(datagram)
	if err != nil {
		u.gateway.clients.dropped.Add(1)
	}
	return err
}

// connectToCurrent connects again if the backend or the endpoint has gone meanwhile. The datagrams that wait then go to
// the new one.
func (u *udpSession) connectToCurrent(s *socket, all *udpSessions) (*route, *endpoint, *upgradedConn, *refusal) {
	for {
		routes, p := s.currentRoutes(u.client)
		r, e, conn, refused := u.connect(routes, p.listeners[0], func(*route) []byte { return nil })
		if refused != nil {
			current, p := s.currentRoutes(u.client)
			if current == routes || leadsTo(current, p.listeners[0], u.backend) || u.ctx.Err() != nil {
				return nil, nil, nil, refused
			}
			continue
		}

		if all.setTarget(s, u, e) {
			return r, e, conn, nil
		}

		conn.Close()
		e.release()
		if u.ctx.Err() != nil {
			return nil, nil, nil, errNoEndpoint
		}
	}
}

// setTarget gives a session its endpoint, unless that has gone. The lock leaves no datagram unchecked: one that
// sessionFor has let pass came before this check, and sessionFor checks the later ones.
func (all *udpSessions) setTarget(s *socket, u *udpSession, e *endpoint) bool {
	all.mu.Lock()
	defer all.mu.Unlock()

	u.checked = nil
	routes, p := s.currentRoutes(u.client)
	if !u.mayUse(e, routes, p.listeners[0]) {
		return false
	}

	u.target.Store(e)
	return true
}

func (u *udpSession) run(s *socket, all *udpSessions) {
	r, e, conn, refused := u.connectToCurrent(s, all)
	if refused != nil {
		u.record(outcome{failed: true, received: u.received.Load()}, refused.reason)
		return
	}
	defer e.release()
	defer conn.Close()
	defer context.AfterFunc(e.gone, u.end)()
	defer context.AfterFunc(u.state.gone, u.end)()
	defer context.AfterFunc(u.ctx, func() { conn.Close() })()

	var err error
	u.mu.Lock()
	u.conn = conn
	for _, datagram := range u.waiting.closeAndTake() {
		writeErr := u.writeOrDrop(datagram)
		err = cmp.Or(err, writeErr)
	}

	u.mu.Unlock()
	if err == nil {
		err = u.relayReplies(s, e, cmp.Or(r.timeouts.Idle, u.gateway.limits.UDPIdle))
	}

	reason := ""
	if err != nil && u.ctx.Err() == nil {
		reason = errUnreachable.withCause(err).reason
		e.recordFailure(reason)
	}

	u.record(outcome{failed: reason != "", received: u.received.Load(), sent: u.sent.Load()}, reason)
}

var datagramBuffers = sync.Pool{New: func() any { return new([maxDatagramSize]byte) }}

// relayReplies returns nil when the session has been idle.
func (u *udpSession) relayReplies(s *socket, e *endpoint, idle time.Duration) error {
	buffer := datagramBuffers.Get().(*[maxDatagramSize]byte)
	defer datagramBuffers.Put(buffer)

	for u.silentFor() < idle {
		if err := u.conn.SetReadDeadline(time.Now().Add(idle - u.silentFor())); err != nil {
			return err
		}

		n, err := u.conn.Read(buffer[:])
		if errors.Is(err, os.ErrDeadlineExceeded) {
			continue
		} else if err != nil {
			return err
		}

		e.recordSuccess()
		u.countDatagram(&u.sent, n)
		s.packets.Send(u.replyTo, buffer[:n]) //nolint:errcheck // UDP may lose it
	}

	return nil
}
