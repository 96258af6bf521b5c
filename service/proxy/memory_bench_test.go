//go:build linux

package proxy

import (
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

// BenchmarkKernelMemory reports the kernel's memory for each of 30,000 services with three endpoints. The figure is a
// change in /proc/meminfo, so other programs affect it. One operation is enough: use -benchtime 1x.
func BenchmarkKernelMemory(b *testing.B) {
	const services = 30_000

	for _, c := range []struct {
		name   string
		change func(i int, s *clusterparts.Service)
	}{
		{"IPv4", func(int, *clusterparts.Service) {}},
		{"node port", func(i int, s *clusterparts.Service) { s.Ports[0].NodePort = uint16(30_000 + i) }},
		{"IPv6", func(_ int, s *clusterparts.Service) { moveToIPv6(s) }},
	} {
		b.Run(c.name, func(b *testing.B) {
			all := make([]clusterparts.Service, services)
			for i := range all {
				all[i] = numberedService(i, 3)
				c.change(i, &all[i])
			}

			for b.Loop() {
				b.ReportMetric(float64(kernelBytesOf(b, all))/services, "B/service")
			}
			b.ReportMetric(0, "ns/op") // most of the time is waiting
		})
	}
}

// moveToIPv6 puts the addresses of a numberedService into fd00::/96.
func moveToIPv6(s *clusterparts.Service) {
	convert := func(addr netip.Addr) netip.Addr {
		a := addr.As4()
		return netip.AddrFrom16([16]byte{0: 0xfd, 12: a[0], a[1], a[2], a[3]})
	}

	s.VIPs[0] = convert(s.VIPs[0])
	slice := s.Slices[0]
	slice.IPv6 = true
	for i := range slice.Endpoints {
		slice.Endpoints[i].Addr = convert(slice.Endpoints[i].Addr)
	}
}

// kernelBytesOf programs the services in a new namespace, and returns by how much the kernel's memory grows.
func kernelBytesOf(b *testing.B, all []clusterparts.Service) int64 {
	b.Helper()
	p, err := Open(Config{
		Mode:      NFTables,
		NetNS:     nstest.New(b).Host("node").Path(),
		Node:      "node-1",
		VIPs:      []netip.Prefix{netip.MustParsePrefix("10.100.0.0/16"), netip.MustParsePrefix("fd00::a64:0/112")},
		NodeAddrs: []netip.Addr{netip.MustParseAddr("192.0.2.1")},
	})
	if err != nil {
		b.Fatal(err)
	}
	defer p.Close()

	before := settledKernelBytes(b)
	if err := p.Apply(b.Context(), all); err != nil {
		b.Fatal(err)
	}

	return settledKernelBytes(b) - before
}

// settledKernelBytes waits until the kernel has stopped freeing earlier namespaces and elements, which it defers.
func settledKernelBytes(b *testing.B) int64 {
	b.Helper()
	const noise = 256 << 10

	last := unreclaimableKernelBytes(b)
	for quiet := 0; quiet < 5; {
		time.Sleep(100 * time.Millisecond)

		now := unreclaimableKernelBytes(b)
		if now > last-noise {
			quiet++
		} else {
			quiet = 0
		}
		last = now
	}

	return last
}

func unreclaimableKernelBytes(b *testing.B) (sum int64) {
	b.Helper()
	text, err := os.ReadFile("/proc/meminfo")
	if err != nil {
		b.Fatal(err)
	}

	for line := range strings.Lines(string(text)) {
		name, value, _ := strings.Cut(line, ":")
		if name != "SUnreclaim" && name != "Percpu" && name != "VmallocUsed" {
			continue
		}

		var kibibytes int64
		if _, err := fmt.Sscan(value, &kibibytes); err != nil {
			b.Fatalf("reading %s in /proc/meminfo: %v", name, err)
		}
		sum += kibibytes << 10
	}

	return sum
}
