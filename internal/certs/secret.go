package certs

import (
	"bytes"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
)

// Nodes of different versions must derive the same keys from a secret, so these values never change.
const (
	secretSalt    = "clusterparts shared secret 1"
	secretRounds  = 1 << 15 // of PBKDF2: anybody who has seen a certificate can test guesses offline
	caKeyInfo     = "authority"
	gossipKeyInfo = "gossip"
	secretUnit    = "shared secret" // marks the CA
)

// maxNameBytes is the length of the longest DNS name.
const maxNameBytes = 253

// Secrets is what follows from a list of shared secrets: a CA and a gossip key for each. The first secret signs and
// encrypts, and all are accepted. Secrets is immutable.
type Secrets struct {
	cas        []CA
	gossipKeys [][]byte
}

// holderKey is the key of the certificate that a holder of secrets has issued to itself. The key carries the Secrets,
// so that a part finds them in a tls.Config, also after Clone.
type holderKey struct {
	ed25519.PrivateKey
	secrets *Secrets
}

// FromSecret returns a mutual TLS configuration, for server and client use, with a certificate for name. text has one
// or more secrets. Invalid input is a *clusterparts.FieldError, which quotes nothing of text.
func FromSecret(name, text string) (*tls.Config, error) {
	list, err := parseSecrets([]byte(text))
	if err != nil {
		return nil, err
	}
	return newSecretConfig(name, list)
}

func newSecretConfig(name string, list []string) (*tls.Config, error) {
	if name == "" || len(name) > maxNameBytes || !utf8.ValidString(name) {
		reason := fmt.Sprintf("must be the name of the node or client, in 1 to %d bytes of UTF-8", maxNameBytes)
		return nil, &clusterparts.FieldError{Object: "name", Reason: reason}
	}

	secrets := &Secrets{}
	pool := x509.NewCertPool()
	for _, secret := range list {
		ca, gossipKey, err := deriveKeys(secret)
		if err != nil {
			return nil, fmt.Errorf("certs: deriving keys from a secret: %w", err)
		}

		secrets.cas = append(secrets.cas, ca)
		secrets.gossipKeys = append(secrets.gossipKeys, gossipKey)
		pool.AddCert(ca.Certificate)
	}

	own, err := secrets.issueCertificate(name)
	if err != nil {
		return nil, err
	}

	// By default a client withholds a certificate whose CA the server lacks, and the server cannot name the cause.
	cfg := newMutualConfig(own, pool)
	cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &own, nil }
	return cfg, nil
}

func deriveKeys(secret string) (ca CA, gossipKey []byte, err error) {
	stretched, err := pbkdf2.Key(sha256.New, secret, []byte(secretSalt), secretRounds, sha256.Size)
	if err != nil {
		return CA{}, nil, err
	}

	seed, err := hkdf.Expand(sha256.New, stretched, caKeyInfo, ed25519.SeedSize)
	if err != nil {
		return CA{}, nil, err
	}

	gossipKey, err = hkdf.Expand(sha256.New, stretched, gossipKeyInfo, 32)
	if err != nil {
		return CA{}, nil, err
	}

	template := x509.Certificate{
		Subject:        pkix.Name{OrganizationalUnit: []string{secretUnit}},
		MaxPathLenZero: true, // StillAccept relies on it
	}
	ca, err = FixedCA(template, ed25519.NewKeyFromSeed(seed))
	return ca, gossipKey, err
}

// issueCertificate signs a new key with the first secret. The certificate never expires, so clocks do not matter; an
// expiry would not hinder a holder of the secret anyway.
func (s *Secrets) issueCertificate(name string) (tls.Certificate, error) {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("certs: generating a key: %w", err)
	}

	template := newTemplate(name)
	template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	if manifest.DNSSubdomain(name) == "" {
		template.DNSNames = []string{name}
	}

	der, err := s.cas[0].Sign(template, Forever(), public)
	if err != nil {
		return tls.Certificate{}, err
	}

	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: &holderKey{private, s}}, nil
}

// GossipKeys returns a key for AES-256 for each secret, in their order. The caller must not change the keys.
func (s *Secrets) GossipKeys() [][]byte { return s.gossipKeys }

// StillAccept reports whether a certificate that a handshake has verified comes from one of these secrets. A secret's
// CA allows no intermediates, so the issuer's name in such a certificate is true.
func (s *Secrets) StillAccept(verified *x509.Certificate) bool {
	return slices.ContainsFunc(s.cas, func(ca CA) bool {
		return bytes.Equal(ca.Certificate.RawSubject, verified.RawIssuer)
	})
}

// fingerprints names the secrets in the log. They tell no more than the certificates do.
func (s *Secrets) fingerprints() (all []string) {
	for _, ca := range s.cas {
		all = append(all, string(ca.Certificate.SubjectKeyId[:8]))
	}
	return all
}

// HasSecret reports whether cfg, which may be nil, comes from [FromSecret] or [LoadSecret].
func HasSecret(cfg *tls.Config) bool { return secretsIn(cfg) != nil }

func secretsIn(cfg *tls.Config) *Secrets {
	if cfg == nil || len(cfg.Certificates) == 0 {
		return nil
	}
	if key, ok := cfg.Certificates[0].PrivateKey.(*holderKey); ok {
		return key.secrets
	}
	return nil
}

// CurrentSecrets returns the secrets that a new connection would use, or nil if there are none. CurrentSecrets may read
// a file. The result is the same pointer until the secrets change.
func CurrentSecrets(cfg *tls.Config) *Secrets {
	if !HasSecret(cfg) {
		return nil
	}

	current, err := Dialling(cfg, nil, "")
	if err != nil { // the handshakes have the same error, and report it
		return nil
	}

	return secretsIn(current)
}

// FollowSecrets calls use with the current secrets once a second, until stop is closed. FollowSecrets returns at once
// if cfg has no secrets that can change.
func FollowSecrets(cfg *tls.Config, stop <-chan struct{}, use func(*Secrets)) {
	if !HasSecret(cfg) || cfg.GetConfigForClient == nil {
		return
	}

	for {
		select {
		case <-stop:
			return
		case <-time.After(reloadInterval):
		}

		if secrets := CurrentSecrets(cfg); secrets != nil {
			use(secrets)
		}
	}
}
