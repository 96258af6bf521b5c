package proxy

import (
	"net"
	"sync"
	"sync/atomic"
	"syscall"
)

// resettableConns holds the TCP connections of each service that ResetRemoved applies to, in the Userspace mode and in
// a Dialer. The zero value is ready to use.
type resettableConns struct {
	mu        sync.Mutex
	byService map[string]map[*resettable]struct{}
}

type resettable struct {
	isListed func() bool // whether the service still has the connection's endpoint, ready or not
	reset    func()
}

// add holds a connection until forget is called. It resets the connection if the endpoint is gone already.
func (s *resettableConns) add(service string, c *resettable) (forget func()) {
	s.mu.Lock()
	if s.byService == nil {
		s.byService = map[string]map[*resettable]struct{}{}
	}
	if s.byService[service] == nil {
		s.byService[service] = map[*resettable]struct{}{}
	}
	s.byService[service][c] = struct{}{}
	s.mu.Unlock()

	if !c.isListed() {
		c.reset()
	}

	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()

		delete(s.byService[service], c)
		if len(s.byService[service]) == 0 {
			delete(s.byService, service)
		}
	}
}

// resetRemoved resets the connections to the endpoints that a service has lost.
func (s *resettableConns) resetRemoved(service string) {
	s.mu.Lock()
	conns := make([]*resettable, 0, len(s.byService[service]))
	for c := range s.byService[service] {
		conns = append(conns, c)
	}
	s.mu.Unlock()

	for _, c := range conns {
		if !c.isListed() {
			c.reset()
		}
	}
}

// resettableConn is a TCP connection of a Dialer with ResetRemoved. After a reset it fails as if the peer had sent one.
type resettableConn struct {
	net.Conn
	forget  func()
	isReset atomic.Bool
}

func (c *resettableConn) reset() {
	c.isReset.Store(true)
	resetConn(c.Conn)
}

func (c *resettableConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	return n, c.explain("read", err)
}

func (c *resettableConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	return n, c.explain("write", err)
}

// CloseWrite closes the sending side, as that of a *net.TCPConn does.
func (c *resettableConn) CloseWrite() error { return c.explain("close", halfClose(c.Conn)) }

func (c *resettableConn) Close() error {
	c.forget()
	err := c.Conn.Close()
	if c.isReset.Load() {
		return nil
	}
	return err
}

func (c *resettableConn) explain(op string, err error) error {
	if err == nil || !c.isReset.Load() {
		return err
	}
	return &net.OpError{Op: op, Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: syscall.ECONNRESET}
}
