package rpc

import (
	"crypto/tls"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
)

// The kernel accepts a connection at once, however busy its process is.
func TestDialerWaitsForABusyPeersHandshake(t *testing.T) {
	for delay, wantsSuccess := range map[time.Duration]bool{4 * time.Second: true, 6 * time.Second: false} {
		withVirtualNetwork(t, func(t *testing.T, n *memnet.Net) {
			authority := newAuthority(t)
			slow := tlsConfigFor(t, authority, authority, "b", time.Hour)
			slow.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
				time.Sleep(delay)
				return nil, nil
			}

			a := listen(t, n, "a", func(c *Config) { c.TLS = tlsConfigFor(t, authority, authority, "a", time.Hour) })
			b := listen(t, n, "b", func(c *Config) { c.TLS = slow })

			began := time.Now()
			err := a.dialOnce(b)
			if took := time.Since(began); (err == nil) != wantsSuccess || took > helloTimeout+time.Second/10 {
				t.Errorf("with a handshake of %v, the dial returns %v after %v", delay, err, took)
			}
		})
	}
}
