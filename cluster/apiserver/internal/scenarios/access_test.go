package scenarios

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/client-go/tools/clientcmd"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	clusterschema "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const (
	accessWhoAmI   = "/apis/authentication.k8s.io/v1/selfsubjectreviews"
	accessTokens   = "/apis/authentication.k8s.io/v1/tokenreviews"
	accessAccounts = "/api/v1/namespaces/default/serviceaccounts"
	accessMaps     = "/api/v1/namespaces/default/configmaps"
	accessRBAC     = "/apis/rbac.authorization.k8s.io/v1/"
)

// accessLab has servers that listen with TLS.
type accessLab struct {
	*servertest.Cluster
	network *memnet.Net
}

func inAccessLab(t *testing.T, local cluster.LocalConfig, test func(*testing.T, accessLab)) {
	synctest.Test(t, func(t *testing.T) {
		network := memnet.New(memnet.Config{})
		t.Cleanup(func() { network.Close() })
		test(t, accessLab{servertest.Start(t, servertest.Config{Cluster: local, Server: func(cfg *apiserver.Config) {
			host := network.Host(cfg.Node.Name())
			cfg.Network, cfg.Listen = host, host.Addr().String()+":6443"
		}}), network})
	})
}

func (l accessLab) check(err error) {
	l.T.Helper()
	if err != nil {
		l.T.Fatal(err)
	}
}

// connect verifies the server unless ca is nil.
func (l accessLab) connect(server int, ca, cert, key []byte) *servertest.Client {
	config := &tls.Config{RootCAs: x509.NewCertPool(), InsecureSkipVerify: ca == nil}
	config.RootCAs.AppendCertsFromPEM(ca)
	if cert != nil {
		pair, err := tls.X509KeyPair(cert, key)
		l.check(err)
		config.Certificates = []tls.Certificate{pair}
	}

	transport := &http.Transport{
		DialContext:       l.network.Host("client").DialContext,
		TLSClientConfig:   config,
		ForceAttemptHTTP2: true,
	}
	l.T.Cleanup(transport.CloseIdleConnections)

	return &servertest.Client{
		T:      l.T,
		HTTP:   &http.Client{Transport: transport},
		URL:    "https://" + l.Clients[server].Server.Addr().String(),
		Header: http.Header{},
	}
}

// logIn returns a client with a certificate and one with a token, which the first server issues for the last.
func (l accessLab) logIn(u apiserver.User, ttl time.Duration) []*servertest.Client {
	text, err := l.Server.Kubeconfig(l.T.Context(), u, ttl)
	token, tokenErr := l.Server.Token(l.T.Context(), u, ttl)
	config, readErr := clientcmd.RESTConfigFromKubeConfig(text)
	l.check(cmp.Or(err, tokenErr, readErr))
	if config.Host != "https://"+l.Server.Addr().String() {
		l.T.Errorf("the kubeconfig names %s", config.Host)
	}

	last := len(l.Clients) - 1
	return []*servertest.Client{
		l.connect(last, config.CAData, config.CertData, config.KeyData),
		withBearer(l.connect(last, config.CAData, nil, nil), token),
	}
}

func withBearer(c *servertest.Client, token string) *servertest.Client {
	return c.As().With("Authorization", "Bearer "+token)
}

// expectUser takes "" for a refusal.
func expectUser(name string, clients ...*servertest.Client) {
	for i, c := range clients {
		c.T.Helper()
		a := c.Try("POST", accessWhoAmI, "{}")
		if a.At("status.userInfo.username") != name && (name != "" || a.Code != 401) {
			c.T.Errorf("client %d is not %q: %s", i, name, a.Body)
		}
	}
}

func expectStreamToLast(c *servertest.Client, least, most time.Duration, meanwhile func()) {
	c.T.Helper()
	began, response := time.Now(), c.Send("GET", accessMaps+"?watch=1&timeoutSeconds=100", "")
	defer response.Body.Close()
	meanwhile()
	_, _ = io.Copy(io.Discard, response.Body)
	if response.StatusCode != 200 || time.Since(began) < least || time.Since(began) > most {
		c.T.Errorf("a stream with the status %d has lasted %v", response.StatusCode, time.Since(began))
	}
}

// Other programs go by a review alone, without the further check that the server makes of its own requests.
func TestReviewRejectsARevokedToken(t *testing.T) {
	inAccessLab(t, cluster.LocalConfig{Nodes: 1}, func(t *testing.T, l accessLab) {
		token, err := l.Server.Token(t.Context(), apiserver.User{Name: "ann"}, time.Hour)
		l.check(err)
		review := `{"spec": {"token": "` + token + `"}}`
		if a := l.Do("POST", accessTokens, review); a.At("status.user.username") != "ann" {
			t.Errorf("before the revocation: %s", a.Body)
		}

		l.check(l.Server.Revoke(t.Context(), "ann"))
		if a := l.Do("POST", accessTokens, review); a.Code != 201 || a.At("status.authenticated") == "true" {
			t.Errorf("after the revocation: %s", a.Body)
		}
	})
}

func TestAccessEndsWithItsCredential(t *testing.T) {
	scale.Gate(t)

	inAccessLab(t, cluster.LocalConfig{Nodes: 3}, func(t *testing.T, l accessLab) {
		ann := apiserver.User{Name: "ann", UID: "7", Groups: []string{"system:masters"}}
		bob := l.logIn(apiserver.User{Name: "bob"}, time.Hour)
		for i := range 2 {
			c := l.logIn(ann, 3*time.Second)[i]
			a := c.Do("POST", accessWhoAmI, "{}")
			if a.At("status.userInfo.uid")+a.At("status.userInfo.groups") != "7[system:masters system:authenticated]" {
				t.Error(a.Body)
			}
			expectStreamToLast(c, time.Second, 3*time.Second, func() {})
			expectUser("", c)

			c = l.logIn(ann, time.Hour)[i]
			expectStreamToLast(c, 0, 11*time.Second, func() { l.check(l.Server.Revoke(t.Context(), "ann")) })
			expectUser("", c)
		}

		l.check(l.Node("n2").Secrets.RotateKey(t.Context()))
		expectUser("bob", bob...)
		l.check(l.Clients[2].Server.RotateAuthority(t.Context()))
		expectUser("", bob...)
		expectUser("ann", l.logIn(ann, time.Hour)...)
		ca, err := l.Server.CA(t.Context())
		l.check(err)
		l.Await(accessMaps+"/kube-root-ca.crt", "data", "map[ca.crt:"+string(ca)+"]")
		if a := l.Get("/api/v1/secrets"); a.At("items.#") != "0" {
			t.Error(a.Body)
		}

		if _, err := l.Server.Token(t.Context(), apiserver.User{}, 0); len(kube.FieldErrors(err)) != 2 {
			t.Errorf("without a name and a ttl: %v", err)
		}
	})
}

func TestAccessRefusesCredentialsOfAnotherCluster(t *testing.T) {
	inAccessLab(t, cluster.LocalConfig{}, func(t *testing.T, l accessLab) {
		text, err := l.Server.Kubeconfig(t.Context(), apiserver.User{Name: "ann"}, time.Hour)
		l.check(err)
		token, err := l.Server.Token(t.Context(), apiserver.User{Name: "ann"}, time.Hour)
		l.check(err)
		config, err := clientcmd.RESTConfigFromKubeConfig(text)
		l.check(err)
		l.check(l.Server.RotateAuthority(t.Context()))
		unsigned := base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"none"}`)) + "." +
			strings.Split(token, ".")[1] + "."
		expectUser("", l.connect(0, nil, config.CertData, config.KeyData), withBearer(l.Client, token),
			withBearer(l.Client, unsigned), l.As("", "system:masters"))
	})
}

func TestAccessToHealthNeedsNoMajority(t *testing.T) {
	scale.Gate(t)

	inAccessLab(t, cluster.LocalConfig{Nodes: 3}, func(t *testing.T, l accessLab) {
		const endpoints = "/api/v1/namespaces/default/endpoints/kubernetes"
		l.Await(endpoints, "subsets.0.addresses.#", "3")
		l.Partition("n3")
		l.Await(endpoints, "subsets.0.addresses.#", "2")
		l.Await("/apis/discovery.k8s.io/v1/endpointslices?labelSelector=kubernetes.io/service-name%3Dkubernetes",
			"items.0.endpoints.#", "2")

		for range 2 {
			c := l.connect(2, nil, nil, nil)
			c.Get("/livez")
			c.Get("/version")
			c.Refused(503, "not ready", "GET", "/readyz", "")
			c.Refused(401, "", "GET", "/api", "")

			l.Node("n3").Close()
			<-l.Clients[2].Server.Done()
			node, err := l.Start("n3")
			l.check(err)
			server, err := apiserver.Open(apiserver.Config{
				Node:    node,
				Network: l.network.Host("n3"),
				Listen:  l.Clients[2].Server.Addr().String(),
			})

			l.check(err)
			l.Clients[2].Server = server
			t.Cleanup(func() { server.Close() })
		}

		l.Heal()
		l.Await(endpoints, "subsets.0.addresses.#", "3")
		expectUser("ann", l.logIn(apiserver.User{Name: "ann"}, time.Hour)...)
	})
}

func TestAccessByTokensOfAccounts(t *testing.T) {
	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		const user, core = "system:serviceaccount:default:robot", "/api/v1/namespaces/default/"
		issue := func(spec string) string {
			return c.Do("POST", accessAccounts+"/robot/token", "spec: {"+spec+"}").At("status.token")
		}
		c.Refused(404, "robot", "POST", accessAccounts+"/robot/token", "{}")
		c.Do("POST", accessAccounts, "metadata: {name: robot}")
		c.Refused(422, "expirationSeconds", "POST", accessAccounts+"/robot/token", "spec: {expirationSeconds: 5}")

		forVault := issue("audiences: [vault]")
		expectUser("", withBearer(c.Client, forVault))
		for audiences, want := range map[string]string{"[vault, other]": "true[vault]", "[]": "<nil><nil>"} {
			a := c.Do("POST", accessTokens,
				"{status: {authenticated: true}, spec: {token: "+forVault+", audiences: "+audiences+"}}")
			if a.At("status.authenticated")+a.At("status.audiences") != want {
				t.Error(a.Body)
			}
		}

		a := withBearer(c.Client, issue("")).Get("/openid/v1/jwks")
		if a.At("keys.0.crv") != "P-256" || a.At("keys.0.d") != "<nil>" {
			t.Error(a.Body)
		}

		for _, bound := range [][3]string{
			{"pods", "spec: {serviceAccountName: robot, containers: [{name: c, image: i}]}", "boundObjectRef: {kind: Pod, name: robot}"},
			{"secrets", "", "boundObjectRef: {kind: Secret, name: robot}"}, {"serviceaccounts"},
		} {
			c.Try("POST", core+bound[0], "metadata: {name: robot}\n"+bound[1])
			holder := withBearer(c.Client, issue(bound[2]))
			expectUser(user, holder)
			c.Do("DELETE", core+bound[0]+"/robot", "")
			c.Await(core+bound[0]+"/robot", "code", "404")
			expectUser("", holder)
			c.Do("POST", core+bound[0], "metadata: {name: robot}\n"+bound[1])
			expectUser("", holder)
		}

		c.Refused(422, "another service account",
			"POST", accessAccounts+"/default/token", "spec: {boundObjectRef: {kind: Pod, name: robot}}")
		for _, own := range []string{"serviceaccounts/default", "configmaps/kube-root-ca.crt", "services/kubernetes"} {
			c.Do("DELETE", core+own, "")
			c.Await(core+own, "metadata.namespace", "default")
		}
	})
}

func TestAccessBySigningRequest(t *testing.T) {
	scale.Gate(t)

	inAccessLab(t, cluster.LocalConfig{}, func(t *testing.T, l accessLab) {
		const requests, approval = "/apis/certificates.k8s.io/v1/certificatesigningrequests",
			`status: {conditions: [{type: Approved, status: "True"}]}`

		key, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		request := func(group string) string {
			der, err := x509.CreateCertificateRequest(rand.Reader,
				&x509.CertificateRequest{Subject: pkix.Name{CommonName: "eve", Organization: []string{group}}}, key)
			l.check(err)
			return fmt.Sprintf("{metadata: {name: eve}, spec: {username: eve, signerName: kubernetes.io/kube-apiserver-client, usages: [client auth], request: %s}}",
				base64.StdEncoding.EncodeToString(pem.EncodeToMemory(&pem.Block{
					Type:  "CERTIFICATE REQUEST",
					Bytes: der,
				})))
		}

		l.Refused(422, "system:masters", "POST", requests, request("system:masters"))
		if a := l.Do("POST", requests, request("dev")+"\n"); a.At("spec.username") != "admin" {
			t.Error(a.Body)
		}

		l.Refused(422, "approval", "MERGE", requests+"/eve/status", approval)
		grantRules(l.Client, "ann", "{verbs: [patch], apiGroups: ['*'], resources: ['*/approval']}").Refused(403,
			"signers", "MERGE", requests+"/eve/approval", approval)
		l.Do("MERGE", requests+"/eve/approval", approval)
		time.Sleep(time.Second)
		cert, err := base64.StdEncoding.DecodeString(l.Get(requests + "/eve").At("status.certificate"))
		der, keyErr := x509.MarshalECPrivateKey(key)
		l.check(cmp.Or(err, keyErr))
		expectUser("eve", l.connect(0, nil, cert, pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: der})))
	})
}

func TestAccessIsLimitedAndRecorded(t *testing.T) {
	scale.Gate(t)

	var log bytes.Buffer
	servertest.Run(t, servertest.Config{Server: func(cfg *apiserver.Config) {
		cfg.Audit, cfg.Limits = &log, apiserver.Limits{Rate: 2, Streams: 1, AnonymousRate: 2}
	}}, func(t *testing.T, c *servertest.Cluster) {
		ann := grantRules(c.Client, "ann", "{verbs: ['*'], apiGroups: [''], resources: ['*']}")
		for code, client := range map[int]*servertest.Client{200: ann, 401: c.As()} {
			for _, want := range []int{code, code, code, code, 429} {
				a := client.Try("GET", "/api", "")
				if a.Code != want || want == 429 && a.Header.Get("Retry-After") != "1" {
					t.Errorf("not %d: %s", want, a.Body)
				}
			}
		}

		c.As("bob").Get("/api")
		c.As().Get("/livez")
		time.Sleep(2 * time.Second)
		stream := ann.Send("GET", accessMaps+"?watch=1", "")
		ann.Refused(429, "streams", "GET", accessMaps+"?watch=1", "")
		stream.Body.Close()
		time.Sleep(time.Second)
		ann.Watch(accessMaps + "?")
		c.With("Impersonate-User", "ann").Do("POST", "/api/v1/namespaces/default/secrets",
			"{metadata: {name: db}, stringData: {a: hunter2}}")
	})

	for text, want := range map[string]int{
		`"code":401`:                           4,
		`"RequestReceived"`:                    2,
		`"impersonatedUser":{"username":"ann"`: 1,
		`"resource":"secrets","namespace":"default","name":"db"`: 1,
		`"code":201`: 3,
		"hunter2":    0,
		"livez":      0,
	} {
		if n := strings.Count(log.String(), text); n != want {
			t.Errorf("%s is %d times in %s", text, n, &log)
		}
	}
}

func TestAccessComesBackAfterTheKeyOfSecretsIsLost(t *testing.T) {
	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		l := accessLab{Cluster: c}
		_, err := c.Node("n1").Store.Delete(t.Context(), clusterschema.Keyring)
		l.check(err)
		l.check(c.Server.Close())
		server, err := apiserver.Open(apiserver.Config{Node: c.Node("n1")})
		l.check(err)
		defer server.Close()

		brief, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()

		if server.WaitReady(brief) == nil {
			t.Error("it has replaced an authority that it cannot open")
		}

		l.check(server.RotateAuthority(t.Context()))
		l.check(server.WaitReady(t.Context()))
	})
}

// BenchmarkAccess has the cost of a token and of roles: the request is for a path that is not served.
func BenchmarkAccess(b *testing.B) {
	c := servertest.Start(b, servertest.Config{Server: func(cfg *apiserver.Config) { cfg.Limits.Rate = -1 }})
	grantRules(c.Client, "system:serviceaccount:default:default", "{verbs: [get], nonResourceURLs: [/nothing]}")
	r := httptest.NewRequest("GET", "https://api/nothing", nil)
	r.Header.Set("Authorization", "Bearer "+c.Do("POST", accessAccounts+"/default/token", "{}").At("status.token"))

	for b.Loop() {
		w := httptest.NewRecorder()
		c.Server.Handler().ServeHTTP(w, r)
		if w.Code != 404 {
			b.Fatal(w.Body)
		}
	}
}
