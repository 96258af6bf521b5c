package forward

import (
	"errors"
	"math/rand/v2"
	"os"
	"time"

	"github.com/clusterparts/clusterparts/internal/platform"
)

const (
	socketLifetime = 20 * time.Second       // mean time until a socket is replaced by one with a new port
	drainInterval  = 100 * time.Millisecond // how often a retiring socket is checked for pending queries
	redialDelay    = 100 * time.Millisecond // after a read error, such as ICMP port unreachable
	noRouteDelay   = time.Second            // after a failure to open a socket
)

// udpSlot holds one UDP socket to an upstream. Its goroutine reads from the socket and replaces it periodically.
type udpSlot struct {
	f  *Forwarder
	up *upstream

	// The Forwarder's lock guards these.
	conn     *upstreamConn // nil between sockets
	retiring bool          // the socket gets new queries only if there is no other
}

// dialUDP opens a new socket. This sends nothing, so it does not wait for the upstream.
func (s *udpSlot) dialUDP() *upstreamConn {
	conn, err := s.f.cfg.Network.DialContext(s.up.ctx, "udp", s.up.addr.String())
	if err != nil {
		return nil
	}
	platform.ReportClosedPort(conn)

	uc := s.f.registerConn(s.up, conn)
	s.f.mu.Lock()
	s.conn, s.retiring = uc, false
	s.f.mu.Unlock()
	return uc
}

func (s *udpSlot) rotateSockets(uc *upstreamConn) {
	buf := platform.NewDatagramBuffer(4096)
	for {
		wait := noRouteDelay
		if uc != nil {
			wait = s.readUDPReplies(uc, buf)
		}
		if !sleepUnlessDone(s.up.ctx, wait) {
			return
		}
		uc = s.dialUDP()
	}
}

// readUDPReplies reads from uc until it is too old or fails, and returns the delay before its replacement.
func (s *udpSlot) readUDPReplies(uc *upstreamConn, buf platform.DatagramBuffer) (wait time.Duration) {
	defer func() {
		s.f.mu.Lock()
		s.conn = nil
		s.f.mu.Unlock()
		for _, x := range s.f.closeUpstreamConn(uc) {
			s.f.failExchange(x)
		}
	}()

	var r reply
	for wait := socketLifetime/2 + rand.N(socketLifetime); ; {
		uc.conn.SetReadDeadline(time.Now().Add(wait)) //nolint:errcheck // Read reports the error
		for {
			packet, err := buf.Receive(uc.conn)
			if errors.Is(err, os.ErrDeadlineExceeded) {
				break
			}
			if err != nil {
				return redialDelay
			}
			s.f.receiveReply(uc, packet, &r)
		}

		s.f.mu.Lock()
		s.retiring = uc.used // an unused port is as secret as a new one
		leave, pending := s.retiring, len(uc.pending)
		s.f.mu.Unlock()

		switch {
		case leave && pending == 0:
			return 0
		case leave:
			wait = drainInterval
		}
	}
}

// sendPacket reports whether a packet was sent. A connected socket keeps its source address, so it is closed, and
// thereby replaced, if the host may have lost that address.
func (uc *upstreamConn) sendPacket(b []byte) bool {
	err := uc.writePacket(b)
	if platform.IsNetUnreachable(err) || platform.IsBadSource(err) {
		uc.conn.Close()
	}
	return err == nil
}
