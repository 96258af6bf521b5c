package gateway

import (
	"bytes"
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
	waiting [][]byte // until conn is there
}

const (
	maxWaitingDatagrams = 32
	maxDatagramSize     = 1 << 16
)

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
		checked: routes,
	}

	session.ctx, session.end = context.WithCancel(s.closed)
	all.byClient[client] = session
	g.work.Go(func() {
		session.run(s, routes, l)
		session.end()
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
	switch {
	case u.ctx.Err() != nil:
		return false
	case e == nil:
		return true
	case e.isOutOfUse.Load():
		return false
	case e.gone.Err() != nil || u.state.gone.Err() != nil: // u.ctx follows these on a goroutine that may not have run
		return false
	case routes == u.checked:
		return true
	}

	u.checked = routes
	m := l.table.findRoute(nil, "", "")
	return m != nil && slices.ContainsFunc(m.route.backends, func(b backend) bool {
		return routes.upstreams[b.upstream] == e.upstream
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
		if len(u.waiting) < maxWaitingDatagrams {
			u.waiting = append(u.waiting, bytes.Clone(datagram))
		}
	} else if _, err := u.conn.Write(datagram); err != nil {
		u.end()
	}
}

func (u *udpSession) run(s *socket, routes *snapshot, l *listener) {
	r, e, conn, refused := u.connect(routes, l, func(*route) []byte { return nil })
	if refused != nil {
		u.record(outcome{failed: true, received: u.received.Load()}, refused.reason)
		return
	}
	defer e.release()
	defer conn.Close()
	defer context.AfterFunc(e.gone, u.end)()
	defer context.AfterFunc(u.state.gone, u.end)()
	defer context.AfterFunc(u.ctx, func() { conn.Close() })()

	u.target.Store(e)

	var err error
	u.mu.Lock()
	for _, datagram := range u.waiting {
		_, writeErr := conn.Write(datagram)
		err = cmp.Or(err, writeErr)
	}

	u.conn, u.waiting = conn, nil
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
