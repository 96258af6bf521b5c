package credentials

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// issuedCertificate is the one that a server has made for itself.
type issuedCertificate struct {
	tls.Certificate
	by    *trust.Authority
	roots *x509.CertPool
	at    time.Time // by the wall clock
}

// TLS returns the configuration for all connections of the node.
func (k *Keeper) TLS() *tls.Config {
	return &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		own, err := k.currentCertificate()
		if err != nil {
			return nil, err
		}

		return &tls.Config{
			Certificates: []tls.Certificate{own.Certificate}, RootCAs: own.roots,
			VerifyConnection: func(s tls.ConnectionState) error {
				return k.admitPeer(hello.Conn, s.PeerCertificates[0])
			},
		}, nil
	}}
}

// currentCertificate issues one when it is needed, so neither a long stop nor a clock that was wrong leaves the node
// without. Before the node has joined it is one that nobody trusts, since gossip needs one to open.
func (k *Keeper) currentCertificate() (issuedCertificate, error) {
	k.mu.Lock()
	defer k.mu.Unlock()

	a, now := k.authority, time.Now().Round(0)
	if age := now.Sub(k.issued.at); k.issued.by == a && age >= 0 && age < trust.CertificateLife/2 {
		return k.issued, nil
	}

	next := issuedCertificate{
		Certificate: tls.Certificate{PrivateKey: k.key},
		by:          a,
		roots:       x509.NewCertPool(),
		at:          now,
	}

	var leaf []byte
	var err error
	if a == nil {
		leaf, err = trust.SelfSigned(k.cfg.Node, k.key)
	} else {
		leaf, err = a.Issue(trust.Server, k.cfg.Node, trust.PublicKey(k.key), now)
		next.roots.AddCert(a.Certificate)
	}

	if err != nil {
		return issuedCertificate{}, fmt.Errorf("cluster: issuing the node's certificate: %w", err)
	}

	next.Certificate.Certificate = [][]byte{leaf}
	k.issued = next
	return next, nil
}

// admitPeer follows the check of the chain. It notes who is at the other end of c, which is nil for gossip's packets.
func (k *Keeper) admitPeer(c net.Conn, leaf *x509.Certificate) error {
	k.mu.Lock()
	defer k.mu.Unlock()

	role, id := trust.Describe(leaf)
	if role != trust.Server && role != trust.Client { // a later version's may be trusted less
		return fmt.Errorf("cluster: the certificate has the unknown role %.40q", role)
	}

	if _, known := k.grants[id]; !known && role == trust.Client { // its certificate outlives the grant of its token
		return trust.ErrUnknown
	}
	if err := k.checkPeer(id, leaf); err != nil {
		return err
	}

	if c == nil {
		return nil
	}

	if tracked := k.connections[keyOf(c)]; tracked != nil {
		tracked.peerID, tracked.peer = id, leaf
	}

	return nil
}

// checkPeer needs mu. A key with a grant outlives a rotation. One without may be that of a node which has joined a
// moment ago, or while this one was away.
func (k *Keeper) checkPeer(id string, leaf *x509.Certificate) error {
	if g, known := k.grants[id]; known {
		return g.Check(time.Now())
	}
	if k.authority == nil || leaf.CheckSignatureFrom(k.authority.Certificate) != nil {
		return errors.New("cluster: the certificate is of an earlier authority")
	}
	return nil
}

// connectionKey finds a connection below the wrappers of the parts.
type connectionKey struct{ local, remote string }

func keyOf(c net.Conn) connectionKey {
	return connectionKey{c.LocalAddr().String(), c.RemoteAddr().String()}
}

type trackedConn struct {
	net.Conn
	keeper *Keeper
	key    connectionKey

	// These are guarded by the keeper's mu, and set by the handshake.
	peerID string
	peer   *x509.Certificate
}

// Track returns the connection that the node is to use in the place of c. It ends when the other side's credential
// does.
func (k *Keeper) Track(c net.Conn) net.Conn {
	tracked := &trackedConn{Conn: c, keeper: k, key: keyOf(c)}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.connections[tracked.key] = tracked
	return tracked
}

func (c *trackedConn) Close() error {
	c.keeper.mu.Lock()
	if c.keeper.connections[c.key] == c {
		delete(c.keeper.connections, c.key)
	}
	c.keeper.mu.Unlock()
	return c.Conn.Close()
}

func (k *Keeper) closeForbiddenConnections() {
	var forbidden []net.Conn
	k.mu.Lock()
	for _, c := range k.connections {
		if c.peer != nil && k.checkPeer(c.peerID, c.peer) != nil {
			forbidden = append(forbidden, c)
		}
	}
	k.mu.Unlock()

	for _, c := range forbidden {
		c.Close()
	}
}

// ExpireConnections ends those of clients whose token has expired, within a second, until ctx ends.
func (k *Keeper) ExpireConnections(ctx context.Context) error {
	for retry.Sleep(ctx, time.Second) {
		k.closeForbiddenConnections()
	}
	return nil
}
