package trust

import (
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Founder is the role of a founding token, which is made before its cluster. The token's key is that of the first
// generation of the cluster's authority. No grant has this role.
const Founder Role = "founder"

// MaxTokenLife is the longest time for which a token is valid.
const MaxTokenLife = 10 * 365 * 24 * time.Hour

// foundingUnit marks the certificate of a generation whose key is a founding token.
const foundingUnit = "founding"

// NewFoundingToken makes a founding token with a new key.
func NewFoundingToken() Token {
	key := NewKey()
	return Token{Role: Founder, Authority: PublicKey(key), Key: key}
}

// JoinToken returns the ordinary token of a role that follows from a founding token. The founding token cannot be
// computed from the result.
func (t Token) JoinToken(role Role) Token {
	mac := hmac.New(sha256.New, t.Key.Seed())
	mac.Write([]byte("clusterparts join token for a " + role))

	return Token{Role: role, Authority: t.Authority, Key: ed25519.NewKeyFromSeed(mac.Sum(nil))}
}

// FoundingAuthority returns the first generation that a founding token stands for.
func (t Token) FoundingAuthority() (*Authority, error) {
	template := x509.Certificate{Subject: pkix.Name{OrganizationalUnit: []string{foundingUnit}}}
	ca, err := certs.FixedCA(template, t.Key)
	if err != nil {
		return nil, fmt.Errorf("cluster: making the authority of a founding token: %w", err)
	}

	return &Authority{Lineage: Lineage{ca.Certificate.Raw}, Certificate: ca.Certificate, Key: t.Key}, nil
}

// IsFounding reports whether the authority's key is a founding token. A nil authority has no key.
func (a *Authority) IsFounding() bool {
	return a != nil && slices.Contains(a.Certificate.Subject.OrganizationalUnit, foundingUnit)
}

// FoundingToken undoes [Token.FoundingAuthority].
func (a *Authority) FoundingToken() Token {
	return Token{Role: Founder, Authority: PublicKey(a.Key), Key: a.Key}
}

// PutJoinTokensTx stores the grants of the tokens that follow from a founding token.
func PutJoinTokensTx(tx *raftstore.Tx, founding Token, now time.Time) {
	grant := Grant{Role: Server, Token: true, Created: now.UTC(), Expires: now.UTC().Add(MaxTokenLife)}
	PutGrantTx(tx, founding.JoinToken(Server).ID(), grant)

	grant.Role = Worker
	WorkerGrant{Grant: grant, ID: founding.JoinToken(Worker).ID()}.PutTx(tx)
}
