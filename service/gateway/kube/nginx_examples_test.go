package kube

import (
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// These tests follow, from the client to the backend, the uses that the documentation of ingress-nginx shows and that
// need more than one Ingress, host or request.

// newTrustingTestbed takes the test's authority for a public one, where auth-url leads to trusted.
func newTrustingTestbed(t *testing.T, trusted string) *testbed {
	bundle, _, err := authority().PEM()
	return newNginxTestbed(t, Options{
		ExternalHosts: []string{"*.test"},
		ExtendRoute: func(_ Object, _ string, route *gateway.Route) error {
			if a := route.Access; a != nil && a.External != nil && a.External.Backend.TLS.ServerName == trusted {
				a.External.Backend.TLS.RootCAs = bundle
			}
			return err
		},
	})
}

// startBalancer makes a host name lead to the gateway's port 443.
func (b *testbed) startBalancer(name string) {
	host := b.net.Host(name)
	listener := must(host.Listen(b.t.Context(), "tcp", ":443"))
	b.t.Cleanup(func() { listener.Close() })

	go func() {
		for {
			in, err := listener.Accept()
			if err != nil {
				return
			}
			out := must(host.DialContext(b.t.Context(), "tcp", "gateway:443"))
			go func() { io.Copy(in, out); in.Close() }()
			go func() { io.Copy(out, in); out.Close() }()
		}
	}()
}

func TestSignInThroughAProxyOnTheSameHost(t *testing.T) {
	for _, c := range []struct{ check, signIn, location string }{
		{"auth", "start?rd=$escaped_request_uri", "start?rd=%2Fa%3Fb"},
		{"validate", "login?url=$scheme://$http_host$request_uri", "login?url=https://app.test/a?b&rd=https://app.test%2Fa%3Fb"},
	} {
		b := newTrustingTestbed(t, "app.test")
		b.startBalancer("app.test")
		b.startHandler("sso", func(w http.ResponseWriter, r *http.Request) {
			if _, err := r.Cookie("session"); r.URL.Path != "/oauth2/"+c.check {
				w.Header().Set("Set-Cookie", "session=ann")
			} else if err != nil {
				w.WriteHeader(http.StatusUnauthorized)
			}
		})

		b.apply(secretDocument("default", "tls", "app.test") +
			withTLS(ingressOf("sso", "app.test Prefix /oauth2 sso", "ssl-redirect=true"), "tls") +
			ingressOf("app", "app.test Prefix / a",
				"auth-url=https://$host/oauth2/"+c.check, "auth-signin=https://$host/oauth2/"+c.signIn))
		signIn := "https://app.test/oauth2/" + c.location
		b.expectHeader("Location", "http://app.test/a?b => https://app.test/a?b", "https://app.test/a?b => "+signIn)
		b.expectHeader("Set-Cookie", signIn+" => session=ann")
		b.expectHeader("Request", "https://app.test/a?b Cookie:session=ann => GET app.test/a?b")
		b.expectFacts("!warning")
	}
}

func TestPasswordIsCheckedByAHostOutsideTheCluster(t *testing.T) {
	b := newTrustingTestbed(t, "judge.test")
	for _, name := range []string{"judge.test", "forger.test"} {
		server := &http.Server{
			ErrorLog: slog.NewLogLogger(slog.DiscardHandler, 0),
			Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if user, password, _ := r.BasicAuth(); r.Host+r.URL.Path != name+"/check/"+user+"/"+password {
					w.Header().Set("Www-Authenticate", `Basic realm="judge"`)
					w.WriteHeader(http.StatusUnauthorized)
				}
			}),
		}

		go server.Serve(tls.NewListener(must(b.net.Host(name).Listen(t.Context(), "tcp", ":443")),
			&tls.Config{Certificates: []tls.Certificate{issueKeyPair(name)}}))
		defer server.Close()

		host := strings.TrimSuffix(name, ".test")
		b.apply(ingressOf(host, host+" Prefix / a", "auth-url=https://"+name+"/check/ann/pw"))
	}

	b.expectAnswers("http://judge/ => 401", "http://judge/ Authorization:Basic+YW5uOng= => 401",
		"http://judge/ "+annLogin+" => a",
		"http://forger/ "+annLogin+" => 500")
	b.expectHeader("Www-Authenticate", `http://judge/ => Basic realm="judge"`)
}

func TestKeyIsHashedToASubsetOfEndpoints(t *testing.T) {
	scale.Gate(t)

	b := newNginxTestbed(t, Options{})
	b.startService("default/many", 10, nil)
	b.apply(ingressOf("i", "shop Prefix / many",
		"upstream-hash-by=$arg_id", "upstream-hash-by-subset=true", "upstream-hash-by-subset-size=3"))
	b.client.DisableKeepAlives = false
	defer b.client.CloseIdleConnections()

	all := map[string]bool{}
	for id := range 8 {
		seen := map[string]bool{}
		for range 60 { // one of three is missed once in 10^10 times
			_, response := b.send(fmt.Sprint("http://shop/?id=", id))
			seen[response.Header.Get("Endpoint")], all[response.Header.Get("Endpoint")] = true, true
		}
		if len(seen) != 3 {
			t.Errorf("key %d went to %v", id, seen)
		}
	}

	if len(all) == 3 {
		t.Errorf("all keys went to %v", all)
	}
}

func TestIngressWithoutAHostHasTLSAndTakesAnyBody(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	b.apply(secretDocument("default", "tls", "any.test") + annotated(document("Ingress i", "tls: [{secretName: tls}], "+
		"rules: [{http: {paths: [{path: /, pathType: Prefix, backend: "+serviceBackend("echo")+"}]}}]"),
		"proxy-body-size=0"))
	b.expectAnswers("http://any.test/A => 308", "https://any.test/A A:b => b")
	if body := strings.Repeat("x", 1<<20+1); b.post("https://any.test/", body) != "200 1048577 "+body {
		t.Error("a body of more than 1 MiB has not arrived")
	}
}

func TestSameSiteOfSessions(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	sticky := func(host string, annotations ...string) string {
		return ingressOf(host, host+" Prefix / a",
			append(annotations, "affinity=cookie", "session-cookie-expires=90", "session-cookie-max-age=90")...)
	}

	b.apply(sticky("strict", "session-cookie-samesite=Strict") +
		sticky("none", "session-cookie-samesite=None", "session-cookie-secure=true",
			"session-cookie-conditional-samesite-none=true"))

	const old, mac = "http://none/ User-Agent:Mozilla/5.0+", "(Macintosh;+Intel+Mac+OS+X+10_14_6)+"
	for request, want := range map[string]string{
		"http://strict/ User-Agent:Chrome/60.0":            "; SameSite=Strict",
		"http://none/":                                     "; Secure; SameSite=None",
		old + mac + "Chrome/120.0+Safari/537.36":           "; Secure; SameSite=None",
		old + mac + "Version/12.1+Safari/605.1":            "; Secure",
		old + "Chrome/60.0.3112":                           "; Secure",
		old + "(iPhone;+CPU+iPhone+OS+12_4+like+Mac+OS+X)": "; Secure",
	} {
		_, response := b.send(request)
		_, got, _ := strings.Cut(response.Header.Get("Set-Cookie"), "; ")
		if got != "Path=/; Max-Age=90; HttpOnly"+want {
			t.Errorf("%s: %s", request, got)
		}
	}
}
