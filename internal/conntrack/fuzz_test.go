package conntrack

import (
	"net/netip"
	"testing"
)

func FuzzFlow(f *testing.F) {
	e := newAttrEncoder()
	t := Tuple{Proto: UDP, Src: netip.MustParseAddrPort("10.0.0.1:5"), Dst: netip.MustParseAddrPort("10.0.0.2:53")}
	t.encode(e, 0)
	b, _ := e.Encode()
	f.Add(append([]byte{byte(4 + len(b)), 0, ctaTupleOrig, 0x80}, b...))
	f.Add([]byte{8, 0, ctaMark, 0, 0, 0, 0, 1})

	f.Fuzz(func(t *testing.T, b []byte) {
		if fl, err := decodeFlow(b); err == nil {
			_ = fl.Orig.isIPv6()
		}
	})
}

func FuzzPacket(f *testing.F) {
	v4 := []byte{0x45, 0, 0, 28, 0, 0, 0, 0, 64, 17, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2, 0, 5, 0, 53}
	v6 := append([]byte{0x60, 0, 0, 0, 0, 16, 0, 64}, make([]byte, 32)...)
	v6 = append(v6, 6, 0, 0, 0, 0, 0, 0, 0, 1, 2, 3, 4)
	f.Add(v4)
	f.Add(v6)
	f.Add(v4[:20])

	f.Fuzz(func(t *testing.T, b []byte) {
		_, _ = decodeLoggedPacket(b)
		p := Packet{Payload: b}
		if tu, ok := p.Tuple(); ok && (!tu.Src.Addr().IsValid() || !tu.Dst.Addr().IsValid()) {
			t.Errorf("no address in %+v", tu)
		}
	})
}

func TestTuple(t *testing.T) {
	v6 := append([]byte{0x60, 0, 0, 0, 0, 16, 0, 64}, make([]byte, 32)...)
	v6[8], v6[24] = 0xfd, 0xfe
	v6 = append(v6, 6, 0, 0, 0, 0, 0, 0, 0, 1, 2, 3, 4) // hop-by-hop options, then TCP
	for _, c := range []struct {
		name string
		b    []byte
		want string // source, destination; empty: none
	}{
		{"IPv4 UDP", []byte{0x45, 0, 0, 28, 0, 0, 0, 0, 64, 17, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2, 0, 5, 0, 53}, "10.0.0.1:5 10.0.0.2:53"},
		{"later fragment", []byte{0x45, 0, 0, 28, 0, 0, 0, 1, 64, 17, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2, 0, 5, 0, 53}, ""},
		{"options", []byte{0x46, 0, 0, 28, 0, 0, 0, 0, 64, 6, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2, 1, 1, 1, 1, 0, 5, 0, 53}, "10.0.0.1:5 10.0.0.2:53"},
		{"cut short", []byte{0x45, 0, 0, 28, 0, 0, 0, 0, 64, 17, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2, 0, 5}, ""},
		{"IPv6 with options", v6, "[fd00::]:258 [fe00::]:772"},
		{"garbage", make([]byte, 60), ""},
	} {
		p := Packet{Payload: c.b}
		tu, ok := p.Tuple()
		got := ""
		if ok {
			got = tu.Src.String() + " " + tu.Dst.String()
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}
