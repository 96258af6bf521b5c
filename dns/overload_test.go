package dns

import (
	"fmt"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	mdns "github.com/miekg/dns"
)

// startSerialUpstream starts an upstream that takes perQuery for each query, one after the other.
func startSerialUpstream(t *testing.T, n *memnet.Net, perQuery time.Duration) netip.AddrPort {
	host := n.Host("up")
	conn, err := host.ListenPacket(t.Context(), "udp", ":53")
	mustSucceed(t, err)

	var work sync.WaitGroup
	t.Cleanup(func() {
		conn.Close()
		work.Wait()
	})

	work.Go(func() {
		buf := make([]byte, 512)
		for {
			var q mdns.Msg
			size, from, err := conn.ReadFrom(buf)
			if err != nil || q.Unpack(buf[:size]) != nil {
				return
			}

			time.Sleep(perQuery)
			header := mdns.RR_Header{Name: q.Question[0].Name, Rrtype: mdns.TypeA, Class: mdns.ClassINET, Ttl: 60}
			reply := new(mdns.Msg).SetReply(&q)
			reply.RecursionAvailable, reply.Answer = true, []mdns.RR{&mdns.A{Hdr: header, A: []byte{192, 0, 2, 1}}}
			packed, _ := reply.Pack()
			conn.WriteTo(packed, from)
		}
	})

	return netip.AddrPortFrom(host.Addr(), 53)
}

func TestOverloadedUpstreamHarmsNoOtherNames(t *testing.T) {
	scale.Gate(t)
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		const perQuery, factor, seconds = 5 * time.Millisecond, 10, 8

		_, corp := startUpstream(t, n, "corp", "corp.test.", map[string]string{"*": "10.0.0.7"})
		srv := serveInMemory(t, n, Config{Recursion: hostPrefix(n.Host("client")), Routes: map[string]Source{
			"cluster.local": webZone(t),
			"corp.test":     startForwarder(t, n, corp),
			".":             startForwarder(t, n, startSerialUpstream(t, n, perQuery)),
		}})
		wantAnswer(t, n, "client", "cached.example. A", "NOERROR 192.0.2.1")

		flood, err := n.Host("client").DialContext(t.Context(), "udp", "server:53")
		mustSucceed(t, err)
		defer flood.Close()

		for second := range seconds {
			for i := range factor * int(time.Second/perQuery) {
				packed, _ := questionA(fmt.Sprintf("n%d-%d.example.", second, i)).Pack()
				flood.Write(packed)
				time.Sleep(perQuery / factor)
			}

			began := time.Now()
			wantAnswer(t, n, "client", webName+" A", "NOERROR 10.0.0.1")
			wantAnswer(t, n, "client", "cached.example. A", "NOERROR 192.0.2.1")
			wantAnswer(t, n, "client", fmt.Sprint("db", second, ".corp.test. A"), "NOERROR 10.0.0.7")
			if took := time.Since(began); took > 0 {
				t.Errorf("in second %d, the other names took %v", second, took)
			}
		}

		if waiting, most := srv.Stats().Waiting, 1.2*float64(time.Second/perQuery); float64(waiting) > most {
			t.Errorf("%d queries wait, want about what the upstream answers in a second", waiting)
		}

		time.Sleep(2 * time.Second)
		wantAnswer(t, n, "client", "after.example. A", "NOERROR 192.0.2.1")
	})
}
