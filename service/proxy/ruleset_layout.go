package proxy

import (
	"crypto/sha256"
	"net/netip"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/service/proxy/internal/rules"
)

// frontendLayout is a frontend with its representation in the nftables table.
type frontendLayout struct {
	frontend
	slots     []netip.AddrPort
	displaced []netip.AddrPort // for ByClient; see displacedSlots
	class     uint32
	imbalance float64
	adopted   []element // for a frontend of an earlier process: all its elements, as read from the kernel
}

// layOutNext lays out the frontend that replaces l, which may be nil. Under ByClient, an endpoint that returns gets its
// clients back, so that those of the other endpoints stay.
func (l *frontendLayout) layOutNext(f frontend) *frontendLayout {
	if l == nil {
		return layOutFrontend(f, nil)
	}
	if !f.byClient {
		return layOutFrontend(f, l.slots)
	}

	next := layOutFrontend(f, restoreSlots(l.slots, l.displaced, f.targets))
	next.displaced = displacedSlots(l.slots, l.displaced, f.targets)
	return next
}

// layOutFrontend assigns a frontend its slots and class. old is its previous slots.
func layOutFrontend(f frontend, old []netip.AddrPort) *frontendLayout {
	l := &frontendLayout{frontend: f}
	if len(f.targets) == 0 {
		return l
	}

	if f.byClient {
		l.slots, l.imbalance = hashedSlots(old, f.targets)
		l.class = rules.ByClient
	} else {
		l.slots, l.imbalance = randomSlots(old, f.targets)
	}

	if f.affinity > 0 {
		l.class |= rules.Sticky
	}

	l.class |= uint32(len(l.slots))
	if slices.ContainsFunc(l.slots[:min(l.inlineSlots(), len(l.slots))], func(a netip.AddrPort) bool {
		return a.Port() != l.slots[0].Port()
	}) {
		l.class |= rules.MixedPorts
	}

	return l
}

// forEachClass calls f with each class whose chain the frontend needs.
func (l *frontendLayout) forEachClass(f func(rules.Class)) {
	if l.adopted != nil {
		return // adoptTable has registered them
	}
	if len(l.slots) > 0 {
		f(l.ruleFamily().Class(l.class))
	}
	if l.affinity > 0 && !l.outside {
		f(l.ruleFamily().Class(l.affinityClass()))
	}
}

// affinityClass is the class of the chain that records affinity with the frontend's timeout.
func (l *frontendLayout) affinityClass() uint32 {
	return rules.RecordsAffinity | uint32(min(max(l.affinity, time.Second), 24*time.Hour)/time.Second)
}

func (l *frontendLayout) encodedKey() nft.Bytes {
	return nft.Bytes(make([]byte, 0, 48)).Addr(l.addr.Addr()).Proto(ipProtocolNumber(l.proto)).Port(l.addr.Port())
}

// element is an element of one of the sets of a frontend's family.
type element struct {
	set int
	nft.Element
}

// optionElements returns the elements for affinity, external traffic, source ranges and endpoints without a node.
func (l *frontendLayout) optionElements() (all []element) {
	if l == nil {
		return nil
	}

	all = l.mayBeRemoteElements()
	if l.affinity == 0 && !l.outside && !l.published {
		return all
	}

	key := string(l.encodedKey())
	if l.affinity > 0 {
		for _, t := range l.targetsAndHeld() {
			to := t.addr
			member := string(l.encodedKey().Addr(to.Addr()).Port(to.Port()))
			sum := sha256.Sum256([]byte(member))
			number := string(nft.Bytes(nil).Proto(ipProtocolNumber(l.proto))) + string(sum[:8])
			all = append(all,
				element{rules.SetEndpointIDs, nft.Element{Key: member, Data: number}},
				element{
					rules.SetEndpointsByID,
					nft.Element{Key: number, Data: string(nft.Bytes(nil).Addr(to.Addr()).Port(to.Port()))},
				})
		}
	}

	if l.outside {
		return append(all, element{rules.SetExternal, nft.Element{Key: key}})
	}

	if l.affinity > 0 {
		sum := sha256.Sum256([]byte(key))
		all = append(all, element{
			rules.SetAffinityTimeouts,
			nft.Element{Key: key, Data: nft.U32(l.ruleFamily().Class(l.affinityClass()).ID()) + string(sum[:8])},
		})
	}

	if l.published {
		all = append(all, element{rules.SetPublished, nft.Element{Key: key}})
	}
	if l.sources != nil {
		all = append(all, element{rules.SetSourceRestricted, nft.Element{Key: key}})
	}

	for _, p := range l.sources {
		all = append(all, element{
			rules.SetSourceRanges,
			nft.Element{Key: string(l.encodedKey().Addr(p.Addr())), End: string(l.encodedKey().Addr(lastAddrOf(p)))},
		})
	}

	return all
}

func (l *frontendLayout) mayBeRemoteElements() (all []element) {
	var previous netip.Addr // an address may be a target with several ports
	for _, t := range l.targetsAndHeld() {
		if t.mayBeRemote && !l.outside && t.addr.Addr() != previous {
			previous = t.addr.Addr()
			all = append(all, element{rules.SetMayBeRemote, nft.Element{Key: string(l.encodedKey().Addr(previous))}})
		}
	}
	return all
}

func lastAddrOf(p netip.Prefix) netip.Addr {
	b := p.Addr().AsSlice()
	for i := p.Bits(); i < len(b)*8; i++ {
		b[i/8] |= 0x80 >> (i % 8)
	}
	a, _ := netip.AddrFromSlice(b)
	return a
}

// noElement is the dispatch element of a frontend that drops new connections.
var noElement element

// dispatchElement returns the element of "services" or "refused" that decides about new connections. key is the encoded
// key of l.
func (l *frontendLayout) dispatchElement(key string) element {
	if l == nil || len(l.slots) == 0 && l.verdict == clusterparts.Drop {
		return noElement
	}

	e := element{rules.SetRefused, nft.Element{Key: key}}
	if n := len(l.slots); n > 0 {
		data := nft.Bytes(make([]byte, 0, 56)).Mark(l.ruleFamily().Class(l.class).ID())
		data = data.Port(l.slots[0].Port())
		for i := range rules.InlineSlots(0) {
			data = data.Addr(l.slots[min(int(i), l.inlineSlots()-1, n-1)].Addr())
		}
		e.set, e.Data = rules.SetServices, string(data)
	}

	return e
}

// forEachElement calls put with every element of the frontend.
func (l *frontendLayout) forEachElement(put func(set int, e nft.Element)) {
	if l.adopted != nil {
		for _, e := range l.adopted {
			put(e.set, e.Element)
		}
		return
	}

	if l.foreign {
		put(rules.SetForeign, nft.Element{Key: string(l.encodedKey())})
		return
	}

	for _, e := range l.optionElements() {
		put(e.set, e.Element)
	}

	k := l.encodedKey()
	key := string(k)
	put(rules.SetPorts, nft.Element{Key: key})
	if e := l.dispatchElement(key); e != noElement {
		put(e.set, e.Element)
	}

	for i := l.inlineSlots(); i < len(l.slots); i++ {
		put(rules.SetSlots, slotElement(k, i, l.slots[i]))
	}
}

// isIrregular reports whether the frontend's elements do not follow from its slots and options. l may be nil.
func (l *frontendLayout) isIrregular() bool { return l != nil && (l.adopted != nil || l.foreign) }

// allElements collects forEachElement. l may be nil.
func (l *frontendLayout) allElements() (all []element) {
	if l != nil {
		l.forEachElement(func(set int, e nft.Element) { all = append(all, element{set, e}) })
	}
	return all
}

// inlineSlots is the maximum number of slots stored in the frontend's element of "services".
func (l *frontendLayout) inlineSlots() int { return int(rules.InlineSlots(l.class)) }

// slotElement returns an element of "slots". key is the frontend's encoded key, with spare capacity.
func slotElement(key nft.Bytes, i int, to netip.AddrPort) nft.Element {
	return nft.Element{
		Key:  string(key.Mark(uint32(i))),
		Data: string(nft.Bytes(make([]byte, 0, 20)).Addr(to.Addr()).Port(to.Port())),
	}
}

func (k frontendKey) ruleFamily() *rules.Family {
	switch f := rules.FamilyOf(k.addr.Addr()); {
	case !k.outside:
		return f
	case f == rules.V4:
		return rules.V4External
	default:
		return rules.V6External
	}
}

func (l *frontendLayout) forEachLocalEndpoint(f func(netip.Addr)) {
	for _, t := range l.targetsAndHeld() {
		if t.local {
			f(t.addr.Addr())
		}
	}
}
