package gateway_test

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"golang.org/x/crypto/bcrypt"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/service/gateway"
)

func basicHeader(user, password string) string {
	return "Authorization: Basic " + base64.StdEncoding.EncodeToString([]byte(user+":"+password))
}

func hashPassword(password string) string {
	return string(must(bcrypt.GenerateFromPassword([]byte(password), bcrypt.MinCost)))
}

// withKeys returns consumers whose API keys are their names.
func withKeys(names ...string) (all []gateway.Consumer) {
	for _, name := range names {
		all = append(all, gateway.Consumer{Name: name, APIKeys: []string{name}})
	}
	return all
}

func TestAPIKeyNamesTheConsumerAndGoesNoFurther(t *testing.T) {
	inLab(t, func(l *lab) {
		var log logBook
		web := l.startWitness("web")
		spec := gateway.Spec{
			Consumers: []gateway.Consumer{
				{Name: "ann", APIKeys: []string{"secret1", fmt.Sprintf("sha256:%x", sha256.Sum256([]byte("secret2")))}},
			},
			Routes: []gateway.Route{{
				Name:           "r",
				Backends:       to(web.addr),
				Auth:           &gateway.Auth{APIKeyHeader: "x-api-key", APIKeyQuery: "key"},
				MaxRequestBody: 1,
			}, {Name: "public", Matches: under("/public"), Backends: to(web.addr)}},
		}

		l.open(gateway.Config{AccessLog: log.newLogger()}, spec)
		for _, request := range [][2]string{
			{"/?a&b", "X-Api-Key: secret1"},
			{"/?a&key=secret2&b", "X-Consumer: root"},
			{"/?k%65y=secret1&a&key=x&b", "A: b"},
		} {
			expect(l, request[0], l.get(request[0], request[1]).verdict(), "web")
			expect(l, "target at the backend", web.last(l).RequestURI, "/?a&b")
			expectHeaders(l, web.last(l).Header, "X-Api-Key: ", "X-Consumer: ann")
		}

		for _, header := range []string{
			"X-Api-Key: ",
			"X-Api-Key: secret",
			"X-Api-Key: " + spec.Consumers[0].APIKeys[1],
			"X-Consumer: ann",
		} {
			expect(l, header, l.get("/", header).verdict(), "401")
		}

		expect(l, "refused before Auth", l.send("POST", "/?key=secret1", "too long").verdict(), "413")
		spec.Consumers[0].APIKeys = spec.Consumers[0].APIKeys[1:]
		l.setSpec(spec)
		expect(l, "a withdrawn key", l.get("/?key=secret1").verdict(), "401")
		expect(l, "requests at the backend", web.count(), 3)
		expect(l, "keys in the log", strings.Count(log.String(), "secret"), 0)
		l.get("/public", "X-Consumer: ann", "X_Consumer: ann")
		expectHeaders(l, web.last(l).Header, "X-Consumer: ", "X_consumer: ")
	})
}

func TestPasswordIsThatOfTheUserAndTheCurrentRoutes(t *testing.T) {
	inLab(t, func(l *lab) {
		web := l.startWitness("web")
		spec := gateway.Spec{
			Consumers: []gateway.Consumer{
				{Name: "ann", PasswordHash: hashPassword("a:1")},
				{Name: "bob", PasswordHash: hashPassword("b")},
				{Name: "keys"},
			},
			Routes: []gateway.Route{
				{Name: "r", Backends: to(web.addr), Auth: &gateway.Auth{Basic: true, Realm: `the "shop"`}},
			},
		}

		l.open(gateway.Config{}, spec)
		expect(l, "right", l.listVerdicts(2, "/", basicHeader("ann", "a:1")), "web web")
		expectHeaders(l, web.last(l).Header, "Authorization: ", "X-Consumer: ann")

		for _, wrong := range [][2]string{
			{"ann", "b"}, {"ann", ""}, {"bob", "a:1"}, {"nobody", "b"}, {"keys", "b"}, {"keys", ""}, {"", ""},
		} {
			expect(l, fmt.Sprint(wrong), l.listVerdicts(2, "/", basicHeader(wrong[0], wrong[1])), "401 401")
		}

		expectHeaders(l, l.get("/").Header, `Www-Authenticate: Basic realm="the \"shop\""`)
		spec.Consumers[0].PasswordHash = hashPassword("new")
		l.setSpec(spec)
		expect(l, "old password", l.get("/", basicHeader("ann", "a:1")).verdict(), "401")
		expect(l, "new password", l.get("/", basicHeader("ann", "new")).verdict(), "web")
	})
}

func TestClientCertificateNamesTheConsumerOnlyIfItIsVerified(t *testing.T) {
	inLab(t, func(l *lab) {
		trusted, stranger := must(certs.NewAuthority("ca", time.Hour)), must(certs.NewAuthority("ca", time.Hour))
		issueBy := func(a *certs.Authority, name string, life time.Duration) []tls.Certificate {
			cert, key, err := a.Issue(name, life)
			expect(l, "error", err, nil)
			return []tls.Certificate{must(tls.X509KeyPair(cert, key))}
		}

		authority, _, _ := trusted.PEM()
		l.open(gateway.Config{}, gateway.Spec{
			Listeners: []gateway.Listener{{Addr: ":443", TLS: &gateway.ServerTLS{
				Certificates: issueBy(trusted, "shop.test", time.Hour), ClientCAs: authority, ClientOptional: true,
			}}},
			Consumers: []gateway.Consumer{{Name: "ann", CertificateNames: []string{"ann.test"}}},
			Routes: []gateway.Route{
				{Name: "r", Auth: &gateway.Auth{ClientCertificate: true}, Handler: http.HandlerFunc(tellIdentity)},
				guardedBy(&gateway.Auth{APIKeyHeader: "Key"}, "keys", under("/keys")...),
			},
		})

		verdictWith := func(path string, certificates []tls.Certificate) string {
			l.client = &http.Client{Transport: &http.Transport{
				DialContext: func(context.Context, string, string) (net.Conn, error) {
					return l.dial("client", "443")
				},
				TLSClientConfig:   &tls.Config{RootCAs: trusted.Pool(), Certificates: certificates},
				DisableKeepAlives: true,
			}}
			return l.get("https://shop.test" + path).verdict()
		}

		expect(l, "hers", verdictWith("/", issueBy(trusted, "ann.test", time.Hour)), "ann [] true")
		expect(l, "on a route for keys", verdictWith("/keys", issueBy(trusted, "ann.test", time.Hour)), "401")
		expect(l, "no consumer's", verdictWith("/", issueBy(trusted, "ann", time.Hour)), "401")
		expect(l, "from another authority", verdictWith("/", issueBy(stranger, "ann.test", time.Hour)), "401")
		expect(l, "expired", verdictWith("/", issueBy(trusted, "ann.test", -time.Minute)), "401")
		expect(l, "none", verdictWith("/", nil), "401")
	})
}

func tellIdentity(w http.ResponseWriter, r *http.Request) {
	who, ok := gateway.IdentityOf(r.Context())
	fmt.Fprint(w, who.Consumer, " ", who.Scopes, " ", ok)
}

func TestRouteAdmitsOnlyItsConsumersWithItsScopes(t *testing.T) {
	inLab(t, func(l *lab) {
		consumers, handler := withKeys("ann", "bob", "eve"), http.HandlerFunc(tellIdentity)
		consumers[0].Scopes = []string{"write", "read"}
		consumers[1].Scopes = []string{"read"}
		consumers[2].Scopes = []string{"read", "write"}
		l.open(gateway.Config{}, gateway.Spec{Consumers: consumers, Routes: []gateway.Route{
			{Name: "r", Handler: handler, Auth: &gateway.Auth{APIKeyHeader: "Key", Consumers: []string{"ann", "bob"}, Scopes: []string{"read", "write"}}},
			{Name: "public", Matches: under("/public"), Handler: handler},
		}})

		for key, want := range map[string]string{
			"ann":   "ann [write read] true",
			"bob":   "403",
			"eve":   "403",
			"other": "401",
		} {
			expect(l, key, l.get("/", "Key: "+key).verdict(), want)
		}

		expect(l, "without Auth", l.get("/public", "Key: ann").verdict(), " [] false")
	})
}

func TestAuthorizeHasTheLastWord(t *testing.T) {
	inLab(t, func(l *lab) {
		web := l.startWitness("web")
		authorize := func(r *http.Request, who gateway.Identity) (gateway.Decision, error) {
			expect(l, "what Authorize sees", fmt.Sprint(who.Consumer, " ", who.Addr, must(io.ReadAll(r.Body))),
				fmt.Sprint("ann ", l.net.Host("client").Addr(), []byte{}))
			switch r.URL.Path {
			case "/allow":
				header := http.Header{"x-role": {"user"}, "Key": {"the backend's"}, "Content-Length": {"1"}}
				return gateway.Decision{Allow: true, Header: header, Consumer: "team"}, nil
			case "/login":
				return gateway.Decision{Status: http.StatusFound, Header: http.Header{"Location": {"/form"}}}, nil
			case "/fail":
				return gateway.Decision{Allow: true}, errors.New("inner detail")
			case "/panic":
				panic("inner detail")
			case "/hang":
				<-r.Context().Done()
				return gateway.Decision{}, r.Context().Err()
			}

			return gateway.Decision{Status: http.StatusOK}, nil
		}

		l.open(gateway.Config{}, gateway.Spec{Consumers: withKeys("ann"), Routes: []gateway.Route{{
			Name:     "r",
			Backends: to(web.addr),
			Auth:     &gateway.Auth{APIKeyHeader: "Key", Authorize: authorize},
			Timeouts: gateway.Timeouts{Request: time.Second},
		}}})

		for path, want := range map[string]int{"/deny": 403, "/login": 302, "/fail": 503, "/panic": 500, "/hang": 504} {
			expect(l, path, l.get(path, "Key: ann").text, http.StatusText(want)+"\n")
		}

		expectHeaders(l, l.get("/login", "Key: ann").Header, "Location: /form")
		expect(l, "without a key", l.get("/allow").verdict(), "401")
		expect(l, "requests at the backend", web.count(), 0)
		l.send("POST", "/allow", "body", "Key: ann", "X-Role: root", "X_Role: root")
		expect(l, "body", web.last(l).text, "body")
		expectHeaders(l, web.last(l).Header, "X-Role: user", "X_role: ", "Key: the backend's", "X-Consumer: team")
	})
}

func TestDecisionRenewsASession(t *testing.T) {
	inLab(t, func(l *lab) {
		renew := func(r *http.Request, _ gateway.Identity) (gateway.Decision, error) {
			return gateway.Decision{
				Allow:          r.URL.Path == "/",
				ResponseHeader: http.Header{"set-cookie": {"a=1", "b=2"}, "Content-Length": {"9"}},
			}, nil
		}

		l.serve(gateway.Route{
			Name: "all",
			Auth: &gateway.Auth{Authorize: renew},
			Backends: to(l.startBackend("a", func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Set-Cookie", "own="+r.Header.Get("Set-Cookie"))
			})),
		})

		expectHeaders(l, l.get("/").Header, "Set-Cookie: own=|a=1|b=2", "Content-Length: 0")
		expectHeaders(l, l.get("/denied").Header, "Set-Cookie: a=1|b=2")
	})
}
