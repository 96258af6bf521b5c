package certs

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net/netip"
	"time"
)

// CA is the certificate of a certificate authority with its private key. All CAs of the project create and sign
// certificates through this type. Their owners choose the kind of key, the names, the lifetimes and the storage.
type CA struct {
	Certificate *x509.Certificate
	Key         crypto.Signer
}

// Period is the time in which a certificate is valid.
type Period struct{ NotBefore, NotAfter time.Time }

// Forever returns the period of a certificate that does not expire (RFC 5280, section 4.1.2.5).
func Forever() Period {
	return Period{NotBefore: time.Unix(0, 0), NotAfter: time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC)}
}

// From returns a period that ends life after now. It begins skew before now, for peers whose clocks are behind.
func From(now time.Time, skew, life time.Duration) Period {
	return Period{NotBefore: now.Add(-skew), NotAfter: now.Add(life)}
}

// NewCA creates the certificate of a CA with the given key. parent signs the certificate; if parent is nil, the
// certificate is self-signed. The template has the subject, and may limit the path length or add key usages.
func NewCA(template x509.Certificate, valid Period, key crypto.Signer, parent *CA) (CA, error) {
	template.IsCA = true
	template.BasicConstraintsValid = true
	template.KeyUsage |= x509.KeyUsageCertSign

	if parent == nil {
		parent = &CA{Certificate: &template, Key: key}
	}

	der, err := parent.create(&template, valid, key.Public())
	if err != nil {
		return CA{}, err
	}

	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return CA{}, fmt.Errorf("certs: reading the new certificate of %q: %w", template.Subject.CommonName, err)
	}

	return CA{Certificate: cert, Key: key}, nil
}

// Sign returns a leaf certificate for a public key, in DER. The template has the names and the ExtKeyUsage.
func (ca CA) Sign(template x509.Certificate, valid Period, public crypto.PublicKey) ([]byte, error) {
	template.KeyUsage = x509.KeyUsageDigitalSignature
	return ca.create(&template, valid, public)
}

// SelfSign is [CA.Sign] for a certificate that no CA vouches for.
func SelfSign(template x509.Certificate, valid Period, key crypto.Signer) ([]byte, error) {
	return CA{Certificate: &template, Key: key}.Sign(template, valid, key.Public())
}

func (ca CA) create(template *x509.Certificate, valid Period, public crypto.PublicKey) ([]byte, error) {
	template.NotBefore = valid.NotBefore
	template.NotAfter = valid.NotAfter

	der, err := x509.CreateCertificate(rand.Reader, template, ca.Certificate, public, ca.Key)
	if err != nil {
		return nil, fmt.Errorf("certs: signing the certificate of %q: %w", template.Subject.CommonName, err)
	}

	return der, nil
}

// Pool returns a pool that contains only this CA.
func (ca CA) Pool() *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AddCert(ca.Certificate)
	return pool
}

// AddHosts adds IP addresses and DNS names to a template.
func AddHosts(template *x509.Certificate, hosts ...string) {
	for _, host := range hosts {
		if addr, err := netip.ParseAddr(host); err == nil {
			template.IPAddresses = append(template.IPAddresses, addr.AsSlice())
		} else {
			template.DNSNames = append(template.DNSNames, host)
		}
	}
}

// NewKey generates an ECDSA key on P-256, which every TLS client accepts.
func NewKey() (*ecdsa.PrivateKey, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("certs: generating a key: %w", err)
	}
	return key, nil
}

// EncodeCertificate returns the PEM of a certificate in DER.
func EncodeCertificate(der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}
