package cluster

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// Nodes ask each other for what the store is the wrong place for: how far their data planes are, and the logs of pods. A
// connection carries lines of JSON. It begins with a request and its reply.

type nodeRequest struct {
	Cluster string `json:"cluster"`
	From    string `json:"from"`
	To      string `json:"to"`

	// One of these is set. A later version may add others, which this one refuses.
	Barrier bool        `json:"barrier,omitempty"`
	Logs    *logRequest `json:"logs,omitempty"`
}

type nodeReply struct {
	Error string `json:"error,omitempty"`
}

const maxLineBytes = 4096

// lineConn is a connection between two nodes. It may be used by one reader and one writer at a time.
type lineConn struct {
	net.Conn
	reader *bufio.Reader
}

func newLineConn(c net.Conn) *lineConn { return &lineConn{c, bufio.NewReaderSize(c, maxLineBytes)} }

func (c *lineConn) Read(b []byte) (int, error) { return c.reader.Read(b) }

func (c *lineConn) sendLine(v any) error { return json.NewEncoder(c.Conn).Encode(v) }

func (c *lineConn) receiveLine(v any) error {
	line, err := c.reader.ReadSlice('\n')
	if err != nil {
		return err
	}
	return json.Unmarshal(line, v)
}

// serveRequests answers other nodes until the port is closed.
func (n *Node) serveRequests() {
	for {
		c, err := n.port.listeners[nodeProtocol].Accept()
		if err != nil {
			return
		}
		n.loops.Go(func() { n.serveConnection(c) })
	}
}

func (n *Node) serveConnection(raw net.Conn) {
	defer raw.Close()
	defer context.AfterFunc(n.ctx, func() { raw.Close() })()
	c := newLineConn(raw)
	if n.cfg.TLS != nil {
		c = newLineConn(tls.Server(raw, certs.Mutual(n.cfg.TLS)))
	}
	var request nodeRequest
	_ = c.SetDeadline(time.Now().Add(greetingTimeout))
	if c.receiveLine(&request) != nil {
		return
	}
	serve, err := n.acceptRequest(c, request)
	if err != nil {
		_ = c.sendLine(nodeReply{err.Error()})
	} else if c.sendLine(nodeReply{}) == nil {
		_ = c.SetDeadline(time.Time{})
		_ = retry.CatchPanic(func() error { return serve(c) }) // the client sees the connection end
	}
}

// acceptRequest returns the function that serves a request, or why it is refused.
func (n *Node) acceptRequest(c *lineConn, r nodeRequest) (func(*lineConn) error, error) {
	if r.Cluster != n.cfg.Cluster || r.To != n.cfg.Name {
		return nil, errors.New("this is another node, or another cluster")
	}
	if err := n.checkCertificateName(c, r.From); err != nil {
		return nil, err
	}
	switch {
	case r.Barrier:
		return func(c *lineConn) error { return n.hub.serveBarrier(c, r.From) }, nil
	case r.Logs != nil:
		return n.acceptLogRequest(*r.Logs)
	}
	return nil, errors.New("this version does not know the request")
}

// checkCertificateName verifies that the other end is the node it is taken for, unless all nodes share one certificate.
func (n *Node) checkCertificateName(c *lineConn, name string) error {
	if secure, ok := c.Conn.(*tls.Conn); ok && n.cfg.TLS.ServerName == "" {
		if chain := secure.ConnectionState().PeerCertificates; len(chain) == 0 || !slices.Contains(certs.Names(chain[0]), name) {
			return fmt.Errorf("the certificate is not that of %q", name)
		}
	}
	return nil
}

// dialNode sends a request to a node, which may be this one. The connection is closed when ctx ends, and by release.
func (n *Node) dialNode(ctx context.Context, to string, addr netip.AddrPort, request nodeRequest) (_ *lineConn, release func(), err error) {
	request.Cluster, request.From, request.To = n.cfg.Cluster, n.cfg.Name, to
	raw, err := n.connectToNode(ctx, to, addr)
	if err != nil {
		return nil, nil, fmt.Errorf("cluster: connecting to %s: %w", to, err)
	}
	stop := context.AfterFunc(ctx, func() { raw.Close() })
	release = func() { stop(); raw.Close() }
	c, err := n.greetNode(raw, request)
	if err != nil {
		release()
		return nil, nil, fmt.Errorf("cluster: asking %s: %w", to, err)
	}
	return c, release, nil
}

func (n *Node) connectToNode(ctx context.Context, to string, addr netip.AddrPort) (net.Conn, error) {
	if to == n.cfg.Name { // behind NAT a node may not reach its advertised address
		client, server := net.Pipe()
		select {
		case n.port.listeners[nodeProtocol].conns <- server:
			return client, nil
		case <-n.ctx.Done():
			return nil, context.Cause(n.ctx)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, n.timings.lease)
	defer cancel()
	return n.port.networkFor(nodeProtocol).DialContext(ctx, "tcp", addr.String())
}

func (n *Node) greetNode(raw net.Conn, request nodeRequest) (*lineConn, error) {
	_ = raw.SetDeadline(time.Now().Add(greetingTimeout))
	c := newLineConn(raw)
	if n.cfg.TLS != nil {
		cfg, err := certs.Dialling(n.cfg.TLS, raw, request.To)
		if err != nil {
			return nil, err
		}
		secure := tls.Client(raw, cfg)
		if err := secure.Handshake(); err != nil {
			return nil, err
		}
		c = newLineConn(secure)
	}
	var reply nodeReply
	err := n.checkCertificateName(c, request.To)
	if err == nil {
		err = c.sendLine(request)
	}
	if err == nil {
		err = c.receiveLine(&reply)
	}
	if err == nil && reply.Error != "" {
		err = errors.New(reply.Error)
	}
	_ = raw.SetDeadline(time.Time{})
	return c, err
}
