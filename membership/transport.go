package membership

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/membership/internal/discovery"
	"github.com/clusterparts/clusterparts/membership/internal/identity"
	"github.com/clusterparts/clusterparts/membership/internal/packet"
)

const (
	maxInbound    = 512             // concurrent inbound streams
	headerTimeout = 5 * time.Second // for a stream's header and for a fetch
)

// transport owns the member's sockets, which outlive a change of address. It adds the cluster label and the encryption
// itself, so that memberlist's packets can be inspected in plaintext.
type transport struct {
	network      clusterparts.Network
	env          packet.Envelope
	timing       presetTimings
	node         *atomic.Pointer[swimNode] // receives memberlist's traffic
	listener     net.Listener
	udp          net.PacketConn
	serveRequest func(c net.Conn, kind byte, peer identity.PeerNames)
	drops        *dropCounter
	stats        *trafficCounters
	refusals     capturedRefusals

	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup

	openStreams *streamSet
}

// trafficCounters are the transport's part of Stats.
type trafficCounters struct {
	packetsIn, packetsOut, bytesIn, bytesOut, streamsIn, streamsOut atomic.Uint64
}

// startListening opens TCP and UDP on one port.
func (t *transport) startListening(addr string) error {
	err := t.bindSockets(addr)
	// A port that is free for TCP may be taken for UDP.
	for try := 1; try < platform.FreePortTries && strings.HasSuffix(addr, ":0") && errors.Is(err, ErrAddrInUse); try++ {
		err = t.bindSockets(addr)
	}

	if err != nil {
		return err
	}

	t.ctx, t.cancel = context.WithCancel(context.Background())
	t.openStreams = newStreamSet(maxInbound, t.stats)
	return nil
}

// startReceiving must be called after t.node is set.
func (t *transport) startReceiving() {
	t.wg.Go(t.acceptStreams)
	t.wg.Go(t.receivePackets)
}

func (t *transport) bindSockets(addr string) error {
	failed := func(network string, err error) error {
		if platform.IsAddrInUse(err) {
			err = fmt.Errorf("%w: %w", ErrAddrInUse, err)
		}
		return fmt.Errorf("membership: listening on %s %s: %w", network, addr, err)
	}

	l, err := t.network.Listen(context.Background(), "tcp", addr)
	if err != nil {
		return failed("tcp", err)
	}

	bound := discovery.AddrPort(l.Addr()) // a host name must not resolve again, perhaps to another address
	if literal, err := netip.ParseAddrPort(addr); err == nil {
		bound = netip.AddrPortFrom(literal.Addr(), bound.Port())
	}

	p, err := t.network.ListenPacket(context.Background(), "udp", bound.String())
	if err != nil {
		_ = l.Close()
		return failed("udp", err)
	}

	if b, ok := p.(interface{ SetReadBuffer(int) error }); ok {
		_ = b.SetReadBuffer(1 << 20) // a smaller buffer works too
	}

	t.listener, t.udp = l, p
	return nil
}

func (t *transport) boundAddr() netip.AddrPort { return discovery.AddrPort(t.listener.Addr()) }

// pauseAfterError backs off after a socket error, so that a persistent error does not cause a busy loop.
func (t *transport) pauseAfterError() {
	timer := time.NewTimer(20 * time.Millisecond)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-t.ctx.Done():
	}
}

func (t *transport) receivePackets() {
	buf := platform.NewDatagramBuffer(3 << 10) // members send at most 1,405 bytes; a truncated packet is malformed
	for {
		data, from, err := buf.ReceiveFrom(t.udp)
		if t.ctx.Err() != nil {
			return
		}

		if err != nil {
			t.pauseAfterError()
			continue
		}

		now := time.Now()
		t.stats.packetsIn.Add(1)
		t.stats.bytesIn.Add(uint64(len(data)))

		b, f := t.env.OpenPacket(data)
		if f != packet.NotDropped {
			t.drops.countDrop(f, from)
			continue
		}

		if packet.HasCompressedMessage(b) {
			t.drops.countDrop(packet.Malformed, from)
			continue
		}

		node := t.node.Load()
		node.inbox.inspectReceived(b)
		select {
		case node.packets <- &memberlist.Packet{Buf: b, From: from, Timestamp: now}:
		case <-node.ctx.Done():
		}
	}
}

func (t *transport) acceptStreams() {
	for {
		c, err := t.listener.Accept()
		if t.ctx.Err() != nil {
			if err == nil {
				_ = c.Close()
			}
			return
		}

		if err != nil {
			t.pauseAfterError()
			continue
		}

		tc := t.openStreams.trackStream(c, true)
		if tc == nil {
			_ = c.Close()
			continue
		}

		t.stats.streamsIn.Add(1)
		t.wg.Go(func() { t.routeStream(tc) })
	}
}

// routeStream authenticates an inbound stream, reads its header, and passes it to memberlist or to serveRequest.
func (t *transport) routeStream(c *trackedStream) {
	_ = c.SetDeadline(time.Now().Add(headerTimeout)) // an error shows at the read
	node := t.node.Load()

	s, kind, peer, err := t.serverHandshake(c, node.inbox.auth)
	if err != nil {
		_ = c.Close()
		return
	}

	if kind == packet.KindGossip {
		select {
		case node.streams <- t.screenStream(s):
			return // memberlist closes it
		case <-node.ctx.Done():
		}
	} else {
		t.serveRequest(s, kind, peer)
	}

	_ = s.Close()
}

// screenStream must wrap each stream that memberlist reads, whichever side has dialed.
func (t *transport) screenStream(c net.Conn) net.Conn {
	return packet.ScreenStream(c, func() { t.drops.countDrop(packet.Malformed, c.RemoteAddr()) })
}

// serverHandshake returns the plaintext side of an inbound stream, or tells the client why it is refused.
func (t *transport) serverHandshake(
	c *trackedStream, auth *identity.Authenticator,
) (net.Conn, byte, identity.PeerNames, error) {
	secured, peer, err := auth.ServerHandshake(t.ctx, c)
	if err != nil {
		if errors.As(err, new(tls.RecordHeaderError)) {
			packet.RefusedIdentity.Send(c)
		}
		return nil, 0, nil, err
	}

	refuse := func(r packet.Refusal) {
		t.drops.countDrop(r.DropReason(), c.RemoteAddr())
		r.Send(secured)
	}

	env, kind, err := t.env.ReadHeader(secured)
	if err != nil {
		if r, ok := errors.AsType[packet.Refusal](err); ok {
			refuse(r)
		} else if errors.Is(err, packet.ErrRefused) {
			t.drops.countDrop(packet.Malformed, c.RemoteAddr())
		}
		return nil, 0, nil, err
	}

	c.markVerified()
	s := env.SealStream(secured, kind, false, func() { refuse(packet.RefusedKey) })
	if kind == packet.KindSecret {
		s, err = packet.ExchangeKeys(s, false)
	}

	return s, kind, peer, err
}

// dialStream opens a stream of the given kind. With TLS the peer must prove that it has name, a member name or wire
// name; an empty name accepts any member. timeout also sets the deadline of the stream. mustSeal encrypts it even if we
// send plaintext.
func (t *transport) dialStream(
	ctx context.Context, name, addr string, kind byte, mustSeal bool, timeout time.Duration,
) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, min(timeout, t.timing.dial))
	defer cancel()

	stop := context.AfterFunc(t.ctx, cancel)
	defer stop()

	c, err := t.network.DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}

	tc := t.openStreams.trackStream(c, false)
	if tc == nil {
		_ = c.Close()
		return nil, net.ErrClosed
	}

	_ = tc.SetDeadline(time.Now().Add(timeout)) // an error shows at the write
	s, err := t.clientHandshake(ctx, tc, name, addr, kind, mustSeal)
	if err != nil {
		_ = tc.Close()
		return nil, err
	}

	t.stats.streamsOut.Add(1)
	return s, nil
}

// clientHandshake returns the plaintext side of an outbound stream.
func (t *transport) clientHandshake(
	ctx context.Context, c net.Conn, name, addr string, kind byte, mustSeal bool,
) (net.Conn, error) {
	auth := t.node.Load().inbox.auth
	s, err := auth.ClientHandshake(ctx, c, name)
	if errors.As(err, new(tls.RecordHeaderError)) {
		t.refusals.note(addr, packet.RefusedIdentity)
	} else if errors.Is(err, ErrCertificate) {
		t.refusals.note(addr, err)
	}
	if err != nil {
		return nil, err
	}

	s = auth.DetectRejection(s, func(err error) { t.refusals.note(addr, err) })

	env := t.env.Outgoing()
	if mustSeal {
		env, err = t.env.OutgoingSealed()
		if err != nil {
			return nil, err
		}
	}

	if _, err := s.Write(env.Header(kind)); err != nil {
		return nil, fmt.Errorf("sending the stream header to %s: %w", addr, err)
	}

	refused := func(r packet.Refusal) {
		t.refusals.note(addr, r)
		t.drops.countDrop(r.DropReason(), c.RemoteAddr(), slog.Any("error", r))
	}

	if kind == packet.KindGossip {
		s = packet.DetectRefusal(s, refused)
	}

	s = env.SealStream(s, kind, true, func() { refused(packet.RefusedKey) })
	if kind == packet.KindSecret {
		return packet.ExchangeKeys(s, true)
	}

	return s, nil
}

// captureRefusal returns the error of join, or the refusal by addr that caused it. memberlist reduces errors to text.
func (t *transport) captureRefusal(addr string, join func() error) error {
	t.refusals.begin(addr)
	err := join()
	if refusal := t.refusals.end(addr); refusal != nil && err != nil {
		return fmt.Errorf("refused by %s: %w", addr, refusal)
	}
	return err
}

// capturedRefusals has an entry for each address while captureRefusal runs: nil, or the first refusal.
type capturedRefusals struct {
	mu     sync.Mutex
	byAddr map[string]error
}

func (c *capturedRefusals) begin(addr string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byAddr == nil {
		c.byAddr = map[string]error{}
	}
	c.byAddr[addr] = nil
}

func (c *capturedRefusals) note(addr string, refusal error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if first, capturing := c.byAddr[addr]; capturing && first == nil {
		c.byAddr[addr] = refusal
	}
}

func (c *capturedRefusals) end(addr string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	defer delete(c.byAddr, addr)
	return c.byAddr[addr]
}

// sendPacket returns the time at which the packet left.
func (t *transport) sendPacket(b []byte, to netip.AddrPort) (time.Time, error) {
	p := t.env.SealPacket(b)
	now := time.Now()
	n, err := t.udp.WriteTo(p, net.UDPAddrFromAddrPort(to))
	t.stats.packetsOut.Add(1)
	t.stats.bytesOut.Add(uint64(max(n, 0)))
	return now, err
}

// stopTraffic closes all sockets and streams, and makes further sends fail.
func (t *transport) stopTraffic() {
	t.cancel()
	_ = t.listener.Close()
	_ = t.udp.Close()
	t.openStreams.closeStreams()
	t.wg.Wait()
}
