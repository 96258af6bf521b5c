package gateway_test

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"runtime"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

// BenchmarkIdleWebSockets reports the heap and stacks for each of 1,000 WebSockets that are idle after a message in
// each direction. The figure includes the net.Conn of the client and of the backend, but not the kernel's sockets.
func BenchmarkIdleWebSockets(b *testing.B) {
	for b.Loop() {
		b.ReportMetric(bytesPerIdleWebSocket(b, 1000), "B/socket")
	}
}

func bytesPerIdleWebSocket(b *testing.B, count int) float64 {
	b.Helper()
	backend := must(net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}))
	defer backend.Close()

	routes := must(gateway.NewRoutes(gateway.Spec{
		Listeners: []gateway.Listener{{Name: "http", Addr: "127.0.0.1:0"}},
		Routes:    []gateway.Route{{Name: "all", Backends: to(backend.Addr().String())}},
	}))
	g := must(gateway.Open(gateway.Config{Routes: routes}))
	defer g.Close()

	before := heapAndStackBytes()
	for range count {
		client, server := upgradeThrough(b, g, backend)
		defer client.Close()
		defer server.Close()

		passFrame(b, client, server, "\x81\x82\x00\x00\x00\x00hi")
		passFrame(b, server, client, "\x81\x02hi")
	}

	return (heapAndStackBytes() - before) / float64(count)
}

// upgradeThrough does the handshake of RFC 6455, with the key of its example, and returns both ends.
func upgradeThrough(b *testing.B, g *gateway.Gateway, backend *net.TCPListener) (client, server net.Conn) {
	b.Helper()
	const upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\n"
	const request = "GET / HTTP/1.1\r\nHost: a\r\n" + upgrade +
		"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
	const response = "HTTP/1.1 101 Switching Protocols\r\n" + upgrade +
		"Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n"
	deadline := time.Now().Add(time.Minute)

	client = must(net.Dial("tcp", g.Addr().String()))
	expect(b, "error", client.SetDeadline(deadline), nil)
	must(io.WriteString(client, request))

	expect(b, "error", backend.SetDeadline(deadline), nil)
	server = must(backend.Accept())
	expect(b, "error", server.SetDeadline(deadline), nil)
	must(http.ReadRequest(bufio.NewReader(server)))
	must(io.WriteString(server, response))

	reply := must(http.ReadResponse(bufio.NewReader(client), nil))
	expect(b, "status", reply.StatusCode, http.StatusSwitchingProtocols)

	return client, server
}

func passFrame(b *testing.B, sender, receiver net.Conn, frame string) {
	b.Helper()
	must(io.WriteString(sender, frame))

	got := make([]byte, len(frame))
	must(io.ReadFull(receiver, got))
	expect(b, "frame", string(got), frame)
}

func heapAndStackBytes() float64 {
	runtime.GC()
	runtime.GC() // a sync.Pool takes two collections to empty

	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return float64(stats.HeapAlloc + stats.StackInuse)
}
