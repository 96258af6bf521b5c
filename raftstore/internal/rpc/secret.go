package rpc

import (
	"crypto/tls"
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts/internal/certs"
)

// A connection can last for months, so the handshake alone would not shut out the holder of a shared secret that was
// withdrawn. Nodes and clients close the connections that were made with such a secret. A peer that has a current
// secret dials again.

// closeWithdrawnConns closes the endpoint's connections that secrets no longer cover.
func (e *Endpoint) closeWithdrawnConns(secrets *certs.Secrets) {
	e.mu.Lock()
	all := slices.Collect(maps.Keys(e.open))
	e.mu.Unlock()

	for _, c := range all {
		c.closeIfWithdrawn(secrets)
	}
}

func (c *conn) closeIfWithdrawn(secrets *certs.Secrets) {
	t, ok := c.Conn.(*tls.Conn)
	if !ok || !c.isSecure.Load() { // ConnectionState would wait for the handshake
		return
	}

	if !secrets.StillAccept(t.ConnectionState().PeerCertificates[0]) {
		c.closeAbruptly()
	}
}
