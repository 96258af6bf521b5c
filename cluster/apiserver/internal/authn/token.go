package authn

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/pki"
	"github.com/clusterparts/clusterparts/raftstore"
)

type claims struct {
	jwt.Claims
	Revocation raftstore.Revision `json:"revocation,omitempty"`
	Holder     *Holder            `json:"kubernetes.io,omitempty"`

	UID    string              `json:"uid,omitempty"`
	Groups []string            `json:"groups,omitempty"`
	Extra  map[string][]string `json:"extra,omitempty"`
}

// UserToken returns a token that is only for the API.
func (i *Issuer) UserToken(ctx context.Context, u kube.User, ends time.Time) (string, error) {
	return i.signClaims(ctx, claims{
		Claims: jwt.Claims{Subject: u.Name, Audience: []string{i.URL}},
		UID:    u.UID,
		Groups: u.Groups,
		Extra:  u.Extra,
	}, ends)
}

// AccountToken returns one with the claims that Kubernetes' have.
func (i *Issuer) AccountToken(ctx context.Context, h Holder, audiences []string, ends time.Time) (string, error) {
	return i.signClaims(ctx, claims{
		Claims: jwt.Claims{Subject: AccountUser(h.Namespace, h.Account.Name).Name, Audience: audiences},
		Holder: &h,
	}, ends)
}

func (i *Issuer) signClaims(ctx context.Context, c claims, ends time.Time) (string, error) {
	a, err := i.Current(ctx)
	if err != nil {
		return "", err
	}

	c.Revocation, err = i.lastRevocation(ctx, c.Subject)
	if err != nil {
		return "", err
	}

	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.ES256, Key: a.TokenKey}, nil)
	if err != nil {
		return "", err
	}

	now := jwt.NewNumericDate(time.Now())
	c.Issuer = i.URL
	c.ID = rand.Text()
	c.IssuedAt = now
	c.NotBefore = now
	c.Expiry = jwt.NewNumericDate(ends)

	// A list also of one, as in Kubernetes.
	return jwt.Signed(signer).Claims(c).Claims(map[string]any{"aud": []string(c.Audience)}).Serialize()
}

// VerifyToken takes one that is for any of the audiences.
func (i *Issuer) VerifyToken(ctx context.Context, token string, audiences ...string) (*Credential, error) {
	found, err := i.verifyOnce(ctx, digest{true, sha256.Sum256([]byte(token))},
		func(a *pki.Authority) (*Credential, error) {
			var c claims
			parsed, err := jwt.ParseSigned(token, []jose.SignatureAlgorithm{jose.ES256})
			if err != nil || parsed.Claims(a.TokenKey.Public(), &c) != nil {
				return nil, invalid("it is no token of this cluster")
			}
			if err := c.ValidateWithLeeway(jwt.Expected{Issuer: i.URL}, pki.Skew); err != nil {
				return nil, invalid(err.Error())
			}
			return c.toCredential(), nil
		})

	if err == nil && !slices.ContainsFunc(audiences, jwt.Audience(found.Audiences).Contains) {
		err = invalid("it is for another audience")
	}

	return found, err
}

func (c claims) toCredential() *Credential {
	found := &Credential{
		User:       kube.User{Name: c.Subject, UID: c.UID, Groups: c.Groups},
		Ends:       c.Expiry.Time(),
		Audiences:  c.Audience,
		revocation: c.Revocation,
	}

	extra := map[string][]string{}
	maps.Copy(extra, c.Extra)

	extra[ExtraPrefix+"credential-id"] = []string{"JTI=" + c.ID}
	if c.Holder != nil {
		found.User = AccountUser(c.Holder.Namespace, c.Holder.Account.Name)
		found.bound = c.Holder.listBindings()
		found.User.UID = string(c.Holder.Account.UID)
		for kind, ref := range map[string]Ref{"pod": c.Holder.Pod, "node": c.Holder.Node} {
			if ref.Name != "" {
				extra[ExtraPrefix+kind+"-name"] = []string{ref.Name}
				extra[ExtraPrefix+kind+"-uid"] = []string{string(ref.UID)}
			}
		}
	}

	found.User.Extra = extra
	return found
}

// ServeDiscovery is the kube.Handler of OpenID's two documents, by which others verify tokens.
func (i *Issuer) ServeDiscovery(w http.ResponseWriter, r *http.Request, q *kube.Request) error {
	const keysPath = "/openid/v1/jwks"
	a, err := i.Current(r.Context())
	switch path := strings.TrimSuffix(q.Path, "/"); {
	case err != nil:
		return apierrors.NewServiceUnavailable(err.Error())
	case path == "/.well-known/openid-configuration":
		kube.WriteJSON(w, http.StatusOK, kube.Encode(map[string]any{
			"issuer":                                i.URL,
			"jwks_uri":                              i.URL + keysPath,
			"response_types_supported":              []string{"id_token"},
			"subject_types_supported":               []string{"public"},
			"id_token_signing_alg_values_supported": []string{a.TokenKey.Algorithm},
		}))
	case path == keysPath:
		w.Header().Set("Content-Type", "application/jwk-set+json")
		kube.WriteJSON(w, http.StatusOK, kube.Encode(jose.JSONWebKeySet{Keys: []jose.JSONWebKey{a.TokenKey.Public()}}))
	default:
		return kube.ErrNoRoute
	}

	return nil
}
