package main

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"
)

func newTestGenerator(t *testing.T) *loadGenerator {
	t.Helper()
	g, err := newLoadGenerator(1)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(g.close)
	return g
}

// serveRawResponses returns the address of a server for one connection, which closes after an empty response.
func serveRawResponses(t *testing.T, respond func(request int) string) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })

	go func() {
		c, err := l.Accept()
		if err != nil {
			return
		}
		defer c.Close()

		for i, r := 0, bufio.NewReader(c); ; i++ {
			if _, err := http.ReadRequest(r); err != nil {
				return
			}
			if n, _ := io.WriteString(c, respond(i)); n == 0 {
				return
			}
		}
	}()

	return l.Addr().String()
}

func TestLoadGeneratorAnswersItself(t *testing.T) {
	g := newTestGenerator(t)
	for _, load := range []httpLoad{{4, smallBody}, {4, largeBody}, {1, 20 << 20}} {
		// The last exceeds a socket's buffer.
		if err := g.connectClients(g.backends[0], load); err != nil {
			t.Fatal(err)
		}
		before := g.sent
		result, err := g.runPhase(t.Context(), closedLoop, func(time.Duration) bool { return g.sent-before >= 10 })
		if err != nil || len(result.latencies) != g.sent-before {
			t.Errorf("%v: %d answers to %d requests: %v", load, len(result.latencies), g.sent-before, err)
		}
	}
}

func TestLoadGeneratorChecksResponses(t *testing.T) {
	for response, want := range map[string]string{
		"HTTP/1.1 502 Bad Gateway\r\nContent-Length: 2\r\n\r\nxx": "want status 200",
		"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\nx":           "and 2 bytes",
		"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nxxx":         "too long",
		"": "unexpected EOF",
	} {
		g := newTestGenerator(t)
		err := g.connectClients(serveRawResponses(t, func(int) string { return response }), httpLoad{1, 2})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := g.runFor(t.Context(), closedLoop, 0); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", response, err, want)
		}
	}
}

// A server that stalls once delays all the requests that become due meanwhile, although the only client is waiting.
func TestLoadGeneratorOmitsNoRequest(t *testing.T) {
	const stall = 200 * time.Millisecond
	g := newTestGenerator(t)
	if err := g.connectClients(serveRawResponses(t, func(request int) string {
		if request == 0 {
			time.Sleep(stall)
		}
		return "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nxx"
	}), httpLoad{1, 2}); err != nil {
		t.Fatal(err)
	}

	result, err := g.runFor(t.Context(), 1000, stall/2)
	delayed := 0
	for _, latency := range result.latencies {
		if latency >= stall/2 {
			delayed++
		}
	}

	if err != nil || delayed < 40 {
		t.Errorf("%d of about 100 requests count as delayed: %v", delayed, err)
	}
}
