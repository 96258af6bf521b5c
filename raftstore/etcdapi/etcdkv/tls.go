package main

import (
	"crypto/tls"
	"crypto/x509"
	"flag"
	"log/slog"
	"os"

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

// loadForEtcd is for a client of etcd, which may do without a certificate of its own, and with the system's authorities.
func (t *tlsFlags) loadForEtcd() (*tls.Config, error) {
	cfg := &tls.Config{}
	if t.cert+t.key != "" {
		pair, err := tls.LoadX509KeyPair(t.cert, t.key)
		if err != nil {
			return nil, badFlag("-"+t.prefix+"cert", err.Error())
		}
		cfg.Certificates = []tls.Certificate{pair}
	}
	if t.ca != "" {
		text, err := os.ReadFile(t.ca)
		if err != nil {
			return nil, badFlag("-"+t.prefix+"ca", err.Error())
		}
		if cfg.RootCAs = x509.NewCertPool(); !cfg.RootCAs.AppendCertsFromPEM(text) {
			return nil, badFlag("-"+t.prefix+"ca", "has no certificate in PEM")
		}
	}
	return cfg, nil
}
