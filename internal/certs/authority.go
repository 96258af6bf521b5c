package certs

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"time"
)

// Authority is a [CA] that generates the keys of its certificates, and reads and writes PEM. It is for examples and
// tests.
type Authority struct{ ca CA }

// clockSkewAllowance backdates certificates, for peers whose clocks are behind.
const clockSkewAllowance = 10 * time.Minute

// NewAuthority creates a self-signed CA.
func NewAuthority(name string, life time.Duration) (*Authority, error) {
	key, err := NewKey()
	if err != nil {
		return nil, err
	}

	template := newTemplate(name)
	template.MaxPathLenZero = true
	template.KeyUsage = x509.KeyUsageCRLSign

	ca, err := NewCA(template, periodOf(life), key, nil)
	if err != nil {
		return nil, err
	}

	return &Authority{ca}, nil
}

// ParseAuthority is the inverse of [Authority.PEM].
func ParseAuthority(certPEM, keyPEM []byte) (*Authority, error) {
	pair, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		return nil, fmt.Errorf("certs: reading a CA: %w", err)
	}

	key, ok := pair.PrivateKey.(*ecdsa.PrivateKey)
	if !ok || !pair.Leaf.IsCA {
		return nil, errors.New("certs: not a certificate authority with an ECDSA key")
	}

	return &Authority{CA{Certificate: pair.Leaf, Key: key}}, nil
}

// PEM returns the CA's certificate and its key.
func (a *Authority) PEM() (cert, key []byte, err error) {
	key, err = encodeKey(a.ca.Key)
	return EncodeCertificate(a.ca.Certificate.Raw), key, err
}

// Pool returns a pool that contains only this CA.
func (a *Authority) Pool() *x509.CertPool { return a.ca.Pool() }

// Issue creates a certificate and key for server and client use. name becomes the common name and a DNS name; hosts are
// IP addresses and further DNS names. A negative life gives an expired certificate.
func (a *Authority) Issue(name string, life time.Duration, hosts ...string) (cert, key []byte, err error) {
	private, err := NewKey()
	if err != nil {
		return nil, nil, err
	}

	template := newTemplate(name)
	template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	template.DNSNames = []string{name}
	AddHosts(&template, hosts...)

	der, err := a.ca.Sign(template, periodOf(life), private.Public())
	if err != nil {
		return nil, nil, err
	}

	key, err = encodeKey(private)
	return EncodeCertificate(der), key, err
}

// newTemplate returns a template with a random serial number of 127 bits.
func newTemplate(name string) x509.Certificate {
	var serial [16]byte
	rand.Read(serial[:])
	serial[0] &= 0x7f

	return x509.Certificate{SerialNumber: new(big.Int).SetBytes(serial[:]), Subject: pkix.Name{CommonName: name}}
}

// periodOf returns a period that has already ended if life is negative.
func periodOf(life time.Duration) Period {
	return From(time.Now(), clockSkewAllowance-min(life, 0), life)
}

func encodeKey(key crypto.Signer) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, fmt.Errorf("certs: encoding a key: %w", err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), nil
}
