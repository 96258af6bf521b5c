package scenarios

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log"
	"maps"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"

	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

type idClaims = map[string]any

// idProvider is an OpenID provider beside a cluster.
type idProvider struct {
	cluster *servertest.Cluster
	network *memnet.Net
	url     string
	ca      []byte
	key     jose.JSONWebKey

	answers  sync.Map // by path: a text, or an http.Handler
	requests atomic.Int64
}

func withProvider(t *testing.T, test func(*testing.T, *idProvider)) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		p := &idProvider{cluster: c, network: memnet.New(memnet.Config{})}
		t.Cleanup(func() { p.network.Close() })
		host := p.network.Host("provider")
		p.url = "https://" + host.Addr().String()

		key := rowsMust(certs.NewKey())
		nextYear := time.Now().AddDate(1, 0, 0)
		template := &x509.Certificate{IPAddresses: []net.IP{host.Addr().AsSlice()}, NotAfter: nextYear}
		der := rowsMust(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key))
		p.ca = certs.EncodeCertificate(der)

		server := &http.Server{Handler: p, ErrorLog: log.New(t.Output(), "", 0)}
		secure := &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}}
		go server.Serve(tls.NewListener(rowsMust(host.Listen(t.Context(), "tcp", ":443")), secure))
		go server.Serve(rowsMust(host.Listen(t.Context(), "tcp", ":80")))
		t.Cleanup(func() { server.Close() })

		p.answers.Store(issuerDocument, discoveryDocument(p.url, p.url+"/keys"))
		p.rotateKey()
		test(t, p)
	})
}

func discoveryDocument(issuer, keysURL string) string {
	return fmt.Sprintf(`{"issuer": %q, "jwks_uri": %q}`, issuer, keysURL)
}

func (p *idProvider) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	p.requests.Add(1)
	stored, _ := p.answers.Load(r.URL.Path)
	switch answer := stored.(type) {
	case string:
		io.WriteString(w, answer)
	case http.Handler:
		answer.ServeHTTP(w, r)
	}
}

func (p *idProvider) rotateKey() {
	p.key = jose.JSONWebKey{Key: rowsMust(rsa.GenerateKey(rand.Reader, 1024)), KeyID: rand.Text()}
	p.answers.Store("/keys", string(kube.Encode(jose.JSONWebKeySet{Keys: []jose.JSONWebKey{p.key.Public()}})))
}

// serve opens an API server that trusts the provider.
func (p *idProvider) serve(o apiserver.OIDC) *servertest.Client {
	o.IssuerURL, o.ClientID, o.CA = p.url, "kubectl", p.ca
	return servertest.Serve(p.cluster.T, p.cluster.Node("n1"), func(cfg *apiserver.Config) {
		cfg.OIDC, cfg.Network = &o, p.network.Host("api")
	})
}

func (p *idProvider) issue(changes idClaims) string { return p.sign(jose.RS256, p.key, changes) }

func (p *idProvider) sign(algorithm jose.SignatureAlgorithm, key any, changes idClaims) string {
	now := time.Now().Unix()
	claims := idClaims{"iss": p.url, "aud": "kubectl", "sub": "ann", "iat": now, "exp": now + 3600}
	maps.Copy(claims, changes)

	signer := rowsMust(jose.NewSigner(jose.SigningKey{Algorithm: algorithm, Key: key}, nil))
	return rowsMust(jwt.Signed(signer).Claims(claims).Serialize())
}

func TestOIDCMapsClaims(t *testing.T) {
	withProvider(t, func(t *testing.T, p *idProvider) {
		byDefault := p.serve(apiserver.OIDC{})
		plain := p.serve(apiserver.OIDC{UsernamePrefix: "-", GroupsClaim: "teams"})
		byMail := p.serve(apiserver.OIDC{UsernameClaim: "email", GroupsClaim: "teams", GroupsPrefix: "id:"})
		strict := p.serve(apiserver.OIDC{UsernamePrefix: "sys", RequiredClaims: map[string]string{"hd": "a"}})

		now := time.Now().Unix()
		for _, row := range []struct {
			server       *servertest.Client
			claims       idClaims
			user, groups string // without a user the token is refused
		}{
			{byDefault, idClaims{"groups": "a", "": "a"}, p.url + "#ann", ""},
			{plain, idClaims{"aud": []string{"x", "kubectl"}, "teams": "a", "nbf": now + 60}, "ann", "a "},
			{plain, idClaims{"teams": []string{"system:masters", " system:masters", "", "b"}}, "ann", "b "},
			{byMail, idClaims{"email": "a@b", "teams": []string{"a", "b"}}, "a@b", "id:a id:b "},
			{byMail, idClaims{"email": "a@b", "email_verified": true}, "a@b", ""},
			{strict, idClaims{"hd": "a", "email_verified": false}, "sysann", ""},

			{byMail, idClaims{"email": "a@b", "email_verified": false}, "", ""},
			{byMail, idClaims{"email": "a@b", "email_verified": "true"}, "", ""},
			{byMail, nil, "", ""},
			{strict, nil, "", ""},
			{strict, idClaims{"hd": []string{"a"}}, "", ""},
			{strict, idClaims{"hd": "a", "sub": "tem:admin"}, "", ""},
			{plain, idClaims{"sub": robotUser}, "", ""},
			{plain, idClaims{"sub": "a\nb"}, "", ""},
			{plain, idClaims{"sub": strings.Repeat("a", 513)}, "", ""},
			{plain, idClaims{"teams": []any{1}}, "", ""},
			{plain, idClaims{"iss": p.url + "/"}, "", ""},
			{plain, idClaims{"aud": "other"}, "", ""},
			{plain, idClaims{"exp": now - 1}, "", ""},
			{plain, idClaims{"exp": nil}, "", ""},
			{plain, idClaims{"nbf": now + 600}, "", ""},
			{plain, idClaims{"large": strings.Repeat("a", 64<<10)}, "", ""},
		} {
			token := p.issue(row.claims)
			expectUser(row.user, withBearer(row.server, token))
			if row.user != "" {
				wantAt(t, row.server.Do("POST", accessTokens, "spec: {token: "+token+"}"),
					"status.user.username", row.user, "status.user.groups", "["+row.groups+"system:authenticated]")
			}
		}
	})
}

func TestOIDCChecksSignatures(t *testing.T) {
	withProvider(t, func(t *testing.T, p *idProvider) {
		server := p.serve(apiserver.OIDC{UsernamePrefix: "-", Algorithms: []string{"PS256"}})
		expectUser("ann", withBearer(server, p.sign(jose.PS256, p.key, nil)))

		other := jose.JSONWebKey{Key: rowsMust(rsa.GenerateKey(rand.Reader, 1024)), KeyID: p.key.KeyID}
		unsigned := "eyJhbGciOiJub25lIn0." + strings.Split(p.issue(nil), ".")[1] + "."
		for _, token := range []string{
			p.issue(nil), p.sign(jose.PS256, other, nil), p.sign(jose.HS256, kube.Encode(p.key.Public()), nil), unsigned,
		} {
			expectUser("", withBearer(server, token))
		}
	})
}

func TestOIDCFollowsTheProvidersKeys(t *testing.T) {
	withProvider(t, func(t *testing.T, p *idProvider) {
		server := p.serve(apiserver.OIDC{UsernamePrefix: "-"})
		first := withBearer(server, p.issue(nil))
		expectUser("ann", first)

		time.Sleep(time.Minute)
		p.rotateKey()
		second := withBearer(server, p.issue(nil))
		expectUser("ann", second)

		before := p.requests.Load()
		for range 25 {
			expectUser("", first)
			time.Sleep(time.Second)
		}
		if n := p.requests.Load() - before; n != 4 {
			t.Errorf("an unknown key has caused %d requests in 25 s; want two fetches", n)
		}

		p.answers.Store("/keys", http.NotFoundHandler())
		time.Sleep(20 * time.Minute)
		expectUser("ann", second)

		// The key is withdrawn, and no token names its successor.
		p.rotateKey()
		time.Sleep(time.Minute)
		second.Try("POST", accessWhoAmI, "{}")
		time.Sleep(time.Second)
		expectUser("", second)
	})
}

func TestOIDCOutlastsAFaultyProvider(t *testing.T) {
	withProvider(t, func(t *testing.T, p *idProvider) {
		good := discoveryDocument(p.url, p.url+"/keys")
		insecure := strings.Replace(p.url, "https", "http", 1)
		p.answers.Store("/moved", good)
		p.answers.Store(issuerDocument, http.NotFoundHandler())

		server := p.serve(apiserver.OIDC{UsernamePrefix: "-"})
		ann := withBearer(server, p.issue(nil))
		bob := withBearer(server, rowsMust(server.Server.Token(t.Context(), apiserver.User{Name: "bob"}, time.Hour)))

		for _, answer := range []any{
			http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }),
			http.RedirectHandler(insecure+"/moved", http.StatusFound),
			http.RedirectHandler(issuerDocument, http.StatusFound),
			discoveryDocument(p.url+"/other", p.url+"/keys"),
			discoveryDocument(p.url, insecure+"/keys"),
			good + strings.Repeat(" ", 1<<20),
			"<html>",
		} {
			p.answers.Store(issuerDocument, answer)
			time.Sleep(time.Minute)
			ann.Refused(503, "cannot be verified now", "POST", accessWhoAmI, "{}")
			expectUser("bob", bob)
		}

		p.answers.Store(issuerDocument, http.RedirectHandler("/moved", http.StatusFound))
		time.Sleep(11 * time.Second)
		expectUser("ann", ann)

		p.ca = rowsMust(server.Server.CA(t.Context()))
		distrustful := withBearer(p.serve(apiserver.OIDC{}), p.issue(nil))
		distrustful.Refused(503, "cannot be verified now", "POST", accessWhoAmI, "{}")
	})
}

func TestOIDCLoginsEnd(t *testing.T) {
	withProvider(t, func(t *testing.T, p *idProvider) {
		server := p.serve(apiserver.OIDC{UsernamePrefix: "-"})
		ann := withBearer(server, p.issue(nil))
		ann.Refused(403, "cannot list", "GET", accessMaps, "")
		server.Do("POST", accessRBAC+"clusterrolebindings",
			"{metadata: {name: a}, roleRef: {kind: ClusterRole, name: cluster-admin}, subjects: [{kind: User, name: ann}]}")

		brief := withBearer(server, p.issue(idClaims{"exp": time.Now().Unix() + 30}))
		expectStreamToLast(brief, 28*time.Second, 31*time.Second, func() {})

		expectStreamToLast(ann, 0, 11*time.Second, func() {
			if err := server.Server.Revoke(t.Context(), "ann"); err != nil {
				t.Fatal(err)
			}
		})
		expectUser("", ann, withBearer(server, p.issue(idClaims{"iat": nil})))
		expectUser("ann", withBearer(server, p.issue(nil)))
	})
}

func TestOpenRefusesBadSettingsOfOIDC(t *testing.T) {
	_, err := apiserver.Open(apiserver.Config{OIDC: &apiserver.OIDC{
		IssuerURL:      "http://a.example",
		CA:             []byte("ca.pem"),
		UsernamePrefix: "system:",
		GroupsPrefix:   " ",
		RequiredClaims: map[string]string{"": "a"},
		Algorithms:     []string{"RS256", "HS256"},
	}})

	var fields []string
	for _, fault := range kube.FieldErrors(err) {
		fields = append(fields, strings.TrimPrefix(fault.Field, "OIDC."))
	}

	const want = "Node IssuerURL ClientID CA UsernamePrefix GroupsPrefix RequiredClaims Algorithms[1]"
	if strings.Join(fields, " ") != want {
		t.Errorf("got %v, want errors for %s", err, want)
	}
}
