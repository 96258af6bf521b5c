package proxy

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"time"
)

// udpFlow is a UDP connection of a Dialer. Once its endpoint has stopped serving, the next datagram goes to another
// endpoint, through a new socket. It is a net.PacketConn, by which resolvers tell datagrams from a stream.
type udpFlow struct {
	dialer *Dialer
	route  *route
	closed context.Context // cancelled by Close
	cancel context.CancelFunc

	moving sync.Mutex // held by a writer while it dials, which may wait for Admit

	mu                          sync.Mutex
	conn                        net.Conn
	endpoint                    netip.AddrPort
	readDeadline, writeDeadline time.Time
}

func newUDPFlow(d *Dialer, r *route, conn net.Conn, endpoint netip.AddrPort) *udpFlow {
	f := &udpFlow{dialer: d, route: r, conn: conn, endpoint: endpoint}
	f.closed, f.cancel = context.WithCancel(context.Background())
	return f
}

func (f *udpFlow) socket() net.Conn {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.conn
}

func (f *udpFlow) Read(b []byte) (int, error) {
	n, _, err := f.ReadFrom(b)
	return n, err
}

func (f *udpFlow) ReadFrom(b []byte) (int, net.Addr, error) {
	for {
		conn := f.socket()
		n, err := conn.Read(b)
		if err == nil || conn == f.socket() {
			return n, conn.RemoteAddr(), err
		}
	}
}

func (f *udpFlow) Write(b []byte) (int, error) {
	for {
		conn, err := f.moveIfStale()
		if err != nil {
			return 0, err
		}

		n, err := conn.Write(b)
		if err == nil || conn == f.socket() {
			return n, err
		}
	}
}

// WriteTo fails, as on any connected socket.
func (f *udpFlow) WriteTo(_ []byte, to net.Addr) (int, error) {
	return 0, &net.OpError{Op: "write", Net: "udp", Source: f.LocalAddr(), Addr: to, Err: net.ErrWriteToConnected}
}

// moveIfStale returns a socket whose endpoint serves.
func (f *udpFlow) moveIfStale() (net.Conn, error) {
	f.moving.Lock()
	defer f.moving.Unlock()

	f.mu.Lock()
	old, endpoint, deadline := f.conn, f.endpoint, f.writeDeadline
	f.mu.Unlock()

	if f.closed.Err() != nil || f.route.keepsFlowsTo(endpoint) {
		return old, nil
	}

	ctx := f.closed
	if !deadline.IsZero() {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, deadline)
		defer cancel()
	}

	conn, endpoint, err := f.dialer.dialRoute(ctx, f.route)
	if err != nil {
		return nil, err
	}

	f.mu.Lock()
	defer f.mu.Unlock()

	if f.closed.Err() != nil {
		conn.Close()
		return old, nil
	}

	f.conn, f.endpoint = conn, endpoint
	old.Close()
	return conn, errors.Join(conn.SetReadDeadline(f.readDeadline), conn.SetWriteDeadline(f.writeDeadline))
}

func (f *udpFlow) Close() error {
	f.cancel()
	return f.socket().Close()
}

func (f *udpFlow) LocalAddr() net.Addr  { return f.socket().LocalAddr() }
func (f *udpFlow) RemoteAddr() net.Addr { return f.socket().RemoteAddr() }

func (f *udpFlow) SetDeadline(t time.Time) error {
	return errors.Join(f.SetReadDeadline(t), f.SetWriteDeadline(t))
}

func (f *udpFlow) SetReadDeadline(t time.Time) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.readDeadline = t
	return f.conn.SetReadDeadline(t)
}

func (f *udpFlow) SetWriteDeadline(t time.Time) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.writeDeadline = t
	return f.conn.SetWriteDeadline(t)
}
