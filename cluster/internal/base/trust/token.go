// Package trust has what a cluster with an authority of its own is made of: tokens, the authority, and the grants that
// say which keys are admitted. It does no I/O but in transactions.
package trust

import (
	"crypto/ed25519"
	"crypto/rand"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/manifest"
)

// Role is state.Role.
type Role = string

// The roles.
const (
	Server Role = "server"
	Worker Role = "worker"
	Client Role = "client"
)

// Token is a private key, with the public key of the authority that knows it. Its holder proves it in a TLS handshake,
// so it is never sent anywhere, and nothing in the store or in a backup can take its place.
type Token struct {
	Role      Role
	Authority ed25519.PublicKey
	Key       ed25519.PrivateKey
}

const (
	tokenPrefix   = "clusterparts."
	maxTokenBytes = 256
)

// NewToken makes a token with a new key.
func NewToken(role Role, authority ed25519.PublicKey) Token {
	return Token{role, authority, NewKey()}
}

// NewKey returns a random key.
func NewKey() ed25519.PrivateKey {
	_, key, _ := ed25519.GenerateKey(rand.Reader) // it never fails
	return key
}

// ID returns the KeyID under which the token has its grant.
func (t Token) ID() string {
	if t.Role == Founder {
		return t.JoinToken(Server).ID()
	}
	return KeyID(PublicKey(t.Key))
}

// Encode returns the token's text. Its checksum tells a slip in copying from a token of another cluster.
func (t Token) Encode() string {
	body := slices.Concat([]byte(t.Authority), t.Key.Seed())
	body = binary.BigEndian.AppendUint32(body, crc32.ChecksumIEEE(append([]byte(t.Role), body...)))
	return tokenPrefix + t.Role + "." + base64.RawURLEncoding.EncodeToString(body)
}

// ParseToken undoes Encode. It ignores what a file has around a line. Its error quotes nothing of the text.
func ParseToken(text string) (Token, error) {
	if len(text) > maxTokenBytes {
		return Token{}, errors.New("is too long for a token")
	}

	decoded, err := manifest.DecodeText([]byte(text))
	if err != nil {
		return Token{}, errors.New("is not text")
	}

	text = strings.Trim(string(decoded), " \t\n")
	rest, isToken := strings.CutPrefix(text, tokenPrefix)
	if !isToken {
		return Token{}, errors.New(`is no token: those begin with "` + tokenPrefix + `"`)
	}

	role, encoded, _ := strings.Cut(rest, ".")
	if body, _ := base64.RawURLEncoding.DecodeString(encoded); len(body) >= ed25519.PublicKeySize+ed25519.SeedSize {
		authority, seed := body[:ed25519.PublicKeySize], body[ed25519.PublicKeySize:][:ed25519.SeedSize]
		if t := (Token{role, authority, ed25519.NewKeyFromSeed(seed)}); t.Encode() == text {
			return t, nil
		}
	}

	return Token{}, errors.New("is cut short or mistyped")
}

// PublicKey returns the public half of a key.
func PublicKey(key ed25519.PrivateKey) ed25519.PublicKey { return key.Public().(ed25519.PublicKey) }

// KeyID names a key in 26 lower-case letters and digits.
func KeyID(key ed25519.PublicKey) string { return certs.KeyID(key) }
