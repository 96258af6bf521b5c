package certs

import (
	"crypto/ed25519"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base32"
	"math/big"
	"strings"
)

// FixedCA returns the CA that a secret key stands for: that of a founding token, or of a shared secret. All holders of
// the key make the same certificate, byte for byte, so nothing in it is left to chance, to a clock or to the defaults
// of a Go version. The template marks the kind of CA by an organizational unit, and may limit the path length.
func FixedCA(template x509.Certificate, key ed25519.PrivateKey) (CA, error) {
	id := KeyID(key.Public().(ed25519.PublicKey))
	template.SerialNumber = big.NewInt(1)
	template.SubjectKeyId = []byte(id)
	template.Subject.CommonName = "clusterparts authority " + id

	return NewCA(template, Forever(), key, nil)
}

// KeyID names a key in 26 lower-case letters and digits.
func KeyID(key ed25519.PublicKey) string {
	sum := sha256.Sum256(key)
	return strings.ToLower(base32.StdEncoding.WithPadding(base32.NoPadding).EncodeToString(sum[:16]))
}
