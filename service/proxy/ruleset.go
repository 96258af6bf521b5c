package proxy

import (
	"cmp"
	"errors"
	"maps"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/service/proxy/internal/rules"
)

// tableSettings is what the table depends on, beside the frontends.
type tableSettings struct {
	inside, virtual []netip.Prefix // Config.Inside and Config.VIPs
	options         rules.Options
}

func (c *Config) tableSettings() tableSettings {
	return tableSettings{c.Inside, c.VIPs, rules.Options{ResetRemoved: c.ResetRemoved}}
}

// ruleset is the in-memory model of the nftables table. It does no I/O.
type ruleset struct {
	table     string
	settings  tableSettings
	frontends map[frontendKey]*frontendLayout
	classes   map[rules.Class]int // reference counts; an unused class stays for a while, for reuse
	vips      map[netip.Addr]int
	hairpin   map[netip.Addr]int
	imbalance map[frontendKey]float64
	slots     int
}

func newRuleset(table string, in tableSettings) *ruleset {
	return &ruleset{
		table: table, settings: in, frontends: map[frontendKey]*frontendLayout{}, classes: map[rules.Class]int{},
		vips: map[netip.Addr]int{}, hairpin: map[netip.Addr]int{}, imbalance: map[frontendKey]float64{},
	}
}

// buildRuleset lays out all frontends, preserving the slots that old returns.
func buildRuleset(table string, in tableSettings, fs []frontend, old func(frontendKey) []netip.AddrPort) *ruleset {
	r := newRuleset(table, in)
	for i := range fs {
		r.replaceFrontend(nil, layOutFrontend(fs[i], old(fs[i].frontendKey)))
	}
	return r
}

// replaceFrontend replaces o by n; either may be nil.
func (r *ruleset) replaceFrontend(o, n *frontendLayout) {
	if o != nil {
		r.addReferences(o, -1)
		if o.imbalance > 0 {
			delete(r.imbalance, o.frontendKey)
		}
	}

	if n != nil {
		r.addReferences(n, 1)
		r.frontends[n.frontendKey] = n
		if n.imbalance > 0 {
			r.imbalance[n.frontendKey] = n.imbalance
		}
	}

	if n == nil {
		delete(r.frontends, o.frontendKey)
	}

	if a, by := r.vipRefChange(o, n); by != 0 {
		addRefCount(r.vips, a, by)
	}
}

// vipRefChange returns how a VIP's reference count changes when n replaces o. Addresses within Config.VIPs are not
// counted.
func (r *ruleset) vipRefChange(o, n *frontendLayout) (a netip.Addr, by int) {
	if n != nil && !n.published && n.adopted == nil {
		a, by = n.addr.Addr(), 1
	}
	if o != nil && !o.published && o.adopted == nil {
		a, by = o.addr.Addr(), by-1
	}
	if inAnyPrefix(r.settings.virtual, a) {
		by = 0
	}

	return a, by
}

// addReferences adds n to the reference counts of everything that l uses.
func (r *ruleset) addReferences(l *frontendLayout, n int) {
	l.forEachLocalEndpoint(func(a netip.Addr) { addRefCount(r.hairpin, a, n) })
	l.forEachClass(func(c rules.Class) { r.classes[c] += n })
	r.slots += n * len(l.slots)
}

func addRefCount[K comparable](m map[K]int, k K, n int) {
	m[k] += n
	if m[k] == 0 {
		delete(m, k)
	}
}

// buildPlan returns the complete table.
func (r *ruleset) buildPlan() *nft.Plan {
	p := rules.Table(r.table, r.settings.inside, r.settings.options)
	sets, at := map[*rules.Family][]nft.Set{}, 0
	for _, f := range rules.Families {
		n := len(rules.Sets[f])
		sets[f] = p.Sets[at : at+n]
		at += n
	}

	put := func(f *rules.Family, set int, e nft.Element) {
		s := &sets[f][set]
		s.Elements = append(s.Elements, e)
	}

	// This is close to the order of the encoded keys, which speeds up the sort below.
	for _, l := range slices.SortedFunc(maps.Values(r.frontends), func(a, b *frontendLayout) int {
		return compareFrontendKeys(a.frontendKey, b.frontendKey)
	}) {
		f := l.ruleFamily()
		l.forEachElement(func(set int, e nft.Element) { put(f, set, e) })
	}

	for a := range r.vips {
		put(rules.FamilyOf(a), rules.SetVIPs, nft.Element{Key: string(nft.Bytes(nil).Addr(a))})
	}

	for a := range r.hairpin {
		put(rules.FamilyOf(a), rules.SetHairpin, nft.Element{Key: string(nft.Bytes(nil).Addr(a).Addr(a))})
	}

	for set, all := range map[int][]netip.Prefix{
		rules.SetInside:    r.settings.inside,
		rules.SetVIPRanges: r.settings.virtual,
	} {
		for _, p := range slices.Concat(disjointPrefixes(all, false), disjointPrefixes(all, true)) {
			put(rules.FamilyOf(p.Addr()), set, nft.Element{
				Key: string(nft.Bytes(nil).Addr(p.Addr())),
				End: string(nft.Bytes(nil).Addr(lastAddrOf(p))),
			})
		}
	}

	for _, c := range slices.SortedFunc(maps.Keys(r.classes), compareClasses) {
		p.Chains = append(p.Chains, c.Chain())
		s := p.Set(c.VerdictMapName())
		s.Elements = append(s.Elements, c.Element())
	}

	for i := range p.Sets {
		nft.SortElements(p.Sets[i].Elements)
	}

	return p
}

func compareClasses(a, b rules.Class) int {
	return cmp.Or(cmp.Compare(a.Number, b.Number), cmp.Compare(a.N, b.N))
}

// Rules returns, as text, the nftables table that a Proxy in NFTables mode would install for this Config and these
// services. The result is deterministic. Rules does not touch the system, except to check that a NetNS exists, so it
// cannot detect VIPs that are local addresses.
//
// If cfg is invalid, the text is empty. Otherwise the error joins the *clusterparts.FieldErrors of rejected services,
// which the text omits.
func Rules(cfg Config, services []clusterparts.Service) (string, error) {
	cfg.Mode = NFTables
	if err := cfg.validate(); err != nil {
		return "", err
	}

	t, rejections := newServiceTable(), []error(nil)
	for _, s := range slices.SortedFunc(slices.Values(services), func(a, b clusterparts.Service) int {
		return cmp.Compare(a.Key(), b.Key())
	}) {
		fs, faults := buildFrontends(&s, &cfg)
		rejections = append(rejections, faults...)
		if len(faults) == 0 {
			t.putService(s.Key(), fs, false)
		}
	}

	for _, key := range slices.Sorted(maps.Keys(t.services)) {
		rejections = append(rejections, t.conflictErrors(t.services[key])...)
	}

	r := buildRuleset(cmp.Or(cfg.Table, nft.ProxyTable), cfg.tableSettings(),
		loopbackFrontends(t.allFrontends(), false), noSlots)
	return r.buildPlan().String(), errors.Join(rejections...)
}

func noSlots(frontendKey) []netip.AddrPort { return nil }

func (r *ruleset) slotsOf(k frontendKey) []netip.AddrPort {
	if l := r.frontends[k]; l != nil {
		return l.slots
	}
	return nil
}

// keepClasses adds the classes of other that r lacks, as unused ones.
func (r *ruleset) keepClasses(other *ruleset) {
	for c := range other.classes {
		r.classes[c] += 0
	}
}
