package acme_test

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"log"
	"time"

	"github.com/caddyserver/certmagic"

	"github.com/clusterparts/clusterparts/internal/certs"
)

// privateIssuer is a certmagic.Issuer that signs every request.
type privateIssuer struct {
	authority tls.Certificate
	roots     *x509.CertPool
}

func newPrivateIssuer() *privateIssuer {
	authority, err := certs.NewAuthority("Example CA", 24*time.Hour)
	if err != nil {
		log.Fatal(err)
	}

	certPEM, keyPEM, err := authority.PEM()
	if err != nil {
		log.Fatal(err)
	}

	pair, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		log.Fatal(err)
	}

	return &privateIssuer{authority: pair, roots: authority.Pool()}
}

func (*privateIssuer) IssuerKey() string { return "private" }

func (i *privateIssuer) Issue(
	_ context.Context, request *x509.CertificateRequest,
) (*certmagic.IssuedCertificate, error) {
	template := &x509.Certificate{
		DNSNames: request.DNSNames, NotBefore: time.Now().Add(-time.Minute), NotAfter: time.Now().Add(12 * time.Hour),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}

	der, err := x509.CreateCertificate(rand.Reader, template, i.authority.Leaf, request.PublicKey,
		i.authority.PrivateKey)
	if err != nil {
		return nil, err
	}

	return &certmagic.IssuedCertificate{
		Certificate: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
	}, nil
}
