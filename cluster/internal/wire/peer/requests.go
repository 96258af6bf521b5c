package peer

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// Nodes ask each other for what the store is the wrong place for: how far their data planes are, and the logs of pods.
// A connection carries lines of JSON. It begins with a request and its reply. A request has the members of an envelope,
// and one more, whose name is that of its handler.

type envelope struct {
	Cluster string `json:"cluster"`
	From    string `json:"from"`
	To      string `json:"to"`

	Client map[string]json.RawMessage `json:"client"`
}

type reply struct {
	Error string `json:"error,omitempty"`
	Node  string `json:"node,omitempty"` // for a client
}

// refusal knows ErrUnknownRequest by its text, which is all that a reply has.
func (r reply) refusal() error {
	if r.Error == ErrUnknownRequest.Error() {
		return ErrUnknownRequest
	}
	return errors.New(r.Error)
}

const maxLineBytes = 4096

// Conn is a connection between two nodes. It may be used by one reader and one writer at a time.
type Conn struct {
	net.Conn
	reader *bufio.Reader
	close  func()
	reuse  func()    // may be nil
	end    sync.Once // calls one of the two
}

func newConn(c net.Conn, closeRaw func()) *Conn {
	return &Conn{Conn: c, reader: bufio.NewReaderSize(c, maxLineBytes), close: closeRaw}
}

func (c *Conn) Read(b []byte) (int, error) { return c.reader.Read(b) }

// Close does not wait to say goodbye in TLS, and never fails.
func (c *Conn) Close() error {
	c.end.Do(c.close)
	return nil
}

// AfterClose makes Close call f too. It comes before any concurrent use.
func (c *Conn) AfterClose(f func()) {
	closeRaw := c.close
	c.close = func() { closeRaw(); f() }
}

// SendLine writes a value as a line of JSON.
func (c *Conn) SendLine(v any) error { return json.NewEncoder(c.Conn).Encode(v) }

// ReceiveLine reads a line of JSON of at most 4 KiB.
func (c *Conn) ReceiveLine(v any) error {
	line, err := c.reader.ReadSlice('\n')
	if err != nil {
		return err
	}
	return json.Unmarshal(line, v)
}

// Join calls accept and then copies in both directions, until one of them or ctx ends. It closes other.
func (c *Conn) Join(ctx context.Context, other net.Conn, accept func() error) error {
	defer context.AfterFunc(ctx, func() { other.Close() })()
	var back sync.WaitGroup
	defer back.Wait()
	defer other.Close()

	if err := accept(); err != nil {
		return err
	}

	back.Go(func() { _, _ = io.Copy(c, other); c.Close() })
	_, err := io.Copy(other, c)
	return err
}

// Handler returns the function that serves a request, or why it is refused. from is the name of the node that asks.
type Handler func(from string, args json.RawMessage) (serve func(context.Context, *Conn) error, err error)

// Endpoint is a node's end of the requests. Its methods are safe for concurrent use.
type Endpoint struct {
	Port          *Port
	Cluster, Node string
	TLS           *tls.Config // nil: none
	DialTimeout   time.Duration
	Clients       map[string]ClientHandler // by the request's name
	Detours       *Detours                 // nil: none
	// Relay leads to a node without a port, and from one to any. Its connections have been authenticated. It may be
	// nil.
	Relay func(ctx context.Context, to string) (net.Conn, error)
}

// Serve answers requests with the handlers of their names. When ctx ends it closes their connections, and it returns
// once the port is closed too and all have ended.
func (e *Endpoint) Serve(ctx context.Context, handlers map[string]Handler) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		c, err := e.Port.listeners[Requests].Accept()
		if err != nil {
			return
		}
		wg.Go(func() { e.ServeConnection(ctx, c, handlers) })
	}
}

// ServeConnection answers one request, or more if they call [Conn.Reuse], and closes the connection.
func (e *Endpoint) ServeConnection(ctx context.Context, raw net.Conn, handlers map[string]Handler) {
	closeRaw := func() { raw.Close() }
	defer closeRaw()
	defer context.AfterFunc(ctx, closeRaw)()

	c := newConn(raw, closeRaw)
	if e.TLS != nil {
		c = newConn(tls.Server(raw, certs.Mutual(e.TLS)), closeRaw)
	}

	request, err := c.receiveRequest()
	if err != nil {
		return
	}

	if secure, ok := c.Conn.(*tls.Conn); ok && certs.HasSecret(e.TLS) {
		stop := e.closeOnWithdrawal(secure)
		defer stop()
	}

	verified := time.Now()
	for err == nil && e.answerRequest(ctx, c, request, handlers) && time.Since(verified) < reuseTime {
		c = c.successor(closeRaw)
		request, err = c.receiveRequest()
	}
}

func (c *Conn) receiveRequest() (request json.RawMessage, _ error) {
	_ = c.SetDeadline(time.Now().Add(greetingTimeout))
	err := c.ReceiveLine(&request)
	return request, err
}

func (e *Endpoint) answerRequest(
	ctx context.Context, c *Conn, request []byte, handlers map[string]Handler,
) (isReused bool) {
	c.reuse = func() { isReused = true }

	var accepted reply
	serve, err := e.acceptRequest(c, request, handlers, &accepted)
	if err != nil {
		_ = c.SendLine(reply{Error: err.Error()})
	} else if c.SendLine(accepted) == nil {
		_ = c.SetDeadline(time.Time{})
		_ = retry.CatchPanic(func() error { return serve(ctx, c) }) // the client sees the connection end
	}

	c.Close()
	return isReused
}

// closeOnWithdrawal closes c, whose handshake has succeeded, if the caller's shared secret is withdrawn before stop.
// A request such as a shell in a pod can last for days.
func (e *Endpoint) closeOnWithdrawal(c *tls.Conn) (stop func()) {
	caller := c.ConnectionState().PeerCertificates[0]
	stopped := make(chan struct{})

	var follower sync.WaitGroup
	follower.Go(func() {
		certs.FollowSecrets(e.TLS, stopped, func(secrets *certs.Secrets) {
			if !secrets.StillAccept(caller) {
				c.NetConn().Close()
			}
		})
	})

	return func() {
		close(stopped)
		follower.Wait()
	}
}

func (e *Endpoint) acceptRequest(
	c *Conn, request []byte, handlers map[string]Handler, accepted *reply,
) (func(context.Context, *Conn) error, error) {
	var head envelope
	if err := json.Unmarshal(request, &head); err != nil {
		return nil, err
	}

	var members map[string]json.RawMessage
	if err := json.Unmarshal(request, &members); err != nil {
		return nil, err
	}

	if head.Client != nil {
		accepted.Node = e.Node
		return e.acceptClient(c, head.Client)
	}

	if head.Cluster != e.Cluster || head.To != e.Node {
		return nil, errors.New("this is another node, or another cluster")
	}

	if err := e.checkCertificateName(c, head.From); err != nil {
		return nil, err
	}

	for name, args := range members {
		if handle := handlers[name]; handle != nil {
			return handle(head.From, args)
		}
	}

	return nil, ErrUnknownRequest
}

// checkCertificateName verifies that the other end is the node it is taken for, unless all nodes share one certificate.
func (e *Endpoint) checkCertificateName(c *Conn, name string) error {
	if secure, ok := c.Conn.(*tls.Conn); ok && e.TLS.ServerName == "" {
		chain := secure.ConnectionState().PeerCertificates
		if len(chain) == 0 || !slices.Contains(certs.Names(chain[0]), name) {
			return fmt.Errorf("the certificate is not that of %q", name)
		}
	}
	return nil
}

// Dial sends a request to the handler with that name on a node, which may be this one. The connection is closed when
// ctx ends.
func (e *Endpoint) Dial(ctx context.Context, to string, addr netip.AddrPort, name string, args any) (*Conn, error) {
	if e.Relay != nil && addr.Port() == 0 {
		e = &Endpoint{Cluster: e.Cluster, Node: e.Node, Relay: e.Relay}
	}

	c, err := e.openAnyWay(ctx, to, addr)
	if err != nil {
		return nil, fmt.Errorf("cluster: connecting to %s: %w", to, err)
	}

	stop := context.AfterFunc(ctx, c.close)
	c.AfterClose(func() { stop() })

	if err := e.sendRequest(c, to, name, args); err != nil {
		c.Close()
		return nil, fmt.Errorf("cluster: asking %s: %w", to, err)
	}

	return c, nil
}

// sendRequest returns the refusal of a node as an error.
func (e *Endpoint) sendRequest(c *Conn, to, name string, args any) error {
	answer, err := c.exchange(map[string]any{"cluster": e.Cluster, "from": e.Node, "to": to, name: args})
	if err == nil && answer.Error != "" {
		return answer.refusal()
	}
	return err
}

// DialWithin is Dial for a connection that lasts until life ends. ctx limits only the dialing.
func (e *Endpoint) DialWithin(
	ctx, life context.Context, to string, addr netip.AddrPort, name string, args any,
) (*Conn, error) {
	life, end := context.WithCancel(life)
	stop := context.AfterFunc(ctx, end)

	c, err := e.Dial(life, to, addr, name, args)
	if !stop() {
		err = fmt.Errorf("cluster: connecting to %s: %w", to, context.Cause(ctx))
	}

	if err != nil {
		end()
		return nil, err
	}

	c.AfterClose(end)
	return c, nil
}

func (e *Endpoint) connect(ctx context.Context, to string, addr netip.AddrPort) (net.Conn, error) {
	if e.Port == nil {
		return e.Relay(ctx, to)
	}

	if to == e.Node { // behind NAT a node may not reach its advertised address
		client, server := net.Pipe()
		select {
		case e.Port.listeners[Requests].conns <- server:
			return client, nil
		case <-e.Port.ctx.Done():
			return nil, clusterparts.ErrClosed
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}

	ctx, cancel := context.WithTimeout(ctx, e.DialTimeout)
	defer cancel()

	return e.Port.Network(Requests).DialContext(ctx, "tcp", addr.String())
}

// secure makes the handshake on a new connection. A client passes "" for the node.
func (e *Endpoint) secure(c *Conn, to string) error {
	if e.TLS == nil {
		return nil
	}

	_ = c.SetDeadline(time.Now().Add(greetingTimeout))
	cfg, err := certs.Dialling(e.TLS, c.Conn, to)
	if err != nil {
		return err
	}

	secure := tls.Client(c.Conn, cfg)
	if err := secure.Handshake(); err != nil {
		return fmt.Errorf("TLS handshake: %w", err)
	}

	c.Conn = secure
	c.reader.Reset(secure)
	if to == "" {
		return nil
	}
	return e.checkCertificateName(c, to)
}

// exchange sends a request and reads the reply.
func (c *Conn) exchange(request any) (answer reply, err error) {
	_ = c.SetDeadline(time.Now().Add(greetingTimeout))
	err = c.SendLine(request)
	if err == nil {
		err = c.ReceiveLine(&answer)
	}

	_ = c.SetDeadline(time.Time{})
	return answer, err
}
