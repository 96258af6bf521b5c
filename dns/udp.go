package dns

import (
	"context"
	"errors"
	"net"
	"runtime"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/udpbatch"
)

// listenUDP opens one socket per processor on the same address. On a custom network they share one PacketConn.
func (s *Server) listenUDP(
	ctx context.Context, network clusterparts.Network, system net.ListenConfig, protocol, address string,
) ([]udpbatch.Socket, error) {
	n, buf := runtime.GOMAXPROCS(0), s.maxUDP+maxRecordLen
	if network == nil {
		return udpbatch.ListenWith(ctx, system, protocol, address, n, buf)
	}

	pc, err := network.ListenPacket(ctx, protocol, address)
	if err != nil {
		return nil, err
	}

	sockets := make([]udpbatch.Socket, n)
	for i := range sockets {
		sockets[i] = udpbatch.FromPacketConn(pc, buf)
	}

	return sockets, nil
}

// maxReadErrors is the number of consecutive failed reads after which a socket counts as broken.
const maxReadErrors = 100

// serveUDPQueries reads and answers requests in batches. There is no goroutine per request, so its memory does not grow
// with load.
func (s *Server) serveUDPQueries(socket udpbatch.Socket, c *counters) {
	w := s.newWorker(c)
	for faults := 0; ; {
		messages, err := socket.Read()
		if s.ctx.Err() != nil {
			return
		}

		if err != nil {
			// ICMP errors for earlier responses show up here. Only persistent errors mean that the socket is broken.
			faults++
			if errors.Is(err, net.ErrClosed) || faults == maxReadErrors {
				s.stopOnSocketError(err)
				return
			}
			if !s.sleepUnlessStopped(10 * time.Millisecond) {
				return
			}
			continue
		}

		faults, w.now = 0, time.Now()
		w.loadRoutes()
		w.parseAndPrefetch(messages)
		for i := range messages {
			m := &messages[i]
			out := w.answerAndCount(&w.queries[i], m.From, m.Room, false)
			if !w.deferred {
				m.Reply = s.applyRateLimit(c, m.From.Addr(), w.q.edns, out, w.now)
				continue
			}

			to := m.ReturnPath()
			s.deferReply(w, out, m.From, false, func(reply []byte) {
				socket.Send(to, reply) //nolint:errcheck // UDP is best effort; the client retries
			})
		}

		socket.Write()
	}
}

// parseAndPrefetch parses a batch and then touches the records that its answers will need. Cache misses are a fifth of
// the cost of an answer, and this lets them overlap.
func (w *worker) parseAndPrefetch(messages []udpbatch.Message) {
	for len(w.queries) < len(messages) {
		w.queries = append(w.queries, query{})
	}

	w.buckets = w.buckets[:0]
	for i := range messages {
		q := &w.queries[i]
		w.responder.parseRequest(q, messages[i].Data)
		if zone, ok := q.source.(*Zone); ok && len(messages) > 1 {
			if b := zone.serviceBucket(q.name); b != nil {
				w.buckets = append(w.buckets, b)
			}
		}
	}

	for _, b := range w.buckets {
		if e := b.Load(); e != nil {
			w.prefetchSink += e.key[0]
			if len(e.value.ports) > 0 {
				w.prefetchSink += byte(e.value.ports[0].number)
			}
		}
	}
}
