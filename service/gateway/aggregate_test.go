package gateway_test

import (
	"fmt"
	"io"
	"math"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

// startParts returns a function that makes parts. Each waits for 1 s, and then answers with a status and a text. Status
// 0 hangs.
func (l *lab) startParts() func(key string, status int, text string) gateway.Part {
	addr := l.startBackend("parts", func(w http.ResponseWriter, r *http.Request) {
		status, wait := must(strconv.Atoi(r.Header.Get("Status"))), time.Second
		if status == 0 {
			wait = time.Hour
		}

		select {
		case <-time.After(wait):
			w.WriteHeader(status)
			io.WriteString(w, r.Header.Get("Text"))
		case <-r.Context().Done():
		}
	})

	return func(key string, status int, text string) gateway.Part {
		headers := &gateway.HeaderChanges{Set: map[string]string{"Status": strconv.Itoa(status), "Text": text}}
		return gateway.Part{Key: key, Backend: gateway.Backend{Addrs: []string{addr}, RequestHeaders: headers}}
	}
}

func TestAggregateFollowsItsPolicyForPartialFailure(t *testing.T) {
	inLab(t, func(l *lab) {
		part := l.startParts()
		optional := func(p gateway.Part) gateway.Part { p.Optional = true; return p }
		good, hangs, limited := part("a", 200, "1"), part("b", 0, ""), part("b", 0, "")
		limited.Timeout = 3 * time.Second
		l.serve()

		for _, c := range []struct {
			want  string // the verdict, the failed parts and the time
			parts []gateway.Part
		}{
			{`{"a":1,"b":["<",1e999],"c":null} [] 1s`, []gateway.Part{good, part("b", 201, `[ "<", 1e999 ]`), part("c", 204, "")}},
			{`{"a":2,"x":3,"y":4} [] 1s`, []gateway.Part{good, part("", 200, `{"a":2,"x":2}`), part("", 200, `{"x":3,"y":4}`), part("", 204, "")}},
			{`{"a":1,"b":null} [b 2] 1s`, []gateway.Part{good, optional(part("b", 404, "2")), optional(part("", 500, ""))}},
			{`{"a":1,"b":null} [b] 3s`, []gateway.Part{good, optional(limited)}},
			{`504 [] 3s`, []gateway.Part{good, limited}},
			{`404 [] 1s`, []gateway.Part{hangs, part("c", 404, "")}},
			{`502 [] 1s`, []gateway.Part{optional(hangs), good, part("c", 500, "{}")}},
			{`502 [] 1s`, []gateway.Part{good, part("b", 302, "{}")}},
			{`502 [] 1s`, []gateway.Part{good, part("b", 200, `1,"injected":2`)}},
			{`502 [] 1s`, []gateway.Part{good, part("", 200, "[]")}},
			{`502 [] 1s`, []gateway.Part{good, part("b", 200, strings.Repeat("1", 21))}},
			{`503 [] 0s`, []gateway.Part{good, {Key: "b", Backend: gateway.Backend{Service: "no/such"}}}},
			{`403 [] 1s`, []gateway.Part{optional(part("a", 403, "")), optional(part("b", 500, ""))}},
		} {
			l.setSpec(gateway.Spec{
				Routes: []gateway.Route{{Name: "r", Aggregate: &gateway.Aggregate{Parts: c.parts, MaxBytes: 20}}},
			})
			start := time.Now()
			got := l.get("/")
			failed := got.Header.Values(gateway.HeaderFailedParts)
			expect(l, "result", fmt.Sprint(strings.TrimSpace(got.verdict()), " ", failed, " ",
				time.Since(start).Round(time.Second)), c.want)
			expect(l, "no-store for "+c.want, got.Header.Get("Cache-Control") == "no-store",
				got.StatusCode == http.StatusOK)
			expect(l, "in flight after "+c.want, l.endpointAt(good.Backend.Addrs[0]).InFlight, 0)
		}

		expect(l, "failures that the endpoint is blamed for: its timeouts",
			l.endpointAt(good.Backend.Addrs[0]).Failures, 2)
	})
}

func TestEachPartGetsTheRequestAtItsOwnPath(t *testing.T) {
	inLab(t, func(l *lab) {
		addr := l.startBackend("web", func(w http.ResponseWriter, r *http.Request) {
			expectHeaders(l, r.Header, "Accept: application/json", "Accept-Encoding: ", "If-None-Match: ",
				"X-Consumer: ann")
			fmt.Fprintf(w, `"%s %s %s"`, r.Method, r.RequestURI, must(io.ReadAll(r.Body)))
		})

		at := func(key string) gateway.Part {
			return gateway.Part{
				Key:     key,
				Backend: gateway.Backend{Addrs: []string{addr}, Rewrite: &gateway.Rewrite{Prefix: "/" + key}},
			}
		}

		l.open(gateway.Config{Limits: gateway.Limits{ReplayBytes: 4}}, gateway.Spec{
			Consumers: withKeys("ann"),
			Routes: []gateway.Route{{
				Name: "r", Matches: under("/page"), Auth: &gateway.Auth{APIKeyHeader: "Key"},
				Aggregate: &gateway.Aggregate{Parts: []gateway.Part{at("user"), at("cart")}, MaxBytes: math.MaxInt64},
			}},
		})

		headers := []string{"Key: ann", "Accept: text/html", "Accept-Encoding: gzip", `If-None-Match: "1"`}
		got := l.send("POST", "/page/7?q", "body", headers...)
		expect(l, "result", got.text, `{"cart":"POST /cart/7?q body","user":"POST /user/7?q body"}`+"\n")
		expectHeaders(l, got.Header, "Content-Type: application/json")
		expect(l, "length for HEAD",
			l.send("HEAD", "/page", "", headers...).ContentLength, l.get("/page", headers...).ContentLength)
		expect(l, "a body that cannot be kept", l.send("POST", "/page", "longer", headers...).verdict(), "413")
	})
}
