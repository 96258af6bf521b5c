package podrun

import (
	"errors"
	"maps"
	"net"
	"sync"
)

// connections are those that a pod has accepted. A server's goroutines outlive the function that started it, and would
// go on answering on them for a pod that has ended.
type connections struct {
	mu      sync.Mutex
	open    map[net.Conn]struct{}
	sweepAt int
	ended   bool
}

// add returns what the pod is to get. A *net.TCPConn keeps its type, for the sake of sendfile and of socket options, so
// nobody hears when it is closed, and the closed ones are swept out from time to time.
func (cs *connections) add(c net.Conn) (net.Conn, error) {
	cs.mu.Lock()
	defer cs.mu.Unlock()

	if cs.ended {
		c.Close()
		return nil, net.ErrClosed
	}

	if cs.open == nil {
		cs.open = map[net.Conn]struct{}{}
	}

	if len(cs.open) >= cs.sweepAt {
		maps.DeleteFunc(cs.open, func(c net.Conn, _ struct{}) bool { return isClosedSocket(c) })
		cs.sweepAt = 2*len(cs.open) + 64
	}

	if _, isSocket := c.(*net.TCPConn); !isSocket {
		c = &trackedConn{c, cs}
	}

	cs.open[c] = struct{}{}
	return c, nil
}

func isClosedSocket(c net.Conn) bool {
	socket, ok := c.(*net.TCPConn)
	if !ok {
		return false
	}
	raw, err := socket.SyscallConn()
	return err != nil || raw.Control(func(uintptr) {}) != nil
}

// closeAll also refuses later ones.
func (cs *connections) closeAll() {
	cs.mu.Lock()
	open := cs.open
	cs.open, cs.ended = nil, true
	cs.mu.Unlock()
	for c := range open {
		c.Close()
	}
}

type trackedConn struct {
	net.Conn
	among *connections
}

func (c *trackedConn) Close() error {
	c.among.mu.Lock()
	delete(c.among.open, c)
	c.among.mu.Unlock()
	return c.Conn.Close()
}

func (c *trackedConn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}
