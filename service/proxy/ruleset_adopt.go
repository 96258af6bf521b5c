package proxy

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/service/proxy/internal/rules"
)

// adoptTable loads a table that was read from the kernel, so that frontends can be added to it or replace those in it.
// It returns false if the table has a different layout; only the slots of its frontends are then meaningful.
func (r *ruleset) adoptTable(p *nft.Plan) bool {
	r.adoptFrontends(p)
	want := rules.RequiredLayout(r.table)
	for i := range want.Sets {
		if s := p.Set(want.Sets[i].Name); s != nil {
			want.Sets[i].Elements = s.Elements
		}
	}

	if d := nft.Diff(p, want); d.Rebuild || len(d.AddSets)+len(d.AddChains)+len(d.AddRules) > 0 {
		return false
	}

	// It is unknown which frontends need these elements, so each gets a reference that lasts until the first full sync.
	for _, f := range []*rules.Family{rules.V4, rules.V6} {
		n := 4 * int(f.Words)
		for set, count := range map[string]map[netip.Addr]int{"vips": r.vips, "hairpin": r.hairpin} {
			for _, e := range p.Set(set + f.Suffix).Elements {
				a, _ := netip.AddrFromSlice([]byte(e.Key[:n]))
				count[a]++
			}
		}
	}

	for _, e := range slices.Concat(p.Set("classes").Elements, p.Set("keepers").Elements) {
		number, n := rules.ClassOf(binary.NativeEndian.Uint32([]byte(e.Key[len(e.Key)-4:])))
		for _, f := range rules.Families {
			if number == f.Number {
				r.classes[f.Class(n)] += 0
			}
		}
	}

	return true
}

// adoptFrontends groups the elements of a table by frontend.
func (r *ruleset) adoptFrontends(p *nft.Plan) {
	slots, endpointIDs := decodeSlots(p), map[string]frontendKey{}
	for _, f := range rules.Families {
		for set := range rules.Sets[f] {
			s := p.Set(rules.Sets[f][set].Name)
			if s == nil || f.Base == nil && set == rules.SetHairpin {
				continue
			}

			for _, e := range s.Elements {
				k, ok := decodeFrontendKey(f, e.Key)
				switch set {
				case rules.SetEndpointIDs:
					endpointIDs[f.Suffix+e.Data] = k
				case rules.SetEndpointsByID:
					k, ok = endpointIDs[f.Suffix+e.Key]
				}

				if !ok {
					continue
				}

				l := r.frontends[k]
				if l == nil {
					// Its serving endpoints are unknown. The invalid entry is in no later list, so its UDP flows will
					// be checked.
					l = &frontendLayout{
						frontend: frontend{frontendKey: k, serving: make([]netip.AddrPort, 1)},
						slots:    slots[k],
					}
					r.frontends[k] = l
				}

				l.adopted = append(l.adopted, element{set, nft.Element{Key: e.Key, End: e.End, Data: e.Data}})
			}
		}
	}

	for _, l := range r.frontends {
		r.slots += len(l.slots)
	}
}

// decodeSlots returns the slots of each frontend in a table read from the kernel, so that they can be preserved.
func decodeSlots(p *nft.Plan) map[frontendKey][]netip.AddrPort {
	out := map[frontendKey][]netip.AddrPort{}
	for _, f := range rules.Families {
		services, slots := p.Set("services"+f.Suffix), p.Set("slots"+f.Suffix)
		if services == nil || slots == nil || !slices.Equal(services.Data, rules.Sets[f][rules.SetServices].Data) {
			continue // written by another release
		}

		addr := 4 * int(f.Words)
		keyLen, dataLen := addr+8, addr+4
		for i := range services.Elements {
			e := &services.Elements[i]
			if k, ok := decodeFrontendKey(f, e.Key); ok {
				_, n := rules.ClassOf(binary.NativeEndian.Uint32([]byte(e.Data)))
				all := make([]netip.AddrPort, min(n&rules.CountMask, 1<<16))
				for i := range min(int(rules.InlineSlots(n)), len(all)) {
					all[i] = decodeEndpoint(f, e.Data[8+i*addr:][:addr]+e.Data[4:8])
				}
				out[k] = all
			}
		}

		for i := range slots.Elements {
			e := &slots.Elements[i]
			if k, ok := decodeFrontendKey(f, e.Key); ok && len(e.Key) == keyLen+4 && len(e.Data) == dataLen {
				if at := binary.NativeEndian.Uint32([]byte(e.Key[keyLen:])); int(at) < len(out[k]) {
					out[k][at] = decodeEndpoint(f, e.Data)
				}
			}
		}
	}

	return out
}

// decodeEndpoint decodes the address and port at the start of an element's data.
func decodeEndpoint(f *rules.Family, s string) netip.AddrPort {
	n := 4 * int(f.Words)
	a, _ := netip.AddrFromSlice([]byte(s[:n]))
	return netip.AddrPortFrom(a, uint16(s[n])<<8|uint16(s[n+1]))
}

// decodeFrontendKey decodes (address . protocol . port).
func decodeFrontendKey(f *rules.Family, s string) (frontendKey, bool) {
	n := 4 * int(f.Words)
	if len(s) < n+8 {
		return frontendKey{}, false
	}

	a, _ := netip.AddrFromSlice([]byte(s[:n]))
	k := frontendKey{outside: f.Base != nil, addr: netip.AddrPortFrom(a, uint16(s[n+4])<<8|uint16(s[n+5]))}
	for _, p := range []clusterparts.Protocol{clusterparts.TCP, clusterparts.UDP, clusterparts.SCTP} {
		if s[n] == ipProtocolNumber(p) {
			k.proto = p
		}
	}

	return k, k.proto != ""
}

// decodeCounters stores in out the counters of elements of the set "ports".
func decodeCounters(f *rules.Family, es []nft.Element, out map[frontendKey]uint64) {
	for i := range es {
		if k, ok := decodeFrontendKey(f, es[i].Key); ok {
			out[k] = es[i].Packets
		}
	}
}
