package scenarios

import (
	"cmp"
	"context"
	"encoding/base64"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/coreos/go-oidc"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/apiserver/podtoken"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const (
	issuerDocument = "/.well-known/openid-configuration"
	issuerKeys     = "/openid/v1/jwks"
	innerIssuer    = "https://kubernetes.default.svc.cluster.local"
)

func bindToStrangers(c *servertest.Client, role string) {
	c.Do("POST", accessRBAC+"clusterrolebindings", "{metadata: {generateName: a}, roleRef: {kind: ClusterRole, name: '"+
		role+"'}, subjects: [{kind: Group, name: 'system:unauthenticated'}]}")
}

func withIssuer(issuer apiserver.Issuer) func(*apiserver.Config) {
	return func(cfg *apiserver.Config) { cfg.Issuer = issuer }
}

func TestOnlyTheIssuersDocumentsOpenToStrangers(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		stranger := c.As()
		stranger.Refused(401, "Unauthorized", "GET", issuerKeys, "")
		stranger.Refused(401, "Unauthorized", "GET", issuerDocument, "")

		bindToStrangers(c.Client, "system:service-account-issuer-discovery")
		wantAt(t, stranger.Get(issuerDocument), "issuer", innerIssuer, "jwks_uri", innerIssuer+issuerKeys)
		wantAt(t, stranger.Get(issuerKeys), "keys.0.crv", "P-256", "keys.0.d", "<nil>")
		withBearer(stranger, "expired").Refused(401, "Unauthorized", "GET", issuerKeys, "")

		bindToStrangers(c.Client, "cluster-admin")
		stranger.Refused(401, "Unauthorized", "POST", issuerKeys, "")
		for _, path := range []string{"/api", accessSecrets, "/openid/v1", issuerKeys + "/a", "/ui/state.json"} {
			stranger.Refused(401, "Unauthorized", "GET", path, "")
			stranger.With("Impersonate-User", "admin").Refused(401, "Unauthorized", "GET", path, "")
		}
	})
}

// issuerProxy stands for the name of an issuer leading to the API.
type issuerProxy struct{ to *servertest.Client }

func (p issuerProxy) RoundTrip(r *http.Request) (*http.Response, error) {
	return p.to.Send(r.Method, r.URL.Path, ""), nil
}

func TestOutsiderVerifiesTokensByOIDC(t *testing.T) {
	scale.Gate(t)

	const issuer = "https://id.example.com"
	cfg := servertest.Config{Server: withIssuer(apiserver.Issuer{URL: issuer})}
	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		bindToStrangers(c.Client, "system:service-account-issuer-discovery")
		c.Do("POST", accessAccounts, "metadata: {name: robot}")
		c.Do("POST", accessSecrets, tokenSecret("ci", "robot"))

		ctx := oidc.ClientContext(t.Context(), &http.Client{Transport: issuerProxy{c.As()}})
		provider, err := oidc.NewProvider(ctx, issuer)
		if err != nil {
			t.Fatal(err)
		}

		verify := func(ctx context.Context, token, audience string) string {
			verified, err := provider.Verifier(&oidc.Config{ClientID: audience}).Verify(ctx, token)
			if err != nil {
				return ""
			}
			return verified.Subject
		}

		forVault := c.Do("POST", accessAccounts+"/robot/token", "spec: {audiences: [vault]}").At("status.token")
		forAPI := c.Do("POST", accessAccounts+"/robot/token", "{}").At("status.token")
		ofUser := rowsMust(c.Server.Token(ctx, apiserver.User{Name: robotUser}, time.Hour))
		for name, row := range map[string][3]string{
			"for the verifier":     {forVault, "vault", robotUser},
			"by default":           {forAPI, issuer, robotUser},
			"for another audience": {forAPI, "vault", ""},
			"of a user":            {ofUser, issuer, ""},
			"of a Secret":          {string(settledSecret(c.Client, "ci").Data["token"]), issuer, ""},
		} {
			if got := verify(ctx, row[0], row[1]); got != row[2] {
				t.Errorf("a token %s is of %q, want %q", name, got, row[2])
			}
		}
	})
}

func TestTokensOutlastAChangeOfTheIssuer(t *testing.T) {
	scale.Gate(t)

	withPodTokens(t, cluster.LocalConfig{}, func(t *testing.T, l accessLab, next func() tokenRun) {
		const user = "system:serviceaccount:default:default"
		l.Do("POST", coreNS+"pods", "{metadata: {name: p}, spec: {containers: [{name: c, image: i}]}}")
		pod := next()
		tokens := []string{pod.read(podtoken.Volume, "token")}
		forVault := l.Do("POST", accessAccounts+"/default/token", "spec: {audiences: [vault]}").At("status.token")

		for _, issuer := range []apiserver.Issuer{
			{URL: "https://a.example/cluster/", KeysURL: "https://keys.example/a.json"},
			{URL: "https://b.example"},
		} {
			servertest.Serve(t, l.Node("n1"), withIssuer(issuer))
			servertest.Serve(t, l.Node("n1"), nil) // a server without the setting changes nothing
			keysURL := cmp.Or(issuer.KeysURL, issuer.URL+issuerKeys)
			wantAt(t, l.Get(issuerDocument), "issuer", issuer.URL, "jwks_uri", keysURL)

			time.Sleep(time.Minute)
			renewed := pod.read(podtoken.Volume, "token")
			claims := rowsMust(base64.RawURLEncoding.DecodeString(strings.Split(renewed, ".")[1]))
			wantAt(t, servertest.Answer{Object: rowsMust(kube.Decode(claims))}, "iss", issuer.URL, "aud.0", issuer.URL)

			tokens = append(tokens, renewed)
			for _, token := range tokens {
				expectUser(user, withBearer(l.Client, token))
				wantAt(t, l.Do("POST", accessTokens, "spec: {token: "+token+"}"), "status.audiences.0", issuer.URL)
			}

			expectUser("", withBearer(l.Client, forVault))
		}
	})
}

func TestOpenRefusesBadSettingsOfAccess(t *testing.T) {
	for _, row := range []struct {
		cfg  apiserver.Config
		want string
	}{
		{apiserver.Config{Issuer: apiserver.Issuer{URL: "http://a.example"}}, "Issuer.URL"},
		{apiserver.Config{Issuer: apiserver.Issuer{URL: "https://a.example?a"}}, "Issuer.URL"},
		{apiserver.Config{Issuer: apiserver.Issuer{URL: "https://ann@a.example"}}, "Issuer.URL"},
		{apiserver.Config{Issuer: apiserver.Issuer{KeysURL: "https:///keys"}}, "Issuer.KeysURL"},
		{apiserver.Config{Issuer: apiserver.Issuer{KeysURL: "https://a.example/#a"}}, "Issuer.KeysURL"},
		{apiserver.Config{Issuer: apiserver.Issuer{Algorithm: "HS256"}}, "Issuer.Algorithm"},
		{apiserver.Config{CutOffGrace: -time.Second}, "CutOffGrace"},
	} {
		_, err := apiserver.Open(row.cfg)
		if all := kube.FieldErrors(err); len(all) != 2 || all[1].Field != row.want {
			t.Errorf("got %v, want an error for Node and one for %s", err, row.want)
		}
	}
}

func TestOutsiderVerifiesTokensByRS256(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		c.Do("POST", accessAccounts, "metadata: {name: robot}")
		issue := func() string { return c.Do("POST", accessAccounts+"/robot/token", "{}").At("status.token") }
		verify := func(token, algorithm string) {
			t.Helper()
			ctx := oidc.ClientContext(t.Context(), &http.Client{Transport: issuerProxy{c.Client}})
			only := &oidc.Config{ClientID: innerIssuer, SupportedSigningAlgs: []string{algorithm}}
			if _, err := rowsMust(oidc.NewProvider(ctx, innerIssuer)).Verifier(only).Verify(ctx, token); err != nil {
				t.Error(err)
			}
			wantAt(t, c.Get(issuerKeys), "keys.#", "1", "keys.0.alg", algorithm, "keys.0.d", "<nil>")
		}

		// No change of the algorithm ends a login, and no later start replaces the key.
		logins := []*servertest.Client{withBearer(c.Client, issue())}
		for _, algorithm := range []string{"RS256", "ES256", "RS256"} {
			servertest.Serve(t, c.Node("n1"), withIssuer(apiserver.Issuer{Algorithm: algorithm}))
			token := issue()
			verify(token, algorithm)

			logins = append(logins, withBearer(c.Client, token))
			expectUser(robotUser, logins...)
		}

		if err := c.Server.RotateAuthority(t.Context()); err != nil {
			t.Fatal(err)
		}
		expectUser("", logins...)
		verify(issue(), "RS256")
	})
}

func TestAnAlgorithmAloneKeepsTheIssuersName(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		named := apiserver.Issuer{URL: "https://a.example", KeysURL: "https://b.example/keys"}
		servertest.Serve(t, c.Node("n1"), withIssuer(named))
		servertest.Serve(t, c.Node("n1"), withIssuer(apiserver.Issuer{Algorithm: "ES256"}))
		wantAt(t, c.Get("/.well-known/openid-configuration"), "issuer", named.URL, "jwks_uri", named.KeysURL)
	})
}
