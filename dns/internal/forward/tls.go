package forward

import (
	"cmp"
	"context"
	"crypto/tls"
	"net"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
)

// handshakeBackoff is the longest pause after a failed handshake. Without it, a wrong certificate would cost one for
// each query.
const handshakeBackoff = time.Second

// tlsClient connects to one upstream for DNS over TLS (RFC 7858). Only the TCP writer uses it.
type tlsClient struct {
	f       *Forwarder
	up      *upstream
	config  *tls.Config
	failure error // of the last handshake
	retryAt time.Duration
}

func (f *Forwarder) newTLSClient(u *upstream) *tlsClient {
	config := f.cfg.TLS.Clone()
	config.ServerName = cmp.Or(config.ServerName, u.addr.Addr().WithZone("").String())
	// A resumed session would skip VerifyPeerCertificate.
	if config.ClientSessionCache == nil && config.VerifyPeerCertificate == nil {
		config.ClientSessionCache = tls.NewLRUClientSessionCache(1)
	}
	return &tlsClient{f: f, up: u, config: config}
}

func (c *tlsClient) dialTLS(ctx context.Context, network, address string) (net.Conn, error) {
	if c.failure != nil && c.f.sinceStart() < c.retryAt {
		return nil, c.failure
	}

	raw, err := c.f.cfg.Network.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}

	conn := tls.Client(raw, c.config)
	err = conn.HandshakeContext(ctx)
	c.noteHandshake(err)

	if err != nil {
		raw.Close()
		return nil, err
	}

	return abruptTLSConn{conn}, nil
}

// noteHandshake records the result of a handshake, and logs the first of a series of failures.
func (c *tlsClient) noteHandshake(err error) {
	if err != nil && c.failure == nil && c.up.ctx.Err() == nil {
		c.f.cfg.Logger.Error("dns: TLS handshake with an upstream failed", "upstream", c.up.addr, "error", err)
	}
	c.failure, c.retryAt = err, c.f.sinceStart()+retry.Jitter(handshakeBackoff)
	c.f.mu.Lock()
	defer c.f.mu.Unlock()
	c.up.tlsFailed = err != nil
}

// abruptTLSConn closes without a close_notify, which can block for seconds. Messages have a length, so none is cut
// unnoticed.
type abruptTLSConn struct{ *tls.Conn }

func (c abruptTLSConn) Close() error { return c.NetConn().Close() }
