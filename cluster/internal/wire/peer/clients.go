package peer

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"

	"github.com/clusterparts/clusterparts/internal/certs"
)

// A client is no node, and may not know which one it reaches. Its envelope has only the member "client", which holds
// the request, and the reply names the node.

// ClientHandler serves a client's request. names are those in its certificate. The handler decides what they permit.
type ClientHandler func(ctx context.Context, c *Conn, names []string, args json.RawMessage) error

// ErrUnknownRequest means that a node's version does not know a request.
var ErrUnknownRequest = errors.New("this version does not know the request")

func (e *Endpoint) acceptClient(
	c *Conn, request map[string]json.RawMessage,
) (func(context.Context, *Conn) error, error) {
	var names []string
	if secure, ok := c.Conn.(*tls.Conn); ok {
		names = certs.Names(secure.ConnectionState().PeerCertificates[0])
	}

	for name, args := range request {
		if handle := e.Clients[name]; handle != nil {
			return func(ctx context.Context, c *Conn) error { return handle(ctx, c, names, args) }, nil
		}
	}

	return nil, ErrUnknownRequest
}

func clientRequest(name string, args any) any {
	return map[string]any{"client": map[string]any{name: args}}
}

// greetAsClient sends the first request on a new connection, which it closes on an error.
func greetAsClient(c *Conn, secure *tls.Config, name string, args any) (*Conn, error) {
	e := Endpoint{TLS: secure}
	var answer reply

	_, err := c.Write([]byte{byte(Requests)})
	if err == nil {
		err = e.secure(c, "")
	}
	if err == nil {
		answer, err = c.exchange(clientRequest(name, args))
	}

	switch conn, _ := c.Conn.(*tls.Conn); {
	case err != nil:
	case answer.Error != "":
		err = ErrUnknownRequest
	case conn != nil && secure.ServerName != "":
		err = conn.ConnectionState().PeerCertificates[0].VerifyHostname(secure.ServerName)
	default:
		err = e.checkCertificateName(c, answer.Node)
	}

	if err != nil {
		c.Close()
		return nil, err
	}

	return c, nil
}
