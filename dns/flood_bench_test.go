//go:build linux

package dns

import (
	"bytes"
	"net"
	"testing"

	"golang.org/x/sys/unix"
)

// BenchmarkFlood sends queries as fast as the kernel takes them, and reads no answer. An overloaded server must keep
// answering, and its heap must not grow. An operation is one batch of queries.
func BenchmarkFlood(b *testing.B) {
	const batchSize = 60

	query, err := questionA("web.shop.svc.cluster.local.").Pack()
	if err != nil {
		b.Fatal(err)
	}
	batch := bytes.Repeat(query, batchSize)

	srv := serveZones(b, webZone(b))
	conn := dialSegmenting(b, srv, len(query))
	heapBefore := heapInUse()

	for b.Loop() {
		if _, err := conn.Write(batch); err != nil {
			b.Fatal(err)
		}
	}

	answers := float64(srv.Stats().NoError)
	b.ReportMetric(float64(b.N*batchSize)/b.Elapsed().Seconds(), "queries/s")
	b.ReportMetric(answers/b.Elapsed().Seconds(), "answers/s")
	b.ReportMetric(float64(heapInUse())-float64(heapBefore), "B-heap-growth")
}

// dialSegmenting returns a socket whose writes the kernel splits into datagrams of size bytes. With one system call for
// each query, the client would be slower than the server.
func dialSegmenting(b *testing.B, srv *Server, size int) *net.UDPConn {
	b.Helper()
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(srv.Addr()))
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { conn.Close() })

	raw, err := conn.SyscallConn()
	if err != nil {
		b.Fatal(err)
	}

	var refused error
	err = raw.Control(func(fd uintptr) {
		refused = unix.SetsockoptInt(int(fd), unix.SOL_UDP, unix.UDP_SEGMENT, size)
	})
	if err != nil {
		b.Fatal(err)
	}
	if refused != nil {
		b.Skip("this kernel does not segment UDP: ", refused)
	}

	return conn
}
