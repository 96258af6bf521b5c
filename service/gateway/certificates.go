package gateway

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
)

// certificateSet is the certificates of a listener.
type certificateSet struct {
	unbound []tls.Certificate
	byName  hostIndex[[]*tls.Certificate] // the unbound ones, by the names in them
	byHost  hostIndex[[]*tls.Certificate] // ServerTLS.HostCertificates
	isEmpty bool
	expiry  certs.Expiry
}

func (c *compiler) compileCertificates(spec *ServerTLS) certificateSet {
	s := certificateSet{
		unbound: slices.Clone(spec.Certificates),
		isEmpty: len(spec.Certificates)+len(spec.HostCertificates) == 0,
	}

	inUse := map[certificateUse]*x509.Certificate{}
	for i := range s.unbound {
		cert := &s.unbound[i]
		if !c.checkCertificate(element("Certificates", i), cert) {
			continue
		}
		keepLatest(inUse, "", cert.Leaf)
		for _, name := range cert.Leaf.DNSNames {
			name = strings.ToLower(name)
			others, _ := s.byName.get(name)
			s.byName.put(name, append(others, cert))
		}
	}

	for _, host := range slices.Sorted(maps.Keys(spec.HostCertificates)) {
		path := "HostCertificates[" + host + "]"
		pattern := c.checkHostPattern(path, noIndex, host)
		if len(spec.HostCertificates[host]) == 0 {
			c.Add(path, "must have a certificate")
		}

		bound, _ := s.byHost.get(pattern)
		for i, cert := range spec.HostCertificates[host] {
			if c.checkCertificate(element(path, i), &cert) {
				keepLatest(inUse, pattern, cert.Leaf)
			}
			bound = append(bound, &cert)
		}

		s.byHost.put(pattern, bound)
	}

	s.expiry = findExpiry(inUse)
	return s
}

var errNoCertificate = errors.New("the listener has no certificate")

// chooseFor takes the steps that ServerTLS describes. ask is Config.GetCertificate.
func (s *certificateSet) chooseFor(
	hello *tls.ClientHelloInfo, ask func(*tls.ClientHelloInfo) (*tls.Certificate, error),
) (*tls.Certificate, error) {
	name := normalizeHost(hello.ServerName)
	var bound, covering []*tls.Certificate
	for certs, severalLabels := range s.byHost.lookUp(name) {
		if !severalLabels && bound == nil {
			bound = certs
		}
	}

	for _, cert := range bound {
		if cert.Leaf.VerifyHostname(name) == nil {
			covering = append(covering, cert)
		}
	}

	if covering == nil {
		for certs, severalLabels := range s.byName.lookUp(name) {
			if !severalLabels {
				covering = append(covering, certs...)
			}
		}
	}
	if covering != nil {
		return bestCertificate(hello, covering), nil
	}

	err := errNoCertificate
	if ask != nil {
		var cert *tls.Certificate
		cert, err = ask(hello)
		if cert != nil && err == nil {
			return cert, nil
		}
	}

	switch {
	case bound != nil:
		return bound[0], nil
	case len(s.unbound) > 0:
		return &s.unbound[0], nil
	}

	return nil, err
}

// bestCertificate returns the first that the client can use and that is valid now, or else one that it can use, or else
// the first.
func bestCertificate(hello *tls.ClientHelloInfo, certs []*tls.Certificate) *tls.Certificate {
	now, usable := time.Now(), -1
	for i, cert := range certs {
		if len(certs) == 1 || hello.SupportsCertificate(cert) != nil {
			continue
		}
		if !now.Before(cert.Leaf.NotBefore) && !now.After(cert.Leaf.NotAfter) {
			return cert
		}
		if usable < 0 {
			usable = i
		}
	}

	return certs[max(0, usable)]
}
