package proxy

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/internal/nft"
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
		s.old, s.new = append(s.old, o), append(s.new, o.layOutNext(c.set[i]))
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
	p := rules.Table(table, nil, rules.Options{})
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
	changes := elementChanges{bySet: map[familySet]*nft.ElementDelta{}, capacity: len(s.new)}
	vips := map[netip.Addr]int{}      // by how much the references to each address change
	hairpin := map[netip.Addr]int{}   // likewise
	classes := map[rules.Class]bool{} // that the table lacks

	for i := range s.new {
		o, n := s.old[i], s.new[i]
		changes.diffFrontend(o, n)

		// Frontends share VIPs, local endpoints and classes, so these are collected first.
		if a, by := r.vipRefChange(o, n); by != 0 {
			vips[a] += by
		}
		if o != nil {
			o.forEachLocalEndpoint(func(a netip.Addr) { hairpin[a]-- })
		}
		if n != nil {
			n.forEachLocalEndpoint(func(a netip.Addr) { hairpin[a]++ })
			n.forEachClass(func(c rules.Class) {
				if _, there := r.classes[c]; !there {
					classes[c] = true
				}
			})
		}
	}

	changes.diffShared(rules.SetVIPs, r.vips, vips, func(a netip.Addr) nft.Bytes {
		return nft.Bytes(nil).Addr(a)
	})
	changes.diffShared(rules.SetHairpin, r.hairpin, hairpin, func(a netip.Addr) nft.Bytes {
		return nft.Bytes(nil).Addr(a).Addr(a)
	})

	d := &nft.Delta{Table: r.table, Elements: changes.inOrder()}
	if len(classes) > 0 {
		r.addClassChains(d, slices.SortedFunc(maps.Keys(classes), compareClasses))
	}

	return d
}

// addClassChains adds to d the chain of each class, and the element of a verdict map that leads to that chain.
func (r *ruleset) addClassChains(d *nft.Delta, classes []rules.Class) {
	verdicts := newVerdictDeltas(r.table)
	for _, c := range classes {
		ch := c.Chain()
		for _, rule := range ch.Rules {
			d.AddRules = append(d.AddRules, nft.RuleAdd{Chain: ch.Name, Rule: rule})
		}
		ch.Rules = nil
		d.AddChains = append(d.AddChains, ch)

		verdictMap := verdicts[c.VerdictMapName()]
		verdictMap.Add = append(verdictMap.Add, c.Element())
	}

	d.Elements = append(d.Elements, nonEmptyDeltas(verdicts)...)
}

// familySet identifies one of rules.Sets.
type familySet struct {
	family *rules.Family
	index  int
}

// elementChanges collects the elements that an update deletes and adds.
type elementChanges struct {
	bySet    map[familySet]*nft.ElementDelta
	capacity int // of a new list: usually one element for each frontend
}

func (c *elementChanges) deltaOf(f *rules.Family, set int) *nft.ElementDelta {
	e := c.bySet[familySet{f, set}]
	if e == nil {
		e = &nft.ElementDelta{
			Set: &rules.Sets[f][set],
			Del: make([]nft.Element, 0, c.capacity),
			Add: make([]nft.Element, 0, c.capacity),
		}
		c.bySet[familySet{f, set}] = e
	}

	return e
}

func (c *elementChanges) delete(f *rules.Family, set int, e nft.Element) {
	d := c.deltaOf(f, set)
	d.Del = append(d.Del, e)
}

func (c *elementChanges) add(f *rules.Family, set int, e nft.Element) {
	d := c.deltaOf(f, set)
	d.Add = append(d.Add, e)
}

// inOrder returns the changes in the order of families and sets.
func (c *elementChanges) inOrder() (deltas []nft.ElementDelta) {
	for _, f := range rules.Families {
		for i := range rules.Sets[f] {
			if e := c.bySet[familySet{f, i}]; e != nil {
				deltas = append(deltas, *e)
			}
		}
	}

	return deltas
}

// diffFrontend records the change of one frontend's own elements. o is nil for a new frontend, n for a removed one.
func (c *elementChanges) diffFrontend(o, n *frontendLayout) {
	l := n
	if l == nil {
		l = o
	}
	f := l.ruleFamily()

	// Irregular layouts are compared element by element. Of the others, only the options are.
	compareAll := o.isIrregular() || n.isIrregular()
	elementsOf := (*frontendLayout).optionElements
	if compareAll {
		elementsOf = (*frontendLayout).allElements
	}

	removed, added := diffElements(elementsOf(o), elementsOf(n))
	for _, e := range removed {
		c.delete(f, e.set, e.Element)
	}
	for _, e := range added {
		c.add(f, e.set, e.Element)
	}
	if compareAll {
		return
	}

	k := l.encodedKey()
	key := string(k)
	switch {
	case o == nil:
		c.add(f, rules.SetPorts, nft.Element{Key: key})
	case n == nil:
		c.delete(f, rules.SetPorts, nft.Element{Key: key})
	}

	if before, after := o.dispatchElement(key), n.dispatchElement(key); before != after {
		if before != noElement {
			c.delete(f, before.set, before.Element)
		}
		if after != noElement {
			c.add(f, after.set, after.Element)
		}
	}

	c.diffSlots(f, k, o, n)
}

// diffSlots records the slots that differ between o and n, apart from those that the dispatch element holds inline.
func (c *elementChanges) diffSlots(f *rules.Family, key nft.Bytes, o, n *frontendLayout) {
	var was, is []netip.AddrPort
	if o != nil {
		was = o.slots
	}
	if n != nil {
		is = n.slots
	}

	for j := range max(len(was), len(is)) {
		had := j < len(was) && j >= o.inlineSlots()
		has := j < len(is) && j >= n.inlineSlots()
		if had && has && was[j] == is[j] {
			continue
		}

		if had {
			c.delete(f, rules.SetSlots, slotElement(key, j, was[j]))
		}
		if has {
			c.add(f, rules.SetSlots, slotElement(key, j, is[j]))
		}
	}
}

// diffShared adds the element of an address with its first reference, and deletes the element with its last. there has
// the references so far, and changed by how much they change.
func (c *elementChanges) diffShared(set int, there, changed map[netip.Addr]int, key func(netip.Addr) nft.Bytes) {
	for a, n := range changed {
		e := nft.Element{Key: string(key(a))}
		switch {
		case there[a] == 0 && n > 0:
			c.add(rules.FamilyOf(a), set, e)
		case there[a] > 0 && there[a]+n == 0:
			c.delete(rules.FamilyOf(a), set, e)
		}
	}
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

	slices.SortFunc(unused, compareClasses)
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
