package rpc

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// tellDialTimeout ends a dial before TCP would repeat it. The next call has begun by then.
const tellDialTimeout = time.Second

// Caller is a sign that a cluster exists, for a node that has none.
type Caller struct {
	Addr string // as advertised, or with Untrusted the remote address of the connection
	// Untrusted is the certificate of a caller that TLS has rejected. If it is nil, the caller has proved to be a node,
	// and belongs to a cluster with this cluster's name.
	Untrusted *x509.Certificate
}

// WatchCallers sets the function that gets each Caller while this node has no cluster. Call it before Serve.
func (e *Endpoint) WatchCallers(f func(Caller)) { e.onCaller = f }

// reportCaller is for a caller whose hello was accepted, or rejected only because this node is not the one that it
// knows. Raft's calls count too.
func (e *Endpoint) reportCaller(peer, me hello) {
	if e.onCaller != nil && me.cluster.IsZero() && !peer.cluster.IsZero() && peer.clusterName == me.clusterName {
		e.onCaller(Caller{Addr: peer.addr})
	}
}

func (e *Endpoint) reportUntrustedCaller(c *conn, handshakeErr error) {
	bad, isUntrusted := errors.AsType[*tls.CertificateVerificationError](handshakeErr)
	if isUntrusted && len(bad.UnverifiedCertificates) > 0 && e.onCaller != nil && e.cfg.Identity().Cluster.IsZero() {
		e.onCaller(Caller{Addr: c.RemoteAddr().String(), Untrusted: bad.UnverifiedCertificates[0]})
	}
}

// Tell shows whichever node listens at addr that this node's cluster exists, and returns the address which that node
// advertises. It is independent of the configured timeouts and of the pauses between dials, since a founder listens
// only briefly. A failure is the normal result, so it is neither counted nor logged.
func (e *Endpoint) Tell(addr string) (advertised string, err error) {
	dialing, cancel := context.WithTimeout(e.ctx, tellDialTimeout)
	nc, err := e.cfg.Network.DialContext(dialing, "tcp", addr)
	cancel()
	if err != nil {
		return "", err
	}
	defer func() { _ = nc.Close() }()
	defer context.AfterFunc(e.ctx, func() { _ = nc.Close() })()

	_ = nc.SetDeadline(time.Now().Add(helloTimeout))
	c := &conn{Conn: nc}
	if e.cfg.TLS != nil {
		c.Conn, err = showCertificate(nc, e.cfg.TLS)
		if err != nil {
			return "", err
		}
	}

	peer, err := e.sendHello(e.ctx, c, purposeTell, "")
	return peer.addr, err
}

// showCertificate verifies the other side only after the handshake, and before anything else is sent. A founder with a
// new CA would otherwise never see this node's certificate, which is no secret: each caller of this node gets it.
func showCertificate(nc net.Conn, base *tls.Config) (*tls.Conn, error) {
	cfg, err := certs.Dialling(base, nc, "")
	if err != nil {
		return nil, fmt.Errorf("rpc: TLS configuration: %w", err)
	}

	verify := cfg.VerifyConnection
	cfg.VerifyConnection = nil
	if cfg.GetClientCertificate == nil && len(cfg.Certificates) == 1 { // also if the other side asks for another CA
		cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return &cfg.Certificates[0], nil
		}
	}

	secured := tls.Client(nc, cfg)
	if err := secured.Handshake(); err != nil {
		return nil, err
	}

	if err := verify(secured.ConnectionState()); err != nil {
		_ = secured.CloseWrite()
		_, _ = io.CopyN(io.Discard, nc, maxHello) // a reset could overtake the certificate
		return nil, err
	}

	return secured, nil
}

// ConnectedPeers returns the nodes that have a connection open to this one. Those connections are always being read, so
// they end as soon as the peer's process does.
func (e *Endpoint) ConnectedPeers() map[datadir.NodeID]bool {
	e.mu.Lock()
	defer e.mu.Unlock()

	peers := map[datadir.NodeID]bool{}
	for c := range e.open {
		if c.caller != "" {
			peers[c.caller] = true
		}
	}

	return peers
}

// Disruptions signals that a peer's connection has ended, or that a hello has failed. It is for one receiver.
func (e *Endpoint) Disruptions() <-chan struct{} { return e.disrupted }

func (e *Endpoint) noteDisruption() { chans.Signal(e.disrupted) }
