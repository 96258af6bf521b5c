package gateway

import (
	"bytes"
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/silence"
)

// requestedUpgrade returns the protocols that a request asks for and may get. Not among them are those that would carry
// further requests past the routes' checks: other versions of HTTP, and TLS.
func requestedUpgrade(r *http.Request) string {
	if r.Header["Upgrade"] == nil || r.ProtoMajor != 1 || r.ProtoMinor == 0 ||
		!hasHeaderElement(r.Header["Connection"], "upgrade") {
		return ""
	}

	return strings.Join(slices.DeleteFunc(slices.Collect(headerElements(r.Header["Upgrade"])),
		func(protocol string) bool {
			name, _, _ := strings.Cut(strings.ToLower(protocol), "/")
			return name == "h2c" || name == "h2" || name == "http" || name == "tls" || !isToken(name) ||
				!isHeaderValue(protocol)
		}), ", ")
}

// isUpgradeTo reports whether a response switches to one of the protocols that were asked for.
func isUpgradeTo(response http.Header, asked string) bool {
	return hasHeaderElement([]string{asked}, firstValue(response, "Upgrade"))
}

// switchProtocols passes a response 101 on, and prepares the tunnel.
func (x *exchange) switchProtocols(a *answer) *refusal {
	conn, buffers, err := x.response.Hijack()
	if err != nil {
		a.Close()
		return (&refusal{http.StatusNotImplemented, "the server cannot hand over the connection"}).withCause(err)
	}

	if a.cancel != nil {
		a.cancel()
	}

	h, protocol := a.Header, a.Header["Upgrade"]
	dropHeaders(h, isFramingHeader)
	x.response.completeHeader(h)
	h["Connection"], h["Upgrade"] = []string{"Upgrade"}, protocol
	head := bytes.NewBufferString("HTTP/1.1 101 Switching Protocols\r\n")
	x.gateway.spellings.writeHeader(head, h)
	head.WriteString("\r\n")
	backend := a.Body.(*upgradedConn)
	stopMonitoring(a.endpoint, backend)
	backend.unread = append(head.Bytes(), backend.unread...)
	conn.SetDeadline(time.Time{}) //nolint:errcheck // the first read fails too
	x.tunnel = &tunnel{
		client:   &upgradedConn{Conn: conn, socket: socketOf(conn), unread: bufferedBytes(buffers.Reader)},
		backend:  backend,
		endpoint: a.endpoint,
		idle:     x.gateway.tunnelIdle(x.route),
	}
	x.tunnel.sent.Store(-int64(head.Len()))
	return nil
}

// stopMonitoring is for a request that has become a tunnel, which outlasts a silence as any TCP connection does.
func stopMonitoring(e *endpoint, backend *upgradedConn) {
	e.monitor.End()
	if watched, ok := backend.socket.(*silence.Conn); ok {
		watched.Unwatch()
	}
}

func socketOf(conn net.Conn) net.Conn {
	if secured, ok := conn.(*tls.Conn); ok {
		return secured.NetConn()
	}
	return conn
}

// handOverToTunnel lets the handler return, which frees its stack and the server's buffers. The exchange stays for the
// log, and lets go of the routes and of all else that is large.
func (x *exchange) handOverToTunnel() {
	g := x.gateway
	owners := []context.Context{x.state.gone}
	if x.conn != nil {
		owners = append(owners, x.conn.socket.closed)
	}

	x.snapshot = nil
	x.listener = nil
	x.matcher = nil
	x.route = nil
	x.response.ResponseWriter = nil

	x.out = nil
	x.encoders = nil
	g.startTunnel(x.tunnel, func(reason string) {
		x.reason = reason
		x.record()
	}, owners...)
}
