package raftstore

import (
	"crypto/tls"
	"fmt"
	"log/slog"

	"github.com/clusterparts/clusterparts/internal/certs"
)

// LoadTLS builds a [Config.TLS] from three PEM files: a certificate with its intermediates, its key, and the trusted
// authorities. Changed files are reloaded before the next connection, at most once a second. If they are unreadable or
// do not match, the error is logged and the previous ones stay in use. log may be nil.
//
// To replace an authority, trust both on all nodes, then replace the certificates, then trust only the new one.
//
// The result also works for mutual TLS elsewhere, for example in an http.Server. Other clients that use it do not
// reload the files.
func LoadTLS(cert, key, ca string, log *slog.Logger) (*tls.Config, error) {
	c, err := certs.Load(cert, key, ca, log)
	if err != nil {
		return nil, fmt.Errorf("raftstore: loading certificates: %w", err)
	}
	return c, nil
}
