package authn

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"
	"k8s.io/apimachinery/pkg/types"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/raftstore"
)

// storedIssuer is Kubernetes' name for the issuer of the tokens in Secrets. Those who verify tokens by the cluster's
// public key expect another issuer, and so refuse a token that never expires and whose end they would not learn of.
const storedIssuer = "kubernetes/serviceaccount"

// storedClaims are those of a token that is stored in a Secret. All but the last are Kubernetes', and Vault reads them.
type storedClaims struct {
	Namespace   string    `json:"kubernetes.io/serviceaccount/namespace,omitempty"`
	AccountName string    `json:"kubernetes.io/serviceaccount/service-account.name,omitempty"`
	AccountUID  types.UID `json:"kubernetes.io/serviceaccount/service-account.uid,omitempty"`
	SecretName  string    `json:"kubernetes.io/serviceaccount/secret.name,omitempty"`
	SecretUID   types.UID `json:"clusterparts.github.io/secret.uid,omitempty"`
}

func (c storedClaims) holder() Holder {
	return Holder{
		Namespace: c.Namespace,
		Account:   Ref{c.AccountName, c.AccountUID},
		Secret:    Ref{c.SecretName, c.SecretUID},
	}
}

// StoredToken returns a token for the API that does not expire. It is valid while the holder's Secret has it under the
// key "token".
func (i *Issuer) StoredToken(ctx context.Context, h Holder) (string, error) {
	return i.signClaims(ctx, claims{
		Claims: jwt.Claims{
			Issuer:  storedIssuer,
			Subject: AccountUser(h.Namespace, h.Account.Name).Name,
			ID:      rand.Text(),
		},
		storedClaims: storedClaims{h.Namespace, h.Account.Name, h.Account.UID, h.Secret.Name, h.Secret.UID},
	})
}

// ClaimedHolder returns whose a stored token says that it is, or the zero Holder. It verifies nothing.
func ClaimedHolder(token string) Holder {
	var c storedClaims
	parsed, err := jwt.ParseSigned(token, []jose.SignatureAlgorithm{jose.ES256})
	if err != nil || parsed.UnsafeClaimsWithoutVerification(&c) != nil {
		return Holder{}
	}
	return c.holder()
}

// secretBinding ties a token to the content of its Secret.
type secretBinding struct {
	secret    string // namespace/name
	sum       [sha256.Size]byte
	confirmed atomic.Uint64 // the newest revision of the rows when the token was last found valid
}

var never = time.Date(9999, time.January, 1, 0, 0, 0, 0, time.UTC)

func (c claims) toStoredCredential(token string) *Credential {
	found := &Credential{
		User:       AccountUser(c.Namespace, c.AccountName),
		Ends:       never,
		isForAPI:   true,
		revocation: c.Revocation,
		bound:      c.holder().listBindings(),
		stored:     &secretBinding{secret: c.Namespace + "/" + c.SecretName, sum: sha256.Sum256([]byte(token))},
	}

	found.User.UID = string(c.AccountUID)
	return found
}

// checkStored follows the check of a credential's bindings.
func (i *Issuer) checkStored(ctx context.Context, c *Credential) error {
	// A finalizer must not keep alive a token that has no other end.
	newest := raftstore.Revision(0)
	for _, b := range c.bound {
		rev, err := i.checkNotDeleted(ctx, b)
		if err != nil {
			return err
		}
		newest = max(newest, rev)
	}

	if newest == c.stored.confirmed.Load() {
		return nil
	}

	row, err := i.Secrets.Get(ctx, c.stored.secret, raftstore.Local())
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return fmt.Errorf("reading the Secret of a token: %w", err)
	}
	if sha256.Sum256(row.Value.Data["token"]) != c.stored.sum {
		return invalid("its Secret no longer has it")
	}

	c.stored.confirmed.Store(newest)
	return nil
}

// checkNotDeleted returns the revision of an object's row, unless the object is being deleted.
func (i *Issuer) checkNotDeleted(ctx context.Context, b *binding) (raftstore.Revision, error) {
	row, err := i.Store.Get(ctx, b.prefix+b.key, raftstore.Local())
	if errors.Is(err, raftstore.ErrNotFound) {
		return 0, invalid("its " + b.kind + " is gone")
	}
	if err != nil {
		return 0, err
	}

	side, err := i.Store.Get(ctx, storage.SidePrefix+b.prefix+b.key, raftstore.Local())
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return 0, err
	}
	if storage.IsBeingDeleted(row, side) {
		return 0, invalid("its " + b.kind + " is being deleted")
	}

	return row.Mod, nil
}
