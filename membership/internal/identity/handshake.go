package identity

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/membership/internal/packet"
)

// CheckConfig returns the reason why cfg is unusable for the member, or "" if it finds none. cfg may be nil.
func CheckConfig(cfg *tls.Config, name string) string {
	if cfg != nil && cfg.ServerName != "" {
		return "has a ServerName, which implies a shared certificate; each member needs its own"
	}
	return certs.Bad(cfg, name)
}

// PeerNames are the names in the certificate at the other end of a stream. nil, without TLS, includes every name.
type PeerNames []string

// Includes reports whether the peer may act as the member with that name or wire name.
func (p PeerNames) Includes(name string) bool {
	return p == nil || slices.Contains(p, memberNameOf(name))
}

// ClientHandshake runs TLS on an outbound stream. Unless name is empty, the peer must be the member with that name or
// wire name. A rejected certificate is an ErrCertificate.
func (r *Authenticator) ClientHandshake(ctx context.Context, c net.Conn, name string) (net.Conn, error) {
	if r == nil {
		return c, nil
	}

	cfg, err := certs.Dialling(r.tls, c, memberNameOf(name))
	if err != nil {
		return nil, err
	}

	s := tls.Client(c, cfg)
	peer, err := r.runTLSHandshake(ctx, s)
	if err == nil && name != "" && !peer.Includes(name) {
		err = fmt.Errorf("%w: %s presented the certificate of %q", ErrCertificate, memberNameOf(name), peer)
		r.hooks.CountDrop(packet.BadIdentity, err)
	}

	return s, err
}

// ServerHandshake runs TLS on an inbound stream, and returns the client's names.
func (r *Authenticator) ServerHandshake(ctx context.Context, c net.Conn) (net.Conn, PeerNames, error) {
	if r == nil {
		return c, nil, nil
	}
	s := tls.Server(c, r.server)
	peer, err := r.runTLSHandshake(ctx, s)
	return s, peer, err
}

func (r *Authenticator) runTLSHandshake(ctx context.Context, s *tls.Conn) (PeerNames, error) {
	err := certs.Opinion(r.tls, ErrCertificate, s.HandshakeContext(ctx))
	if err != nil {
		if plain := (tls.RecordHeaderError{}); errors.As(err, &plain) {
			r.hooks.CountDrop(packet.NoIdentity, err)
		} else if errors.Is(err, ErrCertificate) {
			r.hooks.CountDrop(packet.BadIdentity, err)
		}
		return nil, err
	}

	r.FollowCertificate() // a peer that has accepted a new one may refuse the proof of the old
	return append(PeerNames{}, certs.Names(s.ConnectionState().PeerCertificates[0])...), nil
}

// DetectRejection wraps a result of ClientHandshake. In TLS 1.3 a client learns that its certificate was rejected only
// at its first Read, which then calls rejected and returns an ErrCertificate.
func (r *Authenticator) DetectRejection(c net.Conn, rejected func(error)) net.Conn {
	if r == nil {
		return c
	}
	return &rejectableConn{Conn: c, tls: r.tls, rejected: rejected}
}

type rejectableConn struct {
	net.Conn
	tls      *tls.Config
	rejected func(error)
}

func (c *rejectableConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if err == nil {
		return n, nil
	}

	err = certs.Opinion(c.tls, ErrCertificate, err)
	if errors.Is(err, ErrCertificate) {
		c.rejected(err)
	}

	return n, err
}
