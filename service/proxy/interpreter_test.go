package proxy

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/internal/nft"
)

// machine runs the rules of a plan for one packet, as the kernel would.
type machine struct {
	plan   *nft.Plan
	v6     bool
	src    netip.Addr
	dst    netip.AddrPort
	proto  uint8
	random func(n uint32) uint32
	asked  netip.AddrPort    // dst before DNAT
	kept   map[string]string // dynamic maps: name and key to datum

	regs [64]byte
	nat  netip.AddrPort
	end  string // "", "accept", "drop", "reset", "unreachable"
}

func (m *machine) put(r uint32, s string) {
	if n := 4*int(nft.RegOf(r)) + len(s); n > len(m.regs) {
		panic("beyond the registers")
	}
	copy(m.regs[4*nft.RegOf(r):], s)
	for i := 4*int(nft.RegOf(r)) + len(s); i%4 != 0; i++ {
		m.regs[i] = 0
	}
}

func (m *machine) get(r uint32, n int) string {
	return string(m.regs[4*int(nft.RegOf(r)) : 4*int(nft.RegOf(r))+n])
}

func widthOf(ts []nft.Type) int {
	n := 0
	for _, t := range ts {
		n += map[nft.Type]int{nft.TypeIPv4: 4, nft.TypeIPv6: 16, nft.TypeProto: 4, nft.TypePort: 4, nft.TypeMark: 4}[t]
	}
	return n
}

func (m *machine) find(set string, r uint32) (*nft.Element, bool) {
	s := m.plan.Set(set)
	key := m.get(r, widthOf(s.Key))
	if s.Dynamic {
		datum, ok := m.kept[set+key]
		return &nft.Element{Data: datum}, ok
	}

	if s.Interval { // each key field must lie within its range
		for i := range s.Elements {
			e, in, at := &s.Elements[i], true, 0
			for _, f := range s.Key {
				n := widthOf([]nft.Type{f})
				in = in && key[at:at+n] >= e.Key[at:at+n] && key[at:at+n] <= max(e.End, e.Key)[at:at+n]
				at += n
			}
			if in {
				return e, true
			}
		}

		return nil, false
	}

	i, ok := slices.BinarySearchFunc(s.Elements, key, func(e nft.Element, k string) int {
		if e.Key < k {
			return -1
		} else if e.Key > k {
			return 1
		}
		return 0
	})

	if !ok {
		return nil, false
	}

	return &s.Elements[i], true
}

// run executes a chain and leaves the verdict in m.end, or "" if there is none.
func (m *machine) run(chain string) {
	for _, r := range m.plan.Chain(chain).Rules {
		for _, e := range r.Exprs {
			goOn, verdict := m.step(e)
			if verdict != nil {
				switch {
				case *verdict == *nft.Drop:
					m.end = "drop"
				case *verdict == *nft.Accept, *verdict == *nft.Return:
					m.end = "accept"
				case *verdict == *nft.Goto(verdict.Chain):
					m.run(verdict.Chain)
					if m.end == "" {
						m.end = "accept" // the base chain's policy
					}
				default:
					panic(verdict)
				}
			}

			if m.end != "" {
				return
			}
			if !goOn {
				break
			}
		}
	}
}

func (m *machine) step(e nft.Expr) (goOn bool, v *nft.Verdict) {
	switch e := e.(type) {
	case *nft.Meta:
		switch {
		case e.Key == nft.L4Proto:
			m.put(e.Register, string([]byte{m.proto}))
		case e.Key == nft.MetaMark:
			m.put(e.Register, "host")
		case e.Key == nft.NFProto && m.v6:
			m.put(e.Register, "\x0a")
		case e.Key == nft.NFProto:
			m.put(e.Register, "\x02")
		default:
			panic(e)
		}
	case *nft.Payload:
		is := func(load func(nft.Reg) nft.Expr) bool { return *e == *load(nft.RegOf(e.DestRegister)).(*nft.Payload) }
		switch {
		case is(nft.IPv4.DstAddr), is(nft.IPv6.DstAddr):
			if is(nft.IPv6.DstAddr) != m.v6 {
				panic("an address of the other family")
			}
			m.put(e.DestRegister, string(m.dst.Addr().AsSlice()))
		case is(nft.IPv4.SrcAddr), is(nft.IPv6.SrcAddr):
			m.put(e.DestRegister, string(m.src.AsSlice()))
		case is(nft.DstPort):
			m.put(e.DestRegister, nft.U16(m.dst.Port()))
		default:
			panic(e)
		}
	case *nft.Ct:
		switch {
		case e.Key == nft.CtState:
			m.put(e.Register, nft.U32(nft.StateNew))
		case e.Direction == 0 && (e.Key == nft.CtDst4 || e.Key == nft.CtDst6):
			m.put(e.Register, string(m.asked.Addr().AsSlice()))
		case e.Direction == 0 && e.Key == nft.CtDstPort:
			m.put(e.Register, nft.U16(m.asked.Port()))
		default:
			panic(e)
		}
	case *nft.Bitwise:
		reg, mask, xor := m.get(e.SourceRegister, len(e.Mask)), e.Mask, e.Xor
		b := make([]byte, len(mask))
		for i := range b {
			b[i] = reg[i]&mask[i] ^ xor[i]
		}
		m.put(e.DestRegister, string(b))
	case *nft.Cmp:
		return (m.get(e.Register, len(e.Data)) == string(e.Data)) == (e.Op == nft.Eq), v
	case *nft.Immediate:
		m.put(e.Register, string(e.Data))
	case *nft.Lookup:
		el, ok := m.find(e.SetName, e.SourceRegister)
		switch {
		case !ok || !e.IsDestRegSet:
			return ok != e.Invert, v
		case el.Verdict != nil:
			return true, el.Verdict
		}
		m.put(e.DestRegister, el.Data)
	case *nft.Dynset:
		s := m.plan.Set(e.SetName)
		if key := e.SetName + m.get(e.SrcRegKey, widthOf(s.Key)); e.Operation == nft.DynsetDelete {
			delete(m.kept, key)
		} else if m.kept[key] == "" { // an existing element keeps its value
			m.kept[key] = m.get(e.SrcRegData, widthOf(s.Data))
		}
	case *nft.Hash:
		sum := sha256.Sum256(fmt.Append(nil, e.Seed, m.get(e.SourceRegister, int(e.Length))))
		m.put(e.DestRegister, nft.U32(binary.BigEndian.Uint32(sum[:])%e.Modulus))
	case *nft.Numgen:
		if e.Type != nft.NumgenRandom {
			panic(e)
		}
		m.put(e.Register, nft.U32(m.random(e.Modulus)))
	case *nft.NAT:
		n := 4
		if e.Family == uint32(nft.IPv6.NFProto) {
			n = 16
		}
		a, _ := netip.AddrFromSlice([]byte(m.get(e.RegAddrMin, n)))
		m.nat, m.end = netip.AddrPortFrom(a, binary.BigEndian.Uint16([]byte(m.get(e.RegProtoMin, 2)))), "accept"
	case *nft.Counter:
	case *nft.Reject:
		m.end = "unreachable"
		if *e == *nft.RejectTCPReset {
			m.end = "reset"
		}
	case *nft.Verdict:
		return true, e
	default:
		panic(fmt.Sprintf("%T", e))
	}

	return true, v
}

// outcomes returns the destinations of a pod's packets to dst, with the number of random values that lead to each.
func outcomes(p *nft.Plan, chain string, proto uint8, dst netip.AddrPort) map[string]int {
	src := netip.MustParseAddr("10.9.9.9")
	if dst.Addr().Is6() {
		src = netip.MustParseAddr("fd09::9")
	}
	return outcomesFrom(src, p, chain, proto, dst)
}

func outcomesFrom(src netip.Addr, p *nft.Plan, chain string, proto uint8, dst netip.AddrPort) map[string]int {
	got := map[string]int{}
	const after = 6 // a second draw is one of three, a third one of two
	for i, all := uint32(0), uint32(1); i < all; {
		draws := 0
		m := &machine{plan: p, v6: dst.Addr().Is6(), src: src, dst: dst, proto: proto, random: func(n uint32) uint32 {
			draws++
			if draws == 1 {
				all = after * n
				return i / after
			}
			return i % after / uint32([]int{1, 3}[draws-2]) % n
		}}

		m.run(chain)
		step := uint32(1)
		if draws == 1 {
			step = after
		}

		if m.nat.IsValid() {
			got[m.nat.String()] += int(step)
		} else {
			got[m.end] += int(step)
		}

		i += step
	}

	return got
}
