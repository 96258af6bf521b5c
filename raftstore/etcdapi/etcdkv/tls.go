package main

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"flag"
	"log/slog"

	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/raftstore"
)

// tlsFlags name three PEM files.
type tlsFlags struct{ prefix, cert, key, ca string }

func addTLSFlags(f *flag.FlagSet, prefix string) *tlsFlags {
	t := &tlsFlags{prefix: prefix}
	f.StringVar(&t.cert, prefix+"cert", "", "`file` with this side's certificate")
	f.StringVar(&t.key, prefix+"key", "", "`file` with its key")
	f.StringVar(&t.ca, prefix+"ca", "", "`file` with the authorities of the other side")
	return t
}

// loadMutual returns nil if no file is named.
func (t *tlsFlags) loadMutual(log *slog.Logger) (*tls.Config, error) {
	switch {
	case t.cert+t.key+t.ca == "":
		return nil, nil
	case t.cert == "" || t.key == "" || t.ca == "":
		return nil, badFlag("-"+t.prefix+"cert, -"+t.prefix+"key and -"+t.prefix+"ca", "go together")
	}
	return raftstore.LoadTLS(t.cert, t.key, t.ca, log)
}

// clientTLS is how a node meets etcd's clients.
type clientTLS struct {
	certFlag, caFlag       string // for errors
	cert, key, ca          string // without ca, clients need no certificate
	namesUsers             bool   // a certificate's common name is a user
	minVersion, maxVersion uint16
	cipherSuites           []uint16
}

// load returns nil if no file is named. The files are read again when they change.
func (c *clientTLS) load(log *slog.Logger) (*tls.Config, error) {
	switch {
	case c.cert+c.key+c.ca == "":
		return nil, nil
	case c.cert+c.key == "":
		return nil, badFlag(c.caFlag, "needs "+c.certFlag)
	case c.cert == "" || c.key == "":
		return nil, badFlag(c.certFlag, "and its key go together")
	}

	// It needs authorities, even where nobody is checked.
	files, err := raftstore.LoadTLS(c.cert, c.key, cmp.Or(c.ca, c.cert), log)
	if err != nil {
		return nil, err
	}

	return &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		current, err := files.GetConfigForClient(hello)
		if err != nil {
			return nil, err
		}

		cfg := current.Clone()
		cfg.MinVersion = cmp.Or(c.minVersion, tls.VersionTLS12)

		cfg.MaxVersion = c.maxVersion
		cfg.CipherSuites = c.cipherSuites
		if c.ca == "" {
			cfg.ClientAuth, cfg.ClientCAs = tls.NoClientCert, nil
		} else if !c.namesUsers { // only a chain that crypto/tls has verified itself names a user
			cfg.ClientAuth, cfg.VerifyConnection = tls.RequireAnyClientCert, func(s tls.ConnectionState) error {
				return verifyClient(s, cfg.ClientCAs)
			}
		}

		return cfg, nil
	}}, nil
}

func verifyClient(s tls.ConnectionState, authorities *x509.CertPool) error {
	opts := x509.VerifyOptions{
		Roots:         authorities,
		Intermediates: x509.NewCertPool(),
		KeyUsages:     []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	for _, c := range s.PeerCertificates[1:] { // RequireAnyClientCert has seen to the first
		opts.Intermediates.AddCert(c)
	}

	_, err := s.PeerCertificates[0].Verify(opts)
	return err
}

// loadForEtcd is for a client of etcd, which may do without a certificate of its own, and with the system's
// authorities.
func (t *tlsFlags) loadForEtcd() (*tls.Config, error) {
	cfg := &tls.Config{}
	if t.cert+t.key != "" {
		pair, err := t.readKeyPair()
		if err != nil {
			return nil, badFlag("-"+t.prefix+"cert", err.Error())
		}
		cfg.Certificates = []tls.Certificate{pair}
	}

	if t.ca != "" {
		text, err := manifest.ReadText(t.ca)
		if err != nil {
			return nil, badFlag("-"+t.prefix+"ca", err.Error())
		}
		cfg.RootCAs = x509.NewCertPool()
		if !cfg.RootCAs.AppendCertsFromPEM(text) {
			return nil, badFlag("-"+t.prefix+"ca", "has no certificate in PEM")
		}
	}

	return cfg, nil
}

func (t *tlsFlags) readKeyPair() (tls.Certificate, error) {
	cert, err := manifest.ReadText(t.cert)
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := manifest.ReadText(t.key)
	if err != nil {
		return tls.Certificate{}, err
	}

	return tls.X509KeyPair(cert, key)
}
