package gateway

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"sync"
)

// NTLM and Negotiate log a connection in, not a request (RFC 4559 section 6). A backend's connection that has carried
// such credentials never returns to the pool: it is kept for the client's connection, or closed.

// cutLoginScheme reports whether a header with credentials or a challenge has such a scheme, and whether a token
// follows it.
func cutLoginScheme(values []string) (hasToken, found bool) {
	for value := range headerElements(values) {
		for _, scheme := range [...]string{"NTLM", "Negotiate", "Kerberos", "CredSSP"} {
			if len(value) >= len(scheme) && strings.EqualFold(value[:len(scheme)], scheme) {
				hasToken, found = hasToken || len(value) > len(scheme), true
			}
		}
	}
	return hasToken, found
}

func (o *outbound) logsIn() bool {
	_, found := cutLoginScheme(o.header["Authorization"])
	return found
}

// loginSlot holds the idle connection on which a client has logged in last. Its methods accept nil, which keeps
// nothing.
type loginSlot struct {
	mu        sync.Mutex
	conn      *http1Conn
	stopClose func() bool
	isClosed  bool
}

func (s *loginSlot) endpoint() *endpoint {
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conn == nil {
		return nil
	}
	return s.conn.pool.endpoint
}

// takeConn returns the connection if it is of that pool, and else nil.
func (s *loginSlot) takeConn(p *connPool) (conn *http1Conn) {
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conn != nil && s.conn.pool == p && s.stopClose() {
		conn, s.conn = s.conn, nil
	}
	return conn
}

func (s *loginSlot) keepConn(conn *http1Conn) {
	if s == nil {
		conn.closeSocket()
		return
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	s.dropConn()
	s.conn, s.stopClose = conn, context.AfterFunc(conn.pool.endpoint.gone, conn.closeSocket)
	if s.isClosed {
		s.dropConn()
	}
}

// dropConn needs s.mu.
func (s *loginSlot) dropConn() {
	if s.conn != nil {
		s.stopClose()
		s.conn.closeSocket()
		s.conn = nil
	}
}

func (s *loginSlot) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isClosed = true
	s.dropConn()
}

// backendOfLogin returns the backend of the route at which the client has logged in, or nil.
func (x *exchange) backendOfLogin() *backend {
	if x.conn == nil || len(x.route.backends) < 2 {
		return nil
	}

	if e := x.conn.login.endpoint(); e != nil {
		for i, b := range x.route.backends {
			if x.snapshot.upstreams[b.upstream] == e.upstream {
				return &x.route.backends[i]
			}
		}
	}

	return nil
}

// offerLogin lets a call use and keep its client's connection. A proxy, and whoever speaks HTTP/2, may send the
// requests of many clients on one connection, so for them it lasts only from one step of a login to the next.
func (x *exchange) offerLogin(c *call) {
	c.isClientShared = x.isPeerProxy || x.request.ProtoMajor != 1
	if x.conn == nil || c.isHedged() || c.isClientShared && !c.logsIn() {
		return
	}

	c.login = &x.conn.login
	if e := c.login.endpoint(); e != nil && c.preferred == nil && !e.monitor.IsSilent() {
		set := c.upstream.usable.Load()
		if slices.Contains(set.held, e) {
			c.preferred = e
		}
		for _, t := range set.tiers {
			if slices.ContainsFunc(t.members, func(m member) bool { return m.endpoint == e }) {
				c.preferred = e
			}
		}
	}
}

// slotAfter returns where a connection that has carried a login goes after that response.
func (o *outbound) slotAfter(response *http.Response) *loginSlot {
	if o.isClientShared {
		goesOn, _ := cutLoginScheme(response.Header["Www-Authenticate"])
		if !goesOn || response.StatusCode != http.StatusUnauthorized {
			return nil
		}
	}
	return o.login
}
