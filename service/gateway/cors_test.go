package gateway_test

import (
	"net/http"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestOnlyListedOriginsMayRead(t *testing.T) {
	inLab(t, func(l *lab) {
		addr := l.startBackend("web", func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Access-Control-Allow-Origin", "*")
		})

		l.serve(gateway.Route{Name: "r", Backends: to(addr), CORS: &gateway.CORS{
			Origins:       []string{"https://App.test", "https://*.shop.test:443", "http://[::1]:3000"},
			ExposeHeaders: []string{"A", "B"},
		}})

		for _, origin := range []string{
			"https://app.test", "https://a.shop.test", "https://a.b.shop.test", "http://[::1]:3000",
		} {
			expectHeaders(l, l.get("/", "Origin: "+origin).Header, "Access-Control-Allow-Origin: "+origin,
				"Vary: Origin",
				"Access-Control-Expose-Headers: A, B", "Access-Control-Allow-Credentials: ", "Access-Control-Max-Age: ")
		}

		for _, origin := range []string{
			"", "null", "http://app.test", "https://app.test:444", "https://app.test.other.test", "https://shop.test",
			"https://myshop.test",
			"https://other.test/.shop.test", "https://other.test@app.test",
		} {
			expectHeaders(l, l.get("/", "Origin: "+origin).Header, "Access-Control-Allow-Origin: ",
				"Access-Control-Expose-Headers: ", "Vary: Origin")
		}
	})
}

func TestPreflightIsAnsweredBeforeAuth(t *testing.T) {
	inLab(t, func(l *lab) {
		web, auth := l.startWitness("web"), &gateway.Auth{APIKeyHeader: "Key"}
		l.serve(gateway.Route{Name: "listed", Backends: to(web.addr), Auth: auth, CORS: &gateway.CORS{
			Origins: []string{"https://app.test"}, Methods: []string{"PUT", "PATCH"}, Headers: []string{"Key"},
		}}, gateway.Route{Name: "any", Matches: under("/any"), Backends: to(web.addr), Auth: auth, CORS: &gateway.CORS{
			Origins:     []string{"*"},
			Methods:     []string{"*"},
			Headers:     []string{"*"},
			Credentials: true,
			MaxAge:      time.Hour,
		}})

		const allow = "Access-Control-Allow-"
		preflight := func(path, origin string, want ...string) {
			got := l.send("OPTIONS", path, "", "Origin: "+origin, "Access-Control-Request-Method: DELETE",
				"Access-Control-Request-Headers: a,b")
			expect(l, "status", got.StatusCode, http.StatusNoContent)
			expectHeaders(l, got.Header, want...)
		}

		preflight("/", "https://app.test", allow+"Origin: https://app.test", allow+"Methods: PUT, PATCH",
			allow+"Headers: Key", "Access-Control-Max-Age: 5")
		preflight("/", "https://other.test", allow+"Origin: ", allow+"Methods: ")
		preflight("/any", "https://other.test", allow+"Origin: https://other.test", allow+"Methods: DELETE",
			allow+"Headers: a,b",
			allow+"Credentials: true", "Access-Control-Max-Age: 3600",
			"Vary: Origin|Access-Control-Request-Method|Access-Control-Request-Headers")

		got := l.send("OPTIONS", "/", "", "Origin: https://app.test")
		expect(l, "an OPTIONS that is no preflight", got.verdict(), "401")
		expectHeaders(l, got.Header, allow+"Origin: https://app.test")
		expect(l, "requests at the backend", web.count(), 0)
	})
}
