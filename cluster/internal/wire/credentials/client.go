package credentials

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
)

// Client has the certificate that a client's token is good for. It is safe for concurrent use.
type Client struct {
	asker  asker
	latest atomic.Pointer[clientCertificate]

	renewalTime atomic.Int64 // how long the last renewal took, in nanoseconds
}

type clientCertificate struct {
	config    *tls.Config
	authority ed25519.PublicKey
	at        time.Time
}

// OpenClient gets the first certificate. patience limits one request.
func OpenClient(
	ctx context.Context, token trust.Token, dial Dialer, servers []string, patience time.Duration,
) (*Client, error) {
	c := &Client{asker: asker{dial: dial, patience: patience, authority: token.Authority, key: token.Key}}
	return c, c.asker.presentToken(ctx, func(context.Context) []string { return servers }, c.acceptAnswer,
		func(error) {})
}

func (c *Client) acceptAnswer(reply answer) error {
	if len(reply.Client) != 2 {
		return errors.New("its answer has no certificate")
	}

	root, authority, err := trust.Lineage(reply.Client[1:]).Current()
	if err != nil {
		return err
	}

	config := &tls.Config{
		Certificates: []tls.Certificate{{Certificate: reply.Client[:1], PrivateKey: c.asker.key}},
		RootCAs:      x509.NewCertPool(),
	}
	config.RootCAs.AddCert(root)
	c.latest.Store(&clientCertificate{config, authority, time.Now()})
	return nil
}

// TLS returns the configuration for the client's connections, until ctx ends. Connections are few, so before each it
// asks that very server for a new certificate, unless it has just got one. That covers expiry and rotation, and tells
// why a token is refused.
func (c *Client) TLS(ctx context.Context) *tls.Config {
	return &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if have := c.latest.Load(); hello.Conn != nil && time.Since(have.at) >= c.reuseTime() {
			a := c.asker
			a.authority = have.authority
			began := time.Now()
			reply, err := a.ask(ctx, hello.Conn.RemoteAddr().String())
			if err == nil {
				c.renewalTime.Store(int64(time.Since(began)))
				err = c.acceptAnswer(reply)
			}
			if err != nil {
				return nil, fmt.Errorf("renewing the certificate: %w", err)
			}
		}

		return c.latest.Load().config, nil
	}}
}

// reuseTime is for how long a certificate counts as new. On a slow link, the renewal uses up the time of its dial, so
// the next attempt must do without one.
func (c *Client) reuseTime() time.Duration {
	return time.Second + 5*time.Duration(c.renewalTime.Load())
}
