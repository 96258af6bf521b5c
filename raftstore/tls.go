package raftstore

import (
	"crypto/tls"
	"fmt"
	"log/slog"

	"github.com/clusterparts/clusterparts/internal/certs"
)

// LoadTLS builds a [Config.TLS] from three PEM files: a certificate with its intermediates, its key, and the trusted
// CAs. Changed files are reloaded before the next connection, at most once a second. If the files are unreadable or do
// not match, the error is logged and the previous certificates stay in use. log may be nil.
//
// To replace a CA, trust both CAs on all nodes, then replace the certificates, then trust only the new CA.
//
// The result also works for mutual TLS elsewhere, for example in an http.Server. Other clients that use the result do
// not reload the files.
func LoadTLS(cert, key, ca string, log *slog.Logger) (*tls.Config, error) {
	c, err := certs.Load(cert, key, ca, log)
	if err != nil {
		return nil, fmt.Errorf("raftstore: loading certificates: %w", err)
	}
	return c, nil
}
