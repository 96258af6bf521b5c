package membership_test

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/membership"
)

// firewall stands between the members of a cluster, which take it for the operating system's network.
type firewall struct {
	mu      sync.Mutex
	rejects func(from, to netip.Addr) bool // new streams are refused, and packets are lost; nil: none
	noUDP   bool
	streams []*firewalledStream
}

type firewalledHost struct {
	*memnet.Host
	wall *firewall
}

type firewalledSocket struct {
	net.PacketConn
	host firewalledHost
}

type firewalledStream struct {
	net.Conn
	wall   *firewall
	broken error // guarded by wall.mu
}

func (c *cluster) installFirewall() *firewall {
	wall := &firewall{}
	c.edit = func(cfg *membership.Config) {
		cfg.Network = firewalledHost{cfg.Network.(*memnet.Host), wall}
		cfg.Attributes.Addrs = []netip.Addr{}
	}
	return wall
}

func (w *firewall) reject(rule func(from, to netip.Addr) bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.rejects = rule
}

func (w *firewall) isRejected(from netip.Addr, to string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.rejects != nil && w.rejects(from, netip.MustParseAddrPort(to).Addr())
}

// breakStreams ends all open streams with err for the member that has dialed. The other end sees nothing.
func (w *firewall) breakStreams(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, s := range w.streams {
		s.broken = err
		_ = s.SetReadDeadline(time.Now())
	}
	w.streams = nil
}

func (firewalledHost) Unwrap() clusterparts.Network { return clusterparts.SystemNetwork{} }

func (h firewalledHost) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	if h.wall.isRejected(h.Addr(), addr) {
		return nil, &net.OpError{Op: "dial", Net: network, Err: syscall.ECONNREFUSED}
	}

	c, err := h.Host.DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}

	h.wall.mu.Lock()
	defer h.wall.mu.Unlock()

	s := &firewalledStream{Conn: c, wall: h.wall}
	h.wall.streams = append(h.wall.streams, s)
	return s, nil
}

func (h firewalledHost) ListenPacket(ctx context.Context, network, addr string) (net.PacketConn, error) {
	c, err := h.Host.ListenPacket(ctx, network, addr)
	return firewalledSocket{c, h}, err
}

func (s firewalledSocket) WriteTo(b []byte, to net.Addr) (int, error) {
	if s.host.wall.noUDP || s.host.wall.isRejected(s.host.Addr(), to.String()) {
		return len(b), nil
	}
	return s.PacketConn.WriteTo(b, to)
}

func (s *firewalledStream) brokenBy() error {
	s.wall.mu.Lock()
	defer s.wall.mu.Unlock()
	return s.broken
}

func (s *firewalledStream) Read(b []byte) (int, error) {
	n, err := s.Conn.Read(b)
	if broken := s.brokenBy(); broken != nil {
		return 0, broken
	}
	return n, err
}

func (s *firewalledStream) Close() error {
	if s.brokenBy() != nil {
		return nil
	}
	return s.Conn.Close()
}
