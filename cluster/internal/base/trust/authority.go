package trust

import (
	"bytes"
	"crypto/ed25519"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
)

// Lineage has the certificate of each generation of an authority, the oldest first. Each is signed by the one before,
// so whoever knows an earlier one can verify the last. Only the last is trusted.
type Lineage [][]byte

// Extends reports whether l is other, or has further generations after those of other.
func (l Lineage) Extends(other Lineage) bool {
	return len(l) >= len(other) && slices.EqualFunc(l[:len(other)], other, bytes.Equal)
}

// Current returns the last certificate and its key.
func (l Lineage) Current() (*x509.Certificate, ed25519.PublicKey, error) {
	if len(l) == 0 {
		return nil, nil, errors.New("the authority has no certificate")
	}

	cert, err := x509.ParseCertificate(l[len(l)-1])
	if err != nil {
		return nil, nil, fmt.Errorf("reading the authority's certificate: %w", err)
	}

	key, ok := cert.PublicKey.(ed25519.PublicKey)
	if !ok {
		return nil, nil, errors.New("the authority's key is of an unknown kind")
	}

	return cert, key, nil
}

// Authority signs certificates. It does not change, and is safe for concurrent use.
type Authority struct {
	Lineage     Lineage
	Certificate *x509.Certificate // the last of Lineage
	Key         ed25519.PrivateKey
}

const (
	// CertificateLife is how long the certificate of a node or a client is valid.
	CertificateLife = 90 * 24 * time.Hour
	// ClockSkew is how far certificates are backdated, for machines whose clocks are behind.
	ClockSkew = time.Hour
)

// authorityPrefix begins the common name of each authority.
const authorityPrefix = "clusterparts authority "

// OpenAuthority checks that the seed is that of the lineage's last key.
func OpenAuthority(l Lineage, seed []byte) (*Authority, error) {
	cert, public, err := l.Current()
	if err != nil {
		return nil, err
	}
	if len(seed) != ed25519.SeedSize || !PublicKey(ed25519.NewKeyFromSeed(seed)).Equal(public) {
		return nil, errors.New("the authority's key does not belong to its certificate")
	}
	return &Authority{l, cert, ed25519.NewKeyFromSeed(seed)}, nil
}

// NewAuthority creates the generation that follows previous, or the first generation if previous is nil. The CA never
// expires: a cluster that was switched off on that day could not start again.
func NewAuthority(previous *Authority) (*Authority, error) {
	var parent *certs.CA
	var lineage Lineage
	if previous != nil {
		parent = new(previous.ca())
		lineage = slices.Clip(previous.Lineage)
	}

	key := NewKey()
	template := x509.Certificate{Subject: pkix.Name{CommonName: authorityPrefix + KeyID(PublicKey(key))}}

	ca, err := certs.NewCA(template, certs.Forever(), key, parent)
	if err != nil {
		return nil, fmt.Errorf("cluster: making an authority: %w", err)
	}

	return &Authority{Lineage: append(lineage, ca.Certificate.Raw), Certificate: ca.Certificate, Key: key}, nil
}

func (a *Authority) ca() certs.CA { return certs.CA{Certificate: a.Certificate, Key: a.Key} }

// Issue returns a certificate that is valid from now on. That of a client is not good for accepting connections.
func (a *Authority) Issue(role Role, name string, key ed25519.PublicKey, now time.Time) ([]byte, error) {
	template := leafTemplate(name)
	template.Subject.OrganizationalUnit = []string{role}
	if role == Server {
		template.ExtKeyUsage = append(template.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
	}

	return a.ca().Sign(template, certs.From(now, ClockSkew, CertificateLife), key)
}

// ClaimsServer reports whether a certificate claims to be that of a server of some cluster. It verifies nothing.
func ClaimsServer(leaf *x509.Certificate) bool {
	role, _ := Describe(leaf)
	return role == Server && strings.HasPrefix(leaf.Issuer.CommonName, authorityPrefix)
}

// SelfSigned returns a certificate that nobody trusts, for a handshake in which only the key counts.
func SelfSigned(name string, key ed25519.PrivateKey) ([]byte, error) {
	return certs.SelfSign(leafTemplate(name), certs.From(time.Now(), ClockSkew, CertificateLife), key)
}

func leafTemplate(name string) x509.Certificate {
	return x509.Certificate{
		Subject:     pkix.Name{CommonName: name},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
}

// Describe returns the role in a certificate and the ID of its key. Both are "" unless it looks like one that Issue
// makes.
func Describe(leaf *x509.Certificate) (role Role, id string) {
	key, ok := leaf.PublicKey.(ed25519.PublicKey)
	if units := leaf.Subject.OrganizationalUnit; ok && len(units) == 1 {
		return units[0], KeyID(key)
	}
	return "", ""
}
