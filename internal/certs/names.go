package certs

import (
	"crypto/tls"
	"crypto/x509"
	"slices"
)

// Names returns a certificate's common name and DNS names. Wildcards are not expanded.
func Names(c *x509.Certificate) []string {
	var out []string
	if c.Subject.CommonName != "" {
		out = append(out, c.Subject.CommonName)
	}

	for _, n := range c.DNSNames {
		if !slices.Contains(out, n) {
			out = append(out, n)
		}
	}

	return out
}

// Verify verifies a server's chain, leaf first, as a client with configuration c would, but does not check the name.
func Verify(c *tls.Config, chain []*x509.Certificate) ([][]*x509.Certificate, error) {
	o := x509.VerifyOptions{Roots: c.RootCAs, Intermediates: x509.NewCertPool()} // by default for servers
	if c.Time != nil {
		o.CurrentTime = c.Time()
	}
	for _, x := range chain[1:] {
		o.Intermediates.AddCert(x)
	}
	return chain[0].Verify(o)
}
