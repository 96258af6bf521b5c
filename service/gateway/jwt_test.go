package gateway_test

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"

	"github.com/clusterparts/clusterparts/service/gateway"
)

type tokenKey struct {
	jose.JSONWebKey
	algorithm jose.SignatureAlgorithm
}

// tokenClaims are added to those of a token for ann that is valid for an hour. Nil removes a claim.
type tokenClaims map[string]any

func newTokenKey(id string) tokenKey {
	_, private, _ := ed25519.GenerateKey(nil)
	return tokenKey{jose.JSONWebKey{Key: private, KeyID: id}, jose.EdDSA}
}

func encodeKeySet(keys ...tokenKey) []byte {
	var set jose.JSONWebKeySet
	for _, k := range keys {
		if _, isSecret := k.Key.([]byte); !isSecret {
			k.JSONWebKey = k.Public()
		}
		set.Keys = append(set.Keys, k.JSONWebKey)
	}
	return must(json.Marshal(set))
}

func (k tokenKey) staticJWT(more ...tokenKey) *gateway.JWT {
	return &gateway.JWT{Issuer: "issuer", Audiences: []string{"shop"}, Keys: encodeKeySet(append(more, k)...)}
}

// bearer returns the header with a signed token.
func (k tokenKey) bearer(changes tokenClaims) string {
	claims := tokenClaims{"iss": "issuer", "aud": "shop", "sub": "ann", "exp": time.Now().Add(time.Hour).Unix()}
	maps.Copy(claims, changes)
	maps.DeleteFunc(claims, func(_ string, v any) bool { return v == nil })
	signer := must(jose.NewSigner(jose.SigningKey{Algorithm: k.algorithm, Key: k.JSONWebKey}, nil))
	return "Authorization: Bearer " + must(must(signer.Sign(must(json.Marshal(claims)))).CompactSerialize())
}

func guardedBy(auth *gateway.Auth, name string, matches ...gateway.Match) gateway.Route {
	route := saying(name, matches...)
	route.Auth = auth
	return route
}

func TestTokensMustBeValidAndMeantForTheRoute(t *testing.T) {
	inLab(t, func(l *lab) {
		key := newTokenKey("k")
		l.serve(guardedBy(&gateway.Auth{JWT: key.staticJWT()}, "in"))

		in := func(d time.Duration) int64 { return time.Now().Add(d).Unix() }
		for want, all := range map[string][]tokenClaims{
			"in": {nil, {"aud": []string{"other", "shop"}}, {"exp": in(-59 * time.Second)}, {"nbf": in(59 * time.Second)}, {"sub": nil}},
			"401": {
				{"exp": in(-61 * time.Second)},
				{"exp": nil},
				{"exp": "never"},
				{"nbf": in(61 * time.Second)},
				{"iss": "other"},
				{"iss": nil},
				{"aud": "other"},
				{"aud": nil},
				{"aud": nil, "AUD": "shop"},
				{"iss": "other", "iſſ": "issuer"},
				{"exp": nil, "Exp": in(time.Hour)},
			},
		} {
			for _, claims := range all {
				expect(l, string(must(json.Marshal(claims))), l.get("/", key.bearer(claims)).verdict(), want)
			}
		}

		header := key.bearer(nil)
		expect(l, "scheme in lower case", l.get("/", strings.Replace(header, "Bearer", "bearer", 1)).verdict(), "in")
		expect(l, "two headers", l.get("/", header, "Authorization: Bearer other").verdict(), "401")
		time.Sleep(62 * time.Minute)
		got := l.get("/", header)
		expect(l, "the same token later", got.text, "Unauthorized\n")
		expectHeaders(l, got.Header, `Www-Authenticate: Bearer realm="restricted", error="invalid_token"`)
	})
}

func TestForgedTokensAreRefused(t *testing.T) {
	inLab(t, func(l *lab) {
		private := must(rsa.GenerateKey(rand.Reader, 1024)) // small, to be quick
		key := tokenKey{jose.JSONWebKey{Key: private, KeyID: "rsa"}, jose.RS256}
		curve := tokenKey{jose.JSONWebKey{Key: must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))}, jose.ES256}
		secret := tokenKey{
			jose.JSONWebKey{Key: []byte(strings.Repeat("s", 64)), KeyID: "hmac", Algorithm: "HS256"},
			jose.HS256,
		}
		forEncryption := newTokenKey("enc")
		forEncryption.Use = "enc"
		l.serve(guardedBy(&gateway.Auth{JWT: key.staticJWT(curve, secret, forEncryption)}, "in"))

		for _, k := range []tokenKey{key, curve, secret} {
			expect(l, string(k.algorithm), l.get("/", k.bearer(nil)).verdict(), "in")
		}

		public := must(x509.MarshalPKIXPublicKey(&private.PublicKey))
		asSecret := func(secret []byte) string {
			return tokenKey{jose.JSONWebKey{Key: secret, KeyID: "rsa"}, jose.HS256}.bearer(nil)
		}

		genuine := strings.Split(key.bearer(nil), ".")
		other := strings.Split(key.bearer(tokenClaims{"sub": "root"}), ".")
		for what, header := range map[string]string{
			"the public key as a secret":   asSecret(public),
			"its PEM as a secret":          asSecret(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: public})),
			"no algorithm":                 "Authorization: Bearer " + base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"none"}`)) + "." + genuine[1] + ".",
			"not the key's algorithm":      tokenKey{secret.JSONWebKey, jose.HS512}.bearer(nil),
			"another key with the same id": newTokenKey("rsa").bearer(nil),
			"a key for encryption":         forEncryption.bearer(nil),
			"another payload":              genuine[0] + "." + other[1] + "." + genuine[2],
			"no signature":                 genuine[0] + "." + genuine[1] + ".",
			"no token":                     "Authorization: Bearer",
		} {
			expect(l, what, l.get("/", header).verdict(), "401")
		}
	})
}

func TestScopesAndClaimsAreRequired(t *testing.T) {
	inLab(t, func(l *lab) {
		key := newTokenKey("k")
		l.serve(
			guardedBy(&gateway.Auth{JWT: key.staticJWT(), Scopes: []string{"read", "write"}},
				"scoped", under("/scopes")...),
			guardedBy(&gateway.Auth{JWT: key.staticJWT(), Claims: map[string][]string{
				"realm.roles": {"admin", "owner"}, "https://shop.test/level": {"10000000000000001", "true"},
			}}, "in"),
		)

		const level = "https://shop.test/level"
		owner := tokenClaims{"roles": []string{"user", "owner"}}
		for _, c := range []struct {
			path, want string
			claims     tokenClaims
		}{
			{"/scopes", "scoped", tokenClaims{"scope": "write other read"}},
			{"/scopes", "scoped", tokenClaims{"scp": []string{"read", "write"}}},
			{"/scopes", "403", tokenClaims{"scope": "read writer"}},
			{"/scopes", "403", nil},
			{"/", "in", tokenClaims{"realm": owner, level: int64(10000000000000001)}},
			{"/", "in", tokenClaims{"realm": owner, level: true}},
			{"/", "403", tokenClaims{"realm": owner, level: int64(10000000000000000)}},
			{"/", "403", tokenClaims{"realm": owner}},
			{"/", "403", tokenClaims{"realm": "owner", level: true}},
		} {
			expect(l, string(must(json.Marshal(c.claims))), l.get(c.path, key.bearer(c.claims)).verdict(), c.want)
		}
	})
}

func TestBackendGetsOnlyVerifiedClaims(t *testing.T) {
	inLab(t, func(l *lab) {
		key, web := newTokenKey("k"), l.startWitness("web")
		tokens := key.staticJWT()
		tokens.ConsumerClaim, tokens.ClaimHeaders = "azp", map[string]string{"groups": "X-Groups", "email": "X-Email"}
		l.open(gateway.Config{}, gateway.Spec{
			Consumers: []gateway.Consumer{{Name: "app", APIKeys: []string{"secret"}}},
			Routes: []gateway.Route{
				{Name: "r", Backends: to(web.addr), Auth: &gateway.Auth{JWT: tokens, APIKeyHeader: "Key"}},
			},
		})

		forged := []string{"X-Groups: root", "X-Email: root", "X_email: root", "X-Consumer: root"}
		header := key.bearer(tokenClaims{"azp": "app", "groups": []string{"a", "b"}})
		l.get("/", append(forged, header)...)
		expectHeaders(l, web.last(l).Header, "X-Groups: a,b", "X-Email: ", "X_email: ", "X-Consumer: app", header)
		l.get("/", key.bearer(tokenClaims{"azp": " root", "email": "a\r\nX-Groups: root"}))
		expectHeaders(l, web.last(l).Header, "X-Groups: ", "X-Email: ", "X-Consumer: ")
		l.get("/", append(forged, "Key: secret")...)
		expectHeaders(l, web.last(l).Header, "X-Groups: ", "X-Email: ", "X-Consumer: app")
		expect(l, "a key, and a token in disguise",
			l.get("/", "Key: secret", "Authorization: Bearer\tunverified").verdict(), "401")
	})
}

func TestClaimsMayHaveDotsInTheirNames(t *testing.T) {
	inLab(t, func(l *lab) {
		key := newTokenKey("k")
		l.serve(guardedBy(&gateway.Auth{JWT: key.staticJWT(), Claims: map[string][]string{
			"kubernetes.io.namespace": {"ci"}, "https://shop.test/claims.role": {"admin"},
		}}, "in"))
		claims := tokenClaims{
			"kubernetes.io":            tokenClaims{"namespace": "ci"},
			"https://shop.test/claims": tokenClaims{"role": "admin"},
		}
		expect(l, "with both", l.get("/", key.bearer(claims)).verdict(), "in")
		claims["kubernetes.io"] = tokenClaims{"namespace": "other"}
		expect(l, "from another namespace", l.get("/", key.bearer(claims)).verdict(), "403")
	})
}

func TestTokenWithoutAudienceNeedsThatChoice(t *testing.T) {
	inLab(t, func(l *lab) {
		key := newTokenKey("k")
		either, none := key.staticJWT(), key.staticJWT()
		either.NoAudience, none.NoAudience, none.Audiences = true, true, nil
		l.serve(guardedBy(&gateway.Auth{JWT: either}, "either"),
			guardedBy(&gateway.Auth{JWT: none}, "none", under("/none")...))
		for audience, want := range map[any]string{nil: "either none", "shop": "either 401", "other": "401 401"} {
			header := key.bearer(tokenClaims{"aud": audience})
			expect(l, "verdicts", l.get("/", header).verdict()+" "+l.get("/none", header).verdict(), want)
		}
	})
}

func TestMissingScopeIsNamedToTheClient(t *testing.T) {
	inLab(t, func(l *lab) {
		key := newTokenKey("k")
		l.serve(guardedBy(&gateway.Auth{JWT: key.staticJWT(), Scopes: []string{"read", "write"}}, "in"))
		expectHeaders(l, l.get("/", key.bearer(nil)).Header,
			`Www-Authenticate: Bearer realm="restricted", error="insufficient_scope", scope="read write"`)
	})
}
