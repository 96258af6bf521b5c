package runner

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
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
					if r, err := http.ReadRequest(bufio.NewReader(server)); err != nil || !r.Close || r.URL.Path != "/ready" {
						t.Errorf("the request: %+v, %v", r, err)
					}
					_, _ = io.WriteString(server, tc.reply) // the probe need not read all
				})
				request, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://pod/ready", nil)
				began, status := time.Now(), 0
				response, err := sendProbeRequest(ctx, client, request) //nolint:bodyclose // it closes the connection
				if err == nil {
					status = response.StatusCode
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
	request, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, server.URL, nil)
	response, err := sendProbeRequest(t.Context(), conn, request) //nolint:bodyclose // it closes the connection
	if err != nil || response.StatusCode != http.StatusNotFound {
		t.Errorf("got %+v, %v; want 404", response, err)
	}
}

func TestProbeHeaders(t *testing.T) {
	for header, want := range map[[2]string]bool{
		{"X-A_b", "a\tb ü"}: true, {"A", ""}: true, {"", "b"}: false, {"A b", "c"}: false, {"A:", "b"}: false, {"A", "b\r\nC: d"}: false,
	} {
		if got := isValidHeader(header[0], header[1]); got != want {
			t.Errorf("%q is valid: %v, want %v", header, got, want)
		}
	}
}
