package proxy

import (
	"io"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// ipv4Conn is one end of a pipe, at an IPv4 address.
type ipv4Conn struct{ net.Conn }

func (ipv4Conn) LocalAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(10, 0, 0, 1), Port: 30081} }

func TestHealthCheckConnections(t *testing.T) {
	const get, ok = "GET /healthz HTTP/1.1\r\nHost: a\r\n\r\n", "HTTP/1.1 200 OK"
	for _, tc := range []struct {
		name, sent string
		want       []string
		bodies     int
		open       time.Duration
	}{
		{"keep-alive", get + get, []string{ok, ok}, 2, healthCheckTimeout},
		{"close", "GET / HTTP/1.1\r\nConnection: close\r\n\r\n" + get, []string{ok}, 1, 0},
		{"HTTP/1.0", "OPTIONS / HTTP/1.0\r\n\r\n", []string{"HTTP/1.0 200 OK"}, 1, 0},
		{"HEAD", "HEAD / HTTP/1.1\r\n\r\n" + get, []string{ok, ok}, 1, healthCheckTimeout},
		{"body", "POST / HTTP/1.1\r\nContent-Length: 3\r\n\r\nabc" + get, []string{ok, ok}, 2, healthCheckTimeout},
		{"silence", "", nil, 0, healthCheckTimeout},
		{"half a request", "GET / HTTP/1.1\r\n", nil, 0, healthCheckTimeout},
		{"not HTTP", "hello\r\n\r\n", []string{"HTTP/1.1 400 Bad Request"}, 0, 0},
		{"too large", "GET / HTTP/1.1\r\nA: " + strings.Repeat("a", maxHealthCheckBytes) + "\r\n\r\n", []string{"HTTP/1.1 400 Bad Request"}, 0, 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := &healthCheck{failing: new(atomic.Bool), ctx: t.Context(), sockets: map[*io.Closer]bool{}}
				c.local[0].Store(1)
				client, server := net.Pipe()
				began := time.Now()
				var wg sync.WaitGroup
				wg.Go(func() { c.serveConn(ipv4Conn{server}) })
				wg.Go(func() { _, _ = io.WriteString(client, tc.sent) }) // the server may close before it has read all
				reply, err := io.ReadAll(client)
				wg.Wait()

				got := regexp.MustCompile(`HTTP/1[^\r]*`).FindAllString(string(reply), -1)
				if err != nil || !slices.Equal(got, tc.want) ||
					strings.Count(string(reply), "localEndpoints") != tc.bodies {
					t.Errorf("got %q, %v; want %q with %d bodies", reply, err, tc.want, tc.bodies)
				}

				if open := time.Since(began); open != tc.open || len(c.sockets) != 0 {
					t.Errorf("open for %v, want %v; %d sockets are left", open, tc.open, len(c.sockets))
				}
			})
		})
	}
}

func TestHealthCheckCountsEndpointsThatServeAPort(t *testing.T) {
	s := web(endpoint("10.0.0.1"), endpoint("fd00::1"))
	if got := countLocalEndpoints(&s, ""); got != [2]int64{1, 1} {
		t.Errorf("with ports: %v", got)
	}

	s.Slices[0].Ports, s.Slices[1].Ports[0].Name, s.Slices[1].Ports[1].Protocol = nil, "other", ""
	if got := countLocalEndpoints(&s, ""); got != [2]int64{} {
		t.Errorf("without a port of the service: %v", got)
	}

	c := &healthCheck{failing: new(atomic.Bool)}
	c.local[0].Store(countLocalEndpoints(&s, "")[0])
	response := c.answer(&http.Request{}, ipv4Conn{}.LocalAddr())
	defer response.Body.Close()

	body, _ := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusServiceUnavailable || !strings.Contains(string(body), `"localEndpoints":0`) {
		t.Errorf("the answer is %d %s", response.StatusCode, body)
	}
}
