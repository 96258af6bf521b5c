package certs

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"slices"
)

// Bad returns the reason why cfg is unusable for the node called name, or "" if it finds none. cfg may be nil.
func Bad(cfg *tls.Config, name string) string {
	if cfg == nil {
		return ""
	}

	if cfg.GetConfigForClient != nil {
		if len(cfg.Certificates) == 0 {
			return ""
		}
	} else if len(cfg.Certificates) == 0 && cfg.GetCertificate == nil {
		return "has no certificate"
	} else if cfg.RootCAs == nil {
		return "has no RootCAs; the system's roots would admit any public certificate"
	}

	if len(cfg.Certificates) == 0 || len(cfg.Certificates[0].Certificate) == 0 {
		return ""
	}

	leaf, err := x509.ParseCertificate(cfg.Certificates[0].Certificate[0])
	if err != nil {
		return "has a certificate that cannot be read: " + err.Error()
	}

	if names := Names(leaf); cfg.ServerName == "" && !slices.Contains(names, name) {
		return fmt.Sprintf("has a certificate of %q, not of %q", names, name)
	}

	if !allowsKeyUsage(leaf, x509.ExtKeyUsageServerAuth) {
		return "has a certificate that is not for servers, by its extended key usage; a node is server and client"
	}
	if cfg.GetClientCertificate == nil && !allowsKeyUsage(leaf, x509.ExtKeyUsageClientAuth) {
		return "has a certificate that is not for clients, by its extended key usage; a node is server and client"
	}

	return ""
}

// allowsKeyUsage reports whether the certificate's extended key usage, if any, permits usage.
func allowsKeyUsage(c *x509.Certificate, usage x509.ExtKeyUsage) bool {
	return len(c.ExtKeyUsage)+len(c.UnknownExtKeyUsage) == 0 ||
		slices.Contains(c.ExtKeyUsage, usage) || slices.Contains(c.ExtKeyUsage, x509.ExtKeyUsageAny)
}

// Mutual returns a server configuration that requires a verified client certificate.
func Mutual(cfg *tls.Config) *tls.Config {
	c := cfg.Clone()
	markChecks(c)
	if c.ClientCAs == nil {
		c.ClientCAs = c.RootCAs
	}
	if c.ClientCAs == nil {
		c.ClientCAs = x509.NewCertPool() // nil would trust the system's public authorities
	}

	c.ClientAuth = tls.RequireAndVerifyClientCert
	c.MinVersion, c.MaxVersion = tls.VersionTLS13, 0

	c.SessionTicketsDisabled = true // verify the certificate on every connection
	if choose := c.GetConfigForClient; choose != nil {
		c.GetConfigForClient = func(h *tls.ClientHelloInfo) (*tls.Config, error) {
			chosen, err := choose(h)
			if chosen == nil || err != nil {
				return nil, err // a nil configuration selects c
			}
			return Mutual(Inherit(cfg, chosen)), nil
		}
	}

	return c
}

// Dialling returns a client configuration. Like a server, it consults GetConfigForClient, so that the certificate and
// the authorities can be replaced at run time.
func Dialling(cfg *tls.Config, nc net.Conn, name string) (*tls.Config, error) {
	hello := &tls.ClientHelloInfo{
		Conn:              nc,
		ServerName:        name,
		SupportedVersions: []uint16{tls.VersionTLS13},
		CipherSuites:      []uint16{tls.TLS_AES_128_GCM_SHA256},
		SignatureSchemes: []tls.SignatureScheme{
			tls.ECDSAWithP256AndSHA256, tls.ECDSAWithP384AndSHA384, tls.ECDSAWithP521AndSHA512,
			tls.Ed25519, tls.PSSWithSHA256, tls.PSSWithSHA384, tls.PSSWithSHA512,
		},
		SupportedCurves: []tls.CurveID{tls.X25519, tls.CurveP256, tls.CurveP384, tls.CurveP521},
	}

	if cfg.GetConfigForClient != nil {
		chosen, err := cfg.GetConfigForClient(hello)
		if err != nil {
			return nil, err
		}
		cfg = cmp.Or(Inherit(cfg, chosen), cfg)
	}

	c := cfg.Clone()
	markChecks(c)
	if c.RootCAs == nil {
		c.RootCAs = x509.NewCertPool()
	}

	c.ServerName = cmp.Or(c.ServerName, name)
	c.MinVersion, c.MaxVersion = tls.VersionTLS13, 0
	if get := c.GetCertificate; c.GetClientCertificate == nil && len(c.Certificates) == 0 && get != nil {
		c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return get(hello) }
	}

	// crypto/tls would match the certificate against a host name or address, but here the caller matches it against the
	// node's name. VerifyConnection still verifies the chain.
	peer, conn := c.VerifyPeerCertificate, c.VerifyConnection
	c.InsecureSkipVerify, c.VerifyPeerCertificate = true, nil
	c.VerifyConnection = func(cs tls.ConnectionState) error {
		chains, err := Verify(c, cs.PeerCertificates)
		if err != nil {
			return &tls.CertificateVerificationError{UnverifiedCertificates: cs.PeerCertificates, Err: err}
		}

		cs.VerifiedChains = chains
		if peer != nil {
			raw := make([][]byte, len(cs.PeerCertificates))
			for i, x := range cs.PeerCertificates {
				raw[i] = x.Raw
			}
			if err := peer(raw, chains); err != nil {
				return err
			}
		}

		if conn != nil {
			return conn(cs)
		}

		return nil
	}

	return c, nil
}
