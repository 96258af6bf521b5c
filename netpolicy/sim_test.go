package netpolicy

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/nft"
)

// sim runs the rules of a plan on a packet as the kernel does: registers, lookups that end a rule, jumps.
type sim struct {
	plan  *nft.Plan
	sets  map[string]map[string]string // exact sets
	reg   [64]byte
	proto uint8
	net   []byte // network header
	th    []byte // transport header
	state uint32
	mark  uint32
	prio  string
	local func(netip.Addr) bool
	lo    bool   // it does not leave the host
	nat   uint32 // status of its connection
	rates string // rate limits applied to the packet

	// Simulates a concurrent update: after left lookups, the sets of after are used.
	after *sim
	left  int
}

func newSim(p *nft.Plan) *sim {
	s := &sim{
		plan:  p,
		sets:  map[string]map[string]string{},
		state: nft.StateNew,
		local: func(netip.Addr) bool { return false },
	}

	for i := range p.Sets {
		if set := &p.Sets[i]; !set.Interval {
			m := map[string]string{}
			for _, e := range set.Elements {
				m[e.Key] = e.Data
			}
			s.sets[set.Name] = m
		}
	}

	return s
}

func (s *sim) packet(src, dst netip.Addr, proto uint8, port uint16) {
	s.proto, s.rates = proto, ""
	if src.Is4() {
		s.net = make([]byte, 20)
		s.net[0] = 0x45
		copy(s.net[12:], src.AsSlice())
		copy(s.net[16:], dst.AsSlice())
	} else {
		s.net = make([]byte, 40)
		s.net[0], s.net[7] = 0x60, 255
		copy(s.net[8:], src.AsSlice())
		copy(s.net[24:], dst.AsSlice())
	}

	s.th = make([]byte, 8)
	switch proto {
	case 1:
		s.th[0] = 8
	case 58:
		s.th[0] = 128
	default:
		binary.BigEndian.PutUint16(s.th, 40000)
	}

	binary.BigEndian.PutUint16(s.th[2:], port)
}

// hook returns the verdict of a base chain and the rule that decided.
func (s *sim) hook(name string) (pass bool, by string) {
	v, by := s.chain(name)
	return v != "drop" && v != "reject", by
}

func (s *sim) chain(name string) (verdict, by string) {
	c := s.plan.Chain(name)
rules:
	for i := range c.Rules {
		r := &c.Rules[i]
		for _, e := range r.Exprs {
			next, end := s.step(e)
			if !next {
				continue rules
			}

			switch {
			case end == "":
			case strings.HasPrefix(end, "jump "):
				if v, by := s.chain(end[5:]); v != "" && v != "return" {
					return v, by
				}
			case strings.HasPrefix(end, "goto "):
				return s.chain(end[5:])
			default:
				return end, name + "/" + r.ID
			}
		}
	}

	return "", ""
}

func (s *sim) at(r uint32, n int) []byte { return s.reg[4*int(nft.RegOf(r)) : 4*int(nft.RegOf(r))+n] }

func (s *sim) load(r uint32, b []byte) {
	clear(s.at(r, (len(b)+3)&^3))
	copy(s.at(r, len(b)), b)
}

func (s *sim) width(set string) int {
	n := 0
	for _, t := range s.plan.Set(set).Key {
		if t == nft.TypeIPv6 {
			n += 16
		} else {
			n += 4
		}
	}
	return n
}

func (s *sim) find(set string, r uint32) (string, bool) {
	k := string(s.at(r, s.width(set)))
	if s.after != nil {
		s.left--
		if s.left < 0 {
			return s.after.get(set, k)
		}
	}
	return s.get(set, k)
}

func (s *sim) get(set, k string) (string, bool) {
	if m := s.sets[set]; m != nil {
		v, ok := m[k]
		return v, ok
	}

	st := s.plan.Set(set)
	for _, e := range st.Elements {
		end := e.End
		if end == "" {
			end = e.Key
		}

		// Every field has its own range; an address is one field.
		ok, step := true, 4
		if len(st.Key) == 1 {
			step = len(k)
		}

		for i := 0; i < len(k); i += step {
			ok = ok && e.Key[i:i+step] <= k[i:i+step] && k[i:i+step] <= end[i:i+step]
		}

		if ok {
			return e.Data, true
		}
	}

	return "", false
}

func (s *sim) step(e nft.Expr) (next bool, verdict string) {
	switch e := e.(type) {
	case *nft.Payload:
		h := s.net
		if e.Base == nft.TransportHeader {
			h = s.th
		}
		if int(e.Offset+e.Len) > len(h) {
			return false, ""
		}
		s.load(e.DestRegister, h[e.Offset:e.Offset+e.Len])
	case *nft.Meta:
		if e.SourceRegister {
			s.prio = string(s.at(e.Register, 4))
			break
		}

		switch e.Key {
		case nft.NFProto:
			s.load(e.Register, []byte{map[bool]byte{true: 2, false: 10}[len(s.net) == 20]})
		case nft.L4Proto:
			s.load(e.Register, []byte{s.proto})
		case nft.MetaMark:
			s.load(e.Register, []byte("host"))
		case nft.Priority:
			s.load(e.Register, []byte(s.prio))
		case nft.IIfName, nft.OIfName:
			s.load(e.Register, nft.Bytes(nil).IfName(map[bool]string{true: "lo", false: "eth0"}[s.lo]))
		default:
			panic(nft.FormatExpr(e))
		}
	case *nft.Ct:
		switch e.Key {
		case nft.CtState:
			s.load(e.Register, []byte(nft.U32(s.state)))
		case nft.CtDirection:
			s.load(e.Register, []byte{0})
		case nft.CtMark:
			s.load(e.Register, []byte(nft.U32(s.mark)))
		case nft.CtStatus:
			s.load(e.Register, []byte(nft.U32(s.nat)))
		default:
			panic(nft.FormatExpr(e))
		}
	case *nft.Bitwise:
		b := slices.Clone(s.at(e.SourceRegister, len(e.Mask)))
		for i := range b {
			b[i] = b[i]&e.Mask[i] ^ e.Xor[i]
		}
		s.load(e.DestRegister, b)
	case *nft.Cmp:
		c := bytes.Compare(s.at(e.Register, len(e.Data)), e.Data)
		return map[nft.CmpOp]bool{
			nft.Eq: c == 0,
			nft.Ne: c != 0,
			nft.Lt: c < 0,
			nft.Le: c <= 0,
			nft.Gt: c > 0,
			nft.Ge: c >= 0,
		}[e.Op], ""
	case *nft.Immediate:
		s.load(e.Register, e.Data)
	case *nft.Lookup:
		v, ok := s.find(e.SetName, e.SourceRegister)
		if s.plan.Set(e.SetName).Limits && ok {
			s.rates += v
		}
		if ok && e.IsDestRegSet {
			s.load(e.DestRegister, []byte(v))
		}
		return ok != e.Invert, ""
	case *nft.Fib:
		if e.ResultOIF { // nothing is forged here
			s.load(e.Register, []byte(nft.U32(1)))
			break
		}

		at, n := 12, 4
		if len(s.net) == 40 {
			at, n = 8, 16
		}
		if e.FlagDADDR {
			at += n
		}

		a, _ := netip.AddrFromSlice(s.net[at : at+n])
		t := nft.AddrUnicast
		if s.local(a) {
			t = nft.AddrLocal
		}

		s.load(e.Register, []byte(nft.U32(t)))
	case *nft.Counter:
	case *nft.Limit:
	case *nft.Log:
	case *nft.Reject:
		return true, "reject"
	case *nft.Verdict:
		return true, nft.FormatExpr(e)
	default:
		panic(fmt.Sprintf("%T", e))
	}

	return true, ""
}
