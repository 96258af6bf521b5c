package identity

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/mldsa"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/certs"
)

// ErrCertificate means that a certificate is untrusted or belongs to another member, or that only one side uses TLS.
var ErrCertificate = errors.New("membership: certificate refused")

// A proof starts with the binding: the boot's public key and a sequence number. A signature of the binding by the
// certificate's key follows, then the certificate chain, each part with a two-byte length prefix. Among the proofs of
// one boot, the highest sequence number wins.
const (
	maxChain   = 10
	bindingLen = ed25519.PublicKeySize + 8
)

// proofSigningInput is what the certificate's key signs. Its prefix separates it from other uses of that key, such as
// TLS.
func proofSigningInput(cluster, wire string, bound []byte) []byte {
	return slices.Concat([]byte("clusterparts/membership: the key of\x00"+cluster+"\x00"+wire+"\x00"), bound)
}

// createProof binds key to the wire name, signed with cert's private key.
func createProof(cert *tls.Certificate, cluster, wire string, key ed25519.PublicKey, number uint64) ([]byte, error) {
	signer, ok := cert.PrivateKey.(crypto.Signer)
	if !ok || len(cert.Certificate) == 0 {
		return nil, errors.New("membership: no certificate whose key can sign")
	}

	b := binary.BigEndian.AppendUint64(slices.Clone([]byte(key)), number)
	text := proofSigningInput(cluster, wire, b)

	opts := crypto.SignerOpts(crypto.SHA256)
	switch signer.Public().(type) {
	case ed25519.PublicKey, *mldsa.PublicKey: // these sign the text itself
		opts = crypto.Hash(0)
	case *rsa.PublicKey:
		opts = &rsa.PSSOptions{SaltLength: rsa.PSSSaltLengthEqualsHash, Hash: crypto.SHA256}
	}

	if opts.HashFunc() != 0 {
		h := sha256.Sum256(text)
		text = h[:]
	}

	sig, err := signer.Sign(rand.Reader, text, opts)
	if err != nil {
		return nil, fmt.Errorf("membership: signing with the certificate's key: %w", err)
	}

	for _, part := range append([][]byte{sig}, cert.Certificate...) {
		b = append(binary.BigEndian.AppendUint16(b, uint16(len(part))), part...)
	}

	return b, nil
}

// verifyProof returns the key that a proof binds to a wire name, and the proof's sequence number. cfg comes from
// certs.Dialling, so the same certificates are trusted as on a connection.
func verifyProof(
	cfg *tls.Config, cluster, wire string, proof []byte,
) (key ed25519.PublicKey, number uint64, err error) {
	bad := func(err error) (ed25519.PublicKey, uint64, error) {
		return nil, 0, fmt.Errorf("%w: of %s: %w", ErrCertificate, wire, err)
	}

	if len(proof) < bindingLen {
		return bad(errMalformed)
	}

	bound, rest := proof[:bindingLen], proof[bindingLen:]
	var parts [][]byte
	for len(rest) > 0 {
		if len(rest) < 2 || len(rest) < 2+int(binary.BigEndian.Uint16(rest)) || len(parts) > maxChain {
			return bad(errMalformed)
		}
		n := 2 + int(binary.BigEndian.Uint16(rest))
		parts, rest = append(parts, rest[2:n]), rest[n:]
	}

	if len(parts) < 2 {
		return bad(errMalformed)
	}

	var chain []*x509.Certificate
	for _, der := range parts[1:] {
		c, err := x509.ParseCertificate(der)
		if err != nil {
			return bad(err)
		}
		chain = append(chain, c)
	}

	if names := certs.Names(chain[0]); !slices.Contains(names, memberNameOf(wire)) {
		return bad(fmt.Errorf("it was issued to %q", names))
	}
	if err := cfg.VerifyConnection(tls.ConnectionState{
		Version:          tls.VersionTLS13,
		ServerName:       memberNameOf(wire),
		PeerCertificates: chain,
	}); err != nil {
		return bad(err)
	}

	algorithm := signatureAlgorithmOf(chain[0].PublicKey)
	if err := chain[0].CheckSignature(algorithm, proofSigningInput(cluster, wire, bound), parts[0]); err != nil {
		return bad(err)
	}

	key = slices.Clone(bound[:ed25519.PublicKeySize])
	return key, binary.BigEndian.Uint64(bound[ed25519.PublicKeySize:]), nil
}

// signatureAlgorithmOf returns how createProof signs with the private half of a key.
func signatureAlgorithmOf(key crypto.PublicKey) x509.SignatureAlgorithm {
	switch key := key.(type) {
	case ed25519.PublicKey:
		return x509.PureEd25519
	case *ecdsa.PublicKey:
		return x509.ECDSAWithSHA256
	case *rsa.PublicKey:
		return x509.SHA256WithRSAPSS
	case *mldsa.PublicKey:
		switch key.Parameters() {
		case mldsa.MLDSA44():
			return x509.MLDSA44
		case mldsa.MLDSA65():
			return x509.MLDSA65
		case mldsa.MLDSA87():
			return x509.MLDSA87
		}
	}

	return x509.UnknownSignatureAlgorithm
}

var errMalformed = errors.New("malformed proof")

// memberNameOf is the member's name in a wire name.
func memberNameOf(wire string) string {
	name, _, _ := strings.Cut(wire, "~")
	return name
}
