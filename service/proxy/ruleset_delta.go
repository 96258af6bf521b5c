package proxy

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/sorting"
	"github.com/clusterparts/clusterparts/service/proxy/internal/rules"
)

// rulesetUpdate is a prepared change of a ruleset.
type rulesetUpdate struct {
	delta    *nft.Delta
	old, new []*frontendLayout // pairs; nil if the frontend is added or removed
}

// prepareUpdate computes the effect of c. The ruleset is unchanged until commitUpdate.
func (r *ruleset) prepareUpdate(c change) rulesetUpdate {
	n := len(c.set) + len(c.removed)
	s := rulesetUpdate{old: make([]*frontendLayout, 0, n), new: make([]*frontendLayout, 0, n)}
	for i := range c.set {
		o := r.frontends[c.set[i].frontendKey]
		var slots []netip.AddrPort
		if o != nil {
			slots = o.slots
		}
		s.old, s.new = append(s.old, o), append(s.new, layOutFrontend(c.set[i], slots))
	}

	for _, k := range c.removed {
		if o := r.frontends[k]; o != nil {
			s.old, s.new = append(s.old, o), append(s.new, nil)
		}
	}

	s.delta = r.buildDelta(&s)
	return s
}

// newVerdictDeltas returns empty deltas for the two verdict maps.
func newVerdictDeltas(table string) map[string]*nft.ElementDelta {
	p := rules.Table(table, nil)
	return map[string]*nft.ElementDelta{"classes": {Set: p.Set("classes")}, "keepers": {Set: p.Set("keepers")}}
}

func nonEmptyDeltas(verdicts map[string]*nft.ElementDelta) (out []nft.ElementDelta) {
	for _, name := range []string{"classes", "keepers"} {
		if e := verdicts[name]; len(e.Add)+len(e.Del) > 0 {
			out = append(out, *e)
		}
	}
	return out
}

// diffElements returns the elements that are in only one of the lists.
func diffElements(old, new []element) (removed, added []element) {
	if slices.Equal(old, new) {
		return nil, nil
	}

	was := make(map[element]bool, len(old))
	for _, e := range old {
		was[e] = true
	}

	for _, e := range new {
		if !was[e] {
			added = append(added, e)
		}
		delete(was, e)
	}

	return slices.DeleteFunc(slices.Clone(old), func(e element) bool { return !was[e] }), added
}

// buildDelta computes the kernel's delta from the changed frontends alone, so its cost is independent of the size of
// the table.
func (r *ruleset) buildDelta(s *rulesetUpdate) *nft.Delta {
	d := &nft.Delta{Table: r.table}
	type set struct {
		*rules.Family
		i int
	}

	changes := map[set]*nft.ElementDelta{}
	at := func(f *rules.Family, i int) *nft.ElementDelta {
		e := changes[set{f, i}]
		if e == nil {
			n := len(s.new) // usually one element for each frontend
			e = &nft.ElementDelta{
				Set: &rules.Sets[f][i],
				Del: make([]nft.Element, 0, n),
				Add: make([]nft.Element, 0, n),
			}
			changes[set{f, i}] = e
		}

		return e
	}

	del := func(f *rules.Family, i int, e nft.Element) { c := at(f, i); c.Del = append(c.Del, e) }
	put := func(f *rules.Family, i int, e nft.Element) { c := at(f, i); c.Add = append(c.Add, e) }
	vips, hairpin, classes := map[netip.Addr]int{}, map[netip.Addr]int{}, map[rules.Class]bool{}
	for i := range s.new {
		o, n := s.old[i], s.new[i]
		l := n
		if l == nil {
			l = o
		}

		f, k := l.ruleFamily(), l.encodedKey()
		key := string(k)

		elementsOf, compareAll := (*frontendLayout).optionElements, o.isIrregular() || n.isIrregular()
		if compareAll {
			elementsOf = (*frontendLayout).allElements
		}

		removed, added := diffElements(elementsOf(o), elementsOf(n))
		for _, e := range removed {
			del(f, e.set, e.Element)
		}

		for _, e := range added {
			put(f, e.set, e.Element)
		}

		if a, by := r.vipRefChange(o, n); by != 0 {
			vips[a] += by
		}

		var was, is []netip.AddrPort
		switch {
		case compareAll:
		case o == nil:
			put(f, rules.SetPorts, nft.Element{Key: key})
		case n == nil:
			del(f, rules.SetPorts, nft.Element{Key: key})
		}

		if before, after := o.dispatchElement(key), n.dispatchElement(key); before != after && !compareAll {
			if before != noElement {
				del(f, before.set, before.Element)
			}
			if after != noElement {
				put(f, after.set, after.Element)
			}
		}

		if o != nil {
			was = o.slots
			o.forEachLocalEndpoint(func(a netip.Addr) { hairpin[a]-- })
		}

		if n != nil {
			is = n.slots
			n.forEachLocalEndpoint(func(a netip.Addr) { hairpin[a]++ })
		}

		for j := 0; j < max(len(was), len(is)) && !compareAll; j++ {
			had, has := j < len(was) && j >= o.inlineSlots(), j < len(is) && j >= n.inlineSlots()
			if had && has && was[j] == is[j] {
				continue
			}
			if had {
				del(f, rules.SetSlots, slotElement(k, j, was[j]))
			}
			if has {
				put(f, rules.SetSlots, slotElement(k, j, is[j]))
			}
		}

		if n == nil {
			continue
		}

		n.forEachClass(func(c rules.Class) {
			if _, there := r.classes[c]; !there {
				classes[c] = true
			}
		})
	}

	counted := func(changed, there map[netip.Addr]int, i int, key func(netip.Addr) nft.Bytes) {
		for a, n := range changed {
			switch e := (nft.Element{Key: string(key(a))}); {
			case there[a] == 0 && n > 0:
				put(rules.FamilyOf(a), i, e)
			case there[a] > 0 && there[a]+n == 0:
				del(rules.FamilyOf(a), i, e)
			}
		}
	}

	counted(vips, r.vips, rules.SetVIPs, func(a netip.Addr) nft.Bytes { return nft.Bytes(nil).Addr(a) })
	counted(hairpin, r.hairpin, rules.SetHairpin, func(a netip.Addr) nft.Bytes {
		return nft.Bytes(nil).Addr(a).Addr(a)
	})

	for _, f := range rules.Families {
		for i := range rules.Sets[f] {
			if e := changes[set{f, i}]; e != nil {
				d.Elements = append(d.Elements, *e)
			}
		}
	}

	if len(classes) > 0 {
		verdicts := newVerdictDeltas(r.table)
		for _, c := range sorting.Collect(maps.Keys(classes), compareClasses) {
			ch := c.Chain()
			for _, rule := range ch.Rules {
				d.AddRules = append(d.AddRules, nft.RuleAdd{Chain: ch.Name, Rule: rule})
			}
			ch.Rules = nil
			d.AddChains = append(d.AddChains, ch)
			verdicts[c.VerdictMapName()].Add = append(verdicts[c.VerdictMapName()].Add, c.Element())
		}

		d.Elements = append(d.Elements, nonEmptyDeltas(verdicts)...)
	}

	return d
}

func (r *ruleset) commitUpdate(s rulesetUpdate) {
	for i := range s.new {
		r.replaceFrontend(s.old[i], s.new[i])
	}
}

// withUpdate returns a copy of the ruleset with s applied.
func (r *ruleset) withUpdate(s rulesetUpdate) *ruleset {
	n := *r
	n.frontends = maps.Clone(r.frontends)
	n.classes = maps.Clone(r.classes)
	n.vips = maps.Clone(r.vips)
	n.hairpin = maps.Clone(r.hairpin)
	n.imbalance = maps.Clone(r.imbalance)
	n.commitUpdate(s)
	return &n
}

// maxUnusedClasses is the number of unused chains that may stay in the table.
const maxUnusedClasses = 64

// sweepUnusedClasses removes all unused classes and returns the delta, or nil if there are at most maxUnusedClasses.
func (r *ruleset) sweepUnusedClasses() *nft.Delta {
	var unused []rules.Class
	for c, n := range r.classes {
		if n == 0 {
			unused = append(unused, c)
		}
	}

	if len(unused) <= maxUnusedClasses {
		return nil
	}

	sorting.Func(unused, compareClasses)
	d := &nft.Delta{Table: r.table}
	verdicts := newVerdictDeltas(r.table)
	for _, c := range unused {
		verdicts[c.VerdictMapName()].Del = append(verdicts[c.VerdictMapName()].Del, c.Element())
		d.DelChains = append(d.DelChains, c.Name())
		delete(r.classes, c)
	}

	d.Elements = nonEmptyDeltas(verdicts)
	return d
}
