package runner

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestProbeResponses(t *testing.T) {
	for _, tc := range []struct {
		name, reply string
		status      int // 0: an error
		took        time.Duration
	}{
		{"plain", "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok", 200, 0},
		{"hints first", "HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n", 503, 0},
		{"redirect", "HTTP/1.1 302 Found\r\nLocation: /other\r\nContent-Length: 0\r\n\r\n", 302, 0},
		{"long body", "HTTP/1.1 200 OK\r\n\r\n" + strings.Repeat("a", 1<<20), 200, 0},
		{"stalled body", "HTTP/1.1 200 OK\r\n\r\n", 200, time.Second},
		{"silence", "", 0, time.Second},
		{"not HTTP", "hello\r\n", 0, 0},
		{"endless header", "HTTP/1.1 200 OK\r\nA: " + strings.Repeat("a", maxProbeResponse), 0, 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()

				client, server := net.Pipe()
				var wg sync.WaitGroup
				defer wg.Wait()

				wg.Go(func() {
					r, err := http.ReadRequest(bufio.NewReader(server))
					if err != nil || !r.Close || r.URL.Path != "/ready" {
						t.Errorf("the request: %+v, %v", r, err)
					}
					_, _ = io.WriteString(server, tc.reply) // the probe need not read all
				})

				began, status := time.Now(), 0
				response, err := sendProbeRequest(ctx, client, &url.URL{Host: "pod", Path: "/ready"},
					nil) //nolint:bodyclose // it closes the connection
				if err == nil {
					status = response.StatusCode
					if _, err := io.ReadAll(response.Body); (err != nil) != (tc.name == "stalled body") {
						t.Errorf("the body ends with %v", err)
					}
				}

				if took := time.Since(began); status != tc.status || took != tc.took {
					t.Errorf("status %d (%v) after %v, want %d after %v", status, err, took, tc.status, tc.took)
				}
			})
		})
	}
}

func TestProbeOverTLS(t *testing.T) {
	server := httptest.NewTLSServer(http.NotFoundHandler())
	defer server.Close()

	conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", server.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}

	response, err := sendProbeRequest(t.Context(), conn, &url.URL{Scheme: "https", Host: "pod"},
		nil) //nolint:bodyclose // it closes the connection
	if err != nil || response.StatusCode != http.StatusNotFound {
		t.Errorf("got %+v, %v; want 404", response, err)
	}
}

func TestProbeHeaders(t *testing.T) {
	for header, want := range map[[2]string]bool{
		{"X-A_b", "a\tb ü"}: true,
		{"A", ""}:           true,
		{"", "b"}:           false,
		{"A b", "c"}:        false,
		{"A:", "b"}:         false,
		{"A", "b\r\nC: d"}:  false,
	} {
		if got := isValidHeader(header[0], header[1]); got != want {
			t.Errorf("%q is valid: %v, want %v", header, got, want)
		}
	}
}

func TestProbeFollowsRedirectsOnThePod(t *testing.T) {
	mux := http.NewServeMux()
	server := httptest.NewServer(mux)
	defer server.Close()

	other := httptest.NewServer(http.NotFoundHandler())
	defer other.Close()

	for from, to := range map[string]string{
		"/good":     "ok",
		"/bad":      "/missing",
		"/absolute": server.URL + "/missing",
		"/circle":   "/circle",
		"/away":     other.URL,
	} {
		mux.Handle(from, http.RedirectHandler(to, http.StatusFound))
	}

	mux.HandleFunc("/ok", func(w http.ResponseWriter, r *http.Request) {
		if r.Host != "web.example" || r.Header.Get("X-Key") != "k" {
			w.WriteHeader(http.StatusForbidden)
		}
	})

	mux.HandleFunc("/short", func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Content-Length", "9") })

	addr := netip.MustParseAddrPort(server.Listener.Addr().String())
	r := Running{Pod: workload.Pod{Status: workload.PodStatus{Addrs: []netip.Addr{addr.Addr()}}}}
	for path, want := range map[string]string{
		"/good":     "",
		"/away":     "",
		"/bad":      "GET /missing: 404",
		"/absolute": "GET /missing: 404",
		"/short":    "GET /short: reading the body: unexpected EOF",
		"/circle":   "after 10 redirects",
	} {
		probe := workload.Probe{
			HTTP:    path,
			Port:    strconv.Itoa(int(addr.Port())),
			Headers: map[string]string{"host": "web.example", "X-Key": "k"},
		}
		err := r.Check(t.Context(), probe)
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", path, err, want)
		}
	}
}
