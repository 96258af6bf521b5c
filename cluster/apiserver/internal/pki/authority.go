// Package pki has the keys of the API: an authority for the certificates of servers and users, and a key for tokens.
// The authority is not that of the nodes, whose certificates also open the store.
package pki

import (
	"cmp"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"time"

	"github.com/go-jose/go-jose/v4"
)

// Authority does not change.
type Authority struct {
	PEM  []byte // of its certificate
	Pool *x509.CertPool
	// TokenKey is private. Its KeyID also tells authorities apart.
	TokenKey jose.JSONWebKey

	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

// storedAuthority has DER.
type storedAuthority struct {
	Certificate []byte `json:"certificate"`
	Key         []byte `json:"key"`
	TokenKey    []byte `json:"tokenKey"`
}

// Skew is by how much a credential begins before it is made, for clocks that differ.
const Skew = 5 * time.Minute

func generateKey() (*ecdsa.PrivateKey, []byte, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	der, err := x509.MarshalECPrivateKey(key)
	return key, der, err
}

// generateAuthority gives it no end (RFC 5280, 4.1.2.5), which would shut out all clients on a day that nobody
// remembers.
func generateAuthority() ([]byte, error) {
	key, der, err := generateKey()
	_, tokenKey, tokenErr := generateKey()
	if err = cmp.Or(err, tokenErr); err != nil {
		return nil, err
	}

	own := &x509.Certificate{
		Subject:               pkix.Name{CommonName: "clusterparts-api"},
		NotBefore:             time.Unix(0, 0),
		NotAfter:              time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC),
		IsCA:                  true,
		BasicConstraintsValid: true,
		MaxPathLenZero:        true,
		KeyUsage:              x509.KeyUsageCertSign,
	}

	cert, err := x509.CreateCertificate(rand.Reader, own, own, key.Public(), key)
	if err != nil {
		return nil, err
	}

	return json.Marshal(storedAuthority{cert, der, tokenKey})
}

func parseAuthority(data []byte) (*Authority, error) {
	var stored storedAuthority
	err := json.Unmarshal(data, &stored)
	cert, certErr := x509.ParseCertificate(stored.Certificate)
	key, keyErr := x509.ParseECPrivateKey(stored.Key)

	tokenKey, tokenErr := x509.ParseECPrivateKey(stored.TokenKey)
	if err = cmp.Or(err, certErr, keyErr, tokenErr); err != nil {
		return nil, err
	}

	a := &Authority{PEM: encodePEM("CERTIFICATE", cert.Raw), Pool: x509.NewCertPool(), cert: cert, key: key}
	a.Pool.AddCert(cert)
	a.TokenKey = jose.JSONWebKey{Key: tokenKey, Algorithm: string(jose.ES256), Use: "sig"}
	id, err := a.TokenKey.Thumbprint(crypto.SHA256)
	a.TokenKey.KeyID = base64.RawURLEncoding.EncodeToString(id)
	return a, err
}

func encodePEM(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}

// Sign returns a certificate in PEM, with the names and the ExtKeyUsage of a template.
func (a *Authority) Sign(template x509.Certificate, public crypto.PublicKey, ttl time.Duration) ([]byte, error) {
	template.NotBefore, template.NotAfter = time.Now().Add(-Skew), time.Now().Add(ttl)
	template.KeyUsage, template.BasicConstraintsValid = x509.KeyUsageDigitalSignature, true
	der, err := x509.CreateCertificate(rand.Reader, &template, a.cert, public, a.key)
	return encodePEM("CERTIFICATE", der), err
}

// Issue is Sign for a new key.
func (a *Authority) Issue(template x509.Certificate, ttl time.Duration) (certPEM, keyPEM []byte, _ error) {
	key, der, err := generateKey()
	if err != nil {
		return nil, nil, err
	}
	certPEM, err = a.Sign(template, key.Public(), ttl)
	return certPEM, encodePEM("EC PRIVATE KEY", der), err
}
