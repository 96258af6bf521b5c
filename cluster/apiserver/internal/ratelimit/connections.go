package ratelimit

import (
	"context"
	"crypto/tls"
	"net"
	"slices"
	"sync"
)

// Connections bounds those of strangers, for each Origin. It is safe for concurrent use.
type Connections struct {
	Max int // -1 for no limit

	mu       sync.Mutex
	byOrigin map[string][]net.Conn // the oldest first
}

type trustKey struct{}

// Add is an http.Server's ConnContext. It closes the oldest and not the new one, or idle connections would lock out all
// who share a load balancer's address.
func (l *Connections) Add(ctx context.Context, c net.Conn) context.Context {
	if l.Max < 0 {
		return ctx
	}

	if oldest := l.push(c); oldest != nil {
		if secure, ok := oldest.(*tls.Conn); ok {
			oldest = secure.NetConn() // TLS would wait for the peer to read
		}
		oldest.Close()
	}

	return context.WithValue(ctx, trustKey{}, sync.OnceFunc(func() { l.Remove(c) }))
}

func (l *Connections) push(c net.Conn) (displaced net.Conn) {
	origin := originOf(c.RemoteAddr().String())
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.byOrigin == nil {
		l.byOrigin = map[string][]net.Conn{}
	}

	open := l.byOrigin[origin]
	if len(open) >= l.Max {
		displaced = open[0]
		open = slices.Delete(open, 0, 1)
	}

	l.byOrigin[origin] = append(open, c)
	return displaced
}

// Remove stops counting a connection, if it is counted.
func (l *Connections) Remove(c net.Conn) {
	origin := originOf(c.RemoteAddr().String())
	l.mu.Lock()
	defer l.mu.Unlock()
	if open := slices.DeleteFunc(l.byOrigin[origin], func(other net.Conn) bool { return other == c }); len(open) > 0 {
		l.byOrigin[origin] = open
	} else {
		delete(l.byOrigin, origin)
	}
}

// TrustConnection removes the connection of a request from its Connections, if it has any.
func TrustConnection(request context.Context) {
	if remove, ok := request.Value(trustKey{}).(func()); ok {
		remove()
	}
}
