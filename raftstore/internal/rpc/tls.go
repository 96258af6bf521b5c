package rpc

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"slices"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// Both sides present a certificate. The chain is verified in the handshake, and the name after the hello, because a
// node that dials an address for the first time does not know which peer it will reach. Addresses are not checked,
// because nodes move. Sessions are never resumed, so each connection is verified against the current authorities.

// ErrCertificate means that either side's certificate is untrusted or belongs to another node, or that only one side
// uses TLS.
var ErrCertificate = errors.New("raftstore: certificate refused")

// handshakeTLS verifies the certificate chains. With TLS 1.3 a client learns only on its next read that the server
// rejected its certificate.
func (c *conn) handshakeTLS(ctx context.Context, cfg *tls.Config) error {
	t, ok := c.Conn.(*tls.Conn)
	if !ok {
		return nil
	}

	if err := t.HandshakeContext(ctx); err != nil {
		return certs.Opinion(cfg, ErrCertificate, err)
	}

	c.isSecure.Store(true)
	return nil
}

// certificateNames returns the names in the peer's certificate, or nil without TLS.
func (c *conn) certificateNames() []string {
	t, ok := c.Conn.(*tls.Conn)
	if !ok {
		return nil
	}
	return certs.Names(t.ConnectionState().PeerCertificates[0])
}

// verifyPeerName checks that the peer's certificate has the node's name, or ServerName if all nodes share a
// certificate. A client has no ID, and is known by its certificate alone.
func (c *conn) verifyPeerName(cfg *tls.Config, id datadir.NodeID) error {
	t, ok := c.Conn.(*tls.Conn)
	if !ok {
		return nil
	}

	if all := cfg.ServerName; all != "" {
		if err := t.ConnectionState().PeerCertificates[0].VerifyHostname(all); err != nil {
			return fmt.Errorf("%w: %w", ErrCertificate, err)
		}
		return nil
	}

	if names := c.certificateNames(); id != "" && !slices.Contains(names, id.Name()) {
		return fmt.Errorf("%w: %s presents the certificate of %q", ErrCertificate, id, names)
	}

	return nil
}
