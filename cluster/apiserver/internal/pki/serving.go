package pki

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
)

const servingTTL = 30 * 24 * time.Hour

type serving struct {
	keys  *Keys
	hosts func(context.Context) []string
	// file has the last certificate with its key. After a restart the replica may lack the authority until there is a
	// majority.
	file string
	// standIn lets probes through while the server has no authority. Nobody trusts it.
	standIn func() (*Authority, error)
	last    atomic.Pointer[issued]
}

type issued struct {
	by     *Authority
	hosts  []string
	at     time.Time // by the wall clock, which may be set
	config *tls.Config
}

// ServerTLS returns a configuration whose certificate is made anew, in a handshake, once a third of its life is over or
// the authority or the hosts have changed. It asks for a client's certificate, and leaves its verification to the
// handler.
func (k *Keys) ServerTLS(file string, hosts func(context.Context) []string) *tls.Config {
	s := &serving{keys: k, file: file, hosts: hosts, standIn: sync.OnceValues(func() (*Authority, error) {
		data, err := generateAuthority()
		if err != nil {
			return nil, err
		}
		return parseAuthority(data)
	})}
	return &tls.Config{MinVersion: tls.VersionTLS12, GetConfigForClient: s.configureHandshake}
}

func (s *serving) configureHandshake(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	a, err := s.keys.Current(hello.Context())
	if err == nil {
		return s.ensureCertificate(a, s.hosts(hello.Context()), s.file)
	} else if pair, err := tls.LoadX509KeyPair(s.file, s.file); err == nil {
		return newServerConfig(pair, nil), nil
	} else {
		a, err = s.standIn()
		if err != nil {
			return nil, err
		}
	}

	return s.ensureCertificate(a, s.hosts(hello.Context()), "")
}

func newServerConfig(pair tls.Certificate, clients *x509.CertPool) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS12, Certificates: []tls.Certificate{pair}, NextProtos: []string{"h2", "http/1.1"},
		ClientAuth: tls.RequestClientCert, ClientCAs: clients, // so a browser offers none of its own
	}
}

func (s *serving) ensureCertificate(a *Authority, hosts []string, saveAs string) (*tls.Config, error) {
	last := s.last.Load()
	if last != nil && last.by == a && slices.Equal(last.hosts, hosts) && time.Since(last.at) >= 0 &&
		time.Since(last.at) < servingTTL/3 {
		return last.config, nil
	}

	template := x509.Certificate{
		Subject:     pkix.Name{CommonName: "apiserver"},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	certs.AddHosts(&template, slices.Compact(slices.Sorted(slices.Values(hosts)))...)

	cert, key, err := a.Issue(template, servingTTL)
	if err != nil {
		return nil, err
	}

	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		return nil, err
	}

	if saveAs != "" {
		// Without it, or with half of it, there is the stand-in.
		_ = os.WriteFile(saveAs, slices.Concat(cert, key), 0o600)
	}

	config := newServerConfig(pair, a.Pool)
	s.last.Store(&issued{a, hosts, time.Now().Round(0), config})
	return config, nil
}
