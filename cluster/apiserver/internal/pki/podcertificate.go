package pki

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net/mail"
	"slices"
	"strings"
)

// The node, the server that makes its PodCertificateRequest, and the API's validation share what is here.

const (
	// maxStubBytes bounds the key, and so the time that its signature takes.
	maxStubBytes  = 10 << 10
	maxChainBytes = 100 << 10
)

// podKeyTypes make the keys that a pod can ask for.
var podKeyTypes = map[string]func() (crypto.Signer, error){
	"RSA3072":   func() (crypto.Signer, error) { return rsa.GenerateKey(rand.Reader, 3072) },
	"RSA4096":   func() (crypto.Signer, error) { return rsa.GenerateKey(rand.Reader, 4096) },
	"ECDSAP256": func() (crypto.Signer, error) { return ecdsa.GenerateKey(elliptic.P256(), rand.Reader) },
	"ECDSAP384": func() (crypto.Signer, error) { return ecdsa.GenerateKey(elliptic.P384(), rand.Reader) },
	"ECDSAP521": func() (crypto.Signer, error) { return ecdsa.GenerateKey(elliptic.P521(), rand.Reader) },
	"ED25519": func() (crypto.Signer, error) {
		_, key, err := ed25519.GenerateKey(rand.Reader)
		return key, err
	},
}

// NewStubRequest returns a new key, and a PKCS #10 request in DER that has nothing but its public half.
func NewStubRequest(keyType string) (key crypto.Signer, stub []byte, err error) {
	generate := podKeyTypes[keyType]
	if generate == nil {
		return nil, nil, fmt.Errorf("there is no key of the type %.40q", keyType)
	}

	key, err = generate()
	if err != nil {
		return nil, nil, fmt.Errorf("making a key: %w", err)
	}

	stub, err = x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	if err != nil {
		return nil, nil, fmt.Errorf("signing a request: %w", err)
	}

	return key, stub, nil
}

// ParseStubRequest checks that whoever has made the request has its key. The text of an error follows a field's name.
func ParseStubRequest(stub []byte) (key crypto.PublicKey, keyType string, _ error) {
	if len(stub) > maxStubBytes {
		return nil, "", errors.New("must have at most 10 KiB")
	}

	parsed, err := x509.ParseCertificateRequest(stub)
	if err != nil {
		return nil, "", errors.New("must be a valid PKCS#10 CSR")
	}

	switch key := parsed.PublicKey.(type) {
	case *rsa.PublicKey:
		keyType = fmt.Sprint("RSA", key.N.BitLen())
	case *ecdsa.PublicKey:
		keyType = fmt.Sprint("ECDSAP", key.Params().BitSize)
	case ed25519.PublicKey:
		keyType = "ED25519"
	}

	if podKeyTypes[keyType] == nil {
		return nil, "", errors.New("must have a key of RSA with 3072 or 4096 bits, of P256, P384 or P521, or of Ed25519")
	}
	if parsed.CheckSignature() != nil {
		return nil, "", errors.New("has an invalid signature")
	}

	return parsed.PublicKey, keyType, nil
}

// ParseChain returns the certificates of a chain in PEM, of which the first is for the key. It does not verify the
// chain, whose root it does not know. The text of an error follows a field's name.
func ParseChain(text string, key crypto.PublicKey) (chain []*x509.Certificate, _ error) {
	if len(text) > maxChainBytes {
		return nil, errors.New("must have at most 100 KiB")
	}

	for block, rest := pem.Decode([]byte(text)); block != nil; block, rest = pem.Decode(rest) {
		certificate, err := x509.ParseCertificate(block.Bytes)
		if block.Type != "CERTIFICATE" || err != nil {
			return nil, errors.New("must consist entirely of CERTIFICATE blocks with valid X.509")
		}
		chain = append(chain, certificate)
	}

	if len(chain) == 0 {
		return nil, errors.New("must contain at least one certificate")
	}

	own, isComparable := key.(interface{ Equal(crypto.PublicKey) bool })
	if !isComparable || !own.Equal(chain[0].PublicKey) {
		return nil, errors.New("has a leaf certificate that was not issued to the requested public key")
	}

	return chain, checkNames(chain[0])
}

func checkNames(leaf *x509.Certificate) error {
	for _, name := range leaf.DNSNames {
		if slices.Contains(strings.Split(name, "."), "") {
			return fmt.Errorf("has a leaf certificate with the DNS name %.80q, in which a label is empty", name)
		}
	}

	for _, address := range leaf.EmailAddresses {
		if _, err := mail.ParseAddress(address); err != nil {
			return fmt.Errorf("has a leaf certificate with the invalid e-mail address %.80q", address)
		}
	}

	return nil
}
