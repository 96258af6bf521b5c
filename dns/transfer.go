package dns

import (
	"iter"
	"net/netip"
	"slices"
	"strings"
	"time"

	mdns "github.com/miekg/dns"
)

// All yields each name of the zone once, in lower case and with all its records, as a zone transfer needs them (RFC
// 5936). Apart from the SOA record of an origin, the records are valid input for [Zone.Set]. Topology zone names, the
// names of [PodsInsecure], and the addresses that a server supplies for ns.dns.<origin> are omitted.
// A concurrent change may appear in its old state, its new state, or both.
func (z *Zone) All() iter.Seq2[string, []Record] {
	return func(yield func(string, []Record) bool) {
		names := append(z.Origins(), "dns-version."+z.origin)
		generated := slices.Clone(names)
		var services []string
		z.mu.Lock()

		staticOf(z).All(func(name string, p *staticNode) {
			if len(p.rrs) > 0 && !slices.Contains(generated, name) {
				names = append(names, name)
			}
		})

		z.pods.All(func(name string, _ *int) { names = append(names, name+".pod."+z.origin) })
		z.services.All(func(name string, _ *serviceRecord) { services = append(services, name) })
		z.mu.Unlock()

		for i := 0; i <= len(services); i++ {
			for _, name := range names {
				if records := z.recordsAt(name); len(records) > 0 && !yield(name, records) {
					return
				}
			}
			if i < len(services) {
				names = z.serviceOwnerNames(services[i])
			}
		}
	}
}

// serviceOwnerNames returns the names generated from a service, except names that have static records.
func (z *Zone) serviceOwnerNames(service string) (names []string) {
	z.mu.RLock()
	defer z.mu.RUnlock()

	r := z.services.Get([]byte(service))
	if r == nil || r.absent {
		return nil
	}

	name := service + ".svc." + z.origin
	names = append(names, name)
	for _, p := range r.ports {
		names = append(names, "_"+p.name+"."+p.proto+"."+name)
	}

	for i := range r.endpointAddrs().len() {
		names = append(names, string(r.appendHostLabel(nil, i))+"."+name)
	}

	for section, size := range map[int]int{dataVIPs4: 4, dataVIPs6: 16, dataEndpoints4: 4, dataEndpoints6: 16} {
		z.eachReverseAddr(r.dataSection(section), size, func(a netip.Addr) {
			first := r.id
			z.owners.eachOwner(a, func(id uint32) { first = min(first, id) })
			if reverse, err := mdns.ReverseAddr(a.String()); err == nil && first == r.id {
				// A shared address is listed with its first owner.
				names = append(names, reverse)
			}
		})
	}

	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return z.staticNodeAt(name).rrs != nil })
}

// recordsAt returns the records that name itself owns.
func (z *Zone) recordsAt(name string) (all []Record) {
	rrs := z.staticNodeAt(name).rrs
	set := rrs != nil
	for _, t := range []uint16{
		mdns.TypeCNAME, mdns.TypeSOA, mdns.TypeNS, mdns.TypeA, mdns.TypeAAAA, mdns.TypeSRV, mdns.TypePTR, mdns.TypeTXT,
	} {
		if set && (t != mdns.TypeSOA && t != mdns.TypeNS || name != z.apexOf(name) || hasRecordType(rrs, t)) {
			continue
		}
		m := slowReply{Msg: new(mdns.Msg).SetQuestion(name, t)}
		z.answerSlow(&m, name, t)
		rrs = append(slices.Clip(rrs), m.Answer...)
		if t == mdns.TypeCNAME && len(m.Answer) > 0 {
			break
		}
	}

	for _, rr := range rrs {
		h := rr.Header()
		all = append(all, Record{
			Type: mdns.TypeToString[h.Rrtype],
			TTL:  max(time.Duration(h.Ttl)*time.Second, ZeroTTL),
			Data: strings.TrimPrefix(rr.String(), h.String()),
		})
	}

	return all
}
