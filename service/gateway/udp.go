package gateway

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"net/netip"
	"os"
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

// udpSession keeps one client address with one endpoint. Unlike a connection it ends as soon as its route or endpoint
// has gone, or the endpoint refuses a datagram, because the client would never notice. Its next datagram then starts a
// new one.
type udpSession struct {
	stream
	ctx            context.Context
	end            context.CancelFunc
	replyTo        udpbatch.ReturnPath
	lastActive     atomic.Int64 // as a time.Duration since start
	received, sent atomic.Int64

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
	if session := all.byClient[client]; session != nil && session.ctx.Err() == nil {
		return session
	}

	if len(all.byClient) >= g.limits.UDPSessions {
		all.evictLongSilent()
		g.clients.dropped.Add(1)
	}

	routes, p := s.currentRoutes()
	l := p.listeners[0]
	session := &udpSession{
		stream:  stream{gateway: g, protocol: UDP, listener: l.name, client: client.Addr(), start: time.Now()},
		replyTo: m.ReturnPath(),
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
