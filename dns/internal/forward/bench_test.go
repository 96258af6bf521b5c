package forward

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	mdns "github.com/miekg/dns"
)

// warmForwarder returns a Forwarder on real sockets with n cached answers.
func warmForwarder(tb testing.TB, n int) (*Forwarder, []Question) {
	u := newFakeUpstream(tb, clusterparts.SystemNetwork{}, "127.0.0.1:0", answerWithAddr)
	f, err := New(Config{Upstreams: []netip.AddrPort{u.addr}, MinTTL: time.Hour, Timeout: time.Minute})
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { f.Close() })

	qs := make([]Question, n)
	slots := make(chan struct{}, 32)
	for i := range qs {
		qs[i] = question(fmt.Sprintf("%d.example.org.", i), mdns.TypeA)
		slots <- struct{}{}
		f.Resolve(qs[i], func([]byte) { <-slots })
	}

	for range cap(slots) {
		slots <- struct{}{}
	}

	return f, qs
}

func BenchmarkLookup(b *testing.B) {
	for _, names := range []int{1000, 100_000} {
		b.Run(fmt.Sprint(names), func(b *testing.B) {
			f, qs := warmForwarder(b, names)
			b.ReportAllocs()
			b.ResetTimer()

			b.RunParallel(func(pb *testing.PB) {
				dst := make([]byte, 0, 512)
				r := rand.New(rand.NewPCG(1, 2))
				for pb.Next() {
					if _, ok := f.Lookup(dst, qs[r.IntN(len(qs))]); !ok {
						b.Error("not there")
					}
				}
			})
		})
	}
}

func BenchmarkResolveHit(b *testing.B) {
	f, qs := warmForwarder(b, 1000)
	done := func([]byte) {}
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		f.Resolve(qs[i%len(qs)], done)
	}
}

// BenchmarkResolveMiss keeps 64 queries in flight to a minimal upstream on loopback.
func BenchmarkResolveMiss(b *testing.B) {
	pc, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		b.Fatal(err)
	}
	defer pc.Close()

	go echo(pc.(*net.UDPConn))
	f, err := New(Config{Upstreams: []netip.AddrPort{netip.MustParseAddrPort(pc.LocalAddr().String())}})
	if err != nil {
		b.Fatal(err)
	}
	defer f.Close()

	q := question("0000000000000000.example.org.", mdns.TypeA)
	slots := make(chan struct{}, 64)
	var failed atomic.Int64
	done := func(reply []byte) {
		if reply[3]&0xf != 0 {
			failed.Add(1)
		}
		<-slots
	}

	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		slots <- struct{}{}
		copy(q.Name[1:], fmt.Appendf(nil, "%016x", i))
		f.Resolve(q, done)
	}

	for range cap(slots) {
		slots <- struct{}{}
	}

	if failed.Load() > 0 {
		b.Errorf("%d failed", failed.Load())
	}
}

// echo answers each question with one address.
func echo(pc *net.UDPConn) {
	buf := make([]byte, 4096)
	for {
		n, from, err := pc.ReadFromUDPAddrPort(buf)
		if err != nil {
			return
		}
		msg := buf[:n-11] // without OPT
		binary.BigEndian.PutUint16(msg[2:], 0x8180)
		msg[7], msg[11] = 1, 0
		pc.WriteToUDPAddrPort(append(msg, 0xc0, headerLen, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 192, 0, 2, 1), from)
	}
}
