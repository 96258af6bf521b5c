package netpolicy

import (
	"encoding/binary"
	"hash/crc32"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
)

// sctpInit is the first packet of an association (RFC 9260, 3.3.2).
func sctpInit(src, dst uint16) []byte {
	b := make([]byte, 32)
	binary.BigEndian.PutUint16(b, src)
	binary.BigEndian.PutUint16(b[2:], dst)
	b[12], b[15] = 1, 20            // INIT and its length
	b[19], b[23], b[31] = 1, 255, 1 // tag, window, first number
	b[25], b[27] = 1, 1             // streams
	binary.LittleEndian.PutUint32(b[8:], crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)))
	return b
}

// SCTP is matched by port, like TCP. The test uses raw packets, because kernels forward SCTP even if they lack SCTP
// sockets.
func TestSCTP(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	e := openEnforcer(t, Config{NetNS: s.router.Path(), Node: "node1", OnClose: Remove})
	p := onlyFrom(t, "web", "ok")
	p.Ingress[0].Ports = []Port{
		{Protocol: clusterparts.SCTP, Port: 7},
		{Protocol: clusterparts.SCTP, Port: 100, EndPort: 200},
		{Port: 8},
	}

	s.must(e.Apply(t.Context(), mustNew(t, siteWorld(sitePod(0, "web"), sitePod(1, "ok"), sitePod(2, "no")), p)))
	for network, addrs := range map[string][]netip.Addr{"ip4:132": addrs4, "ip6:132": addrs6} {
		in, err := s.hosts[addrs[16]].ListenPacket(t.Context(), network, addrs[16].String())
		s.must(err)
		defer in.Close()

		for _, c := range []struct {
			from int
			port uint16
			pass bool
		}{
			{2, 7, false}, {1, 8, false}, {1, 7, true}, {1, 99, false}, {2, 150, false}, {1, 150, true},
			{1, 201, false}, {1, 200, true},
		} {
			out, err := s.hosts[addrs[16+c.from]].ListenPacket(t.Context(), network, addrs[16+c.from].String())
			s.must(err)
			_, err = out.WriteTo(sctpInit(5000, c.port), &net.IPAddr{IP: addrs[16].AsSlice()})
			s.must(err)
			out.Close()
			if !c.pass { // the next one that passes must be the first to arrive
				continue
			}

			b := make([]byte, 100)
			_ = in.SetReadDeadline(time.Now().Add(patience))

			n, from, err := in.ReadFrom(b)
			if err != nil || n != 32 || binary.BigEndian.Uint16(b[2:]) != c.port {
				t.Errorf("%s: to port %d came %x from %v, %v", network, c.port, b[:n], from, err)
			}
		}
	}

	if c, err := e.Counters(t.Context()); err != nil || c.Ingress.Denied.Packets != 10 {
		t.Errorf("%+v, %v", c, err)
	}
}
