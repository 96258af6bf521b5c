package nft

import (
	"slices"
	"strings"
)

// Delta is the change from one state of a table to another. A caller that knows what changed may build one directly. It
// is applied atomically, so the order of its parts does not matter.
type Delta struct {
	Table string

	NewTable bool
	Wake     bool // the table is dormant: activate it after the other changes
	// Load the full plan as a new generation, as needed when the definition of a set or base chain changes.
	Rebuild   bool
	AddSets   []Set
	AddChains []Chain // without rules
	DelRules  []RuleRef
	AddRules  []RuleAdd
	Elements  []ElementDelta
	EpochMap  *Set // advanced with any other change; nil if the table has none
	DelChains []string
	DelSets   []string

	// Steps, in a delta that changes only elements, are applied in order instead of Elements, and must have the same
	// result. Only one of them may make a difference to packets.
	Steps [][]ElementDelta
}

// RuleRef names a rule in a chain.
type RuleRef struct{ Chain, ID string }

// RuleAdd inserts a rule before the existing rule with the ID Before, or appends it if Before is empty.
type RuleAdd struct {
	Chain  string
	Rule   Rule
	Before string
}

// ElementDelta changes the elements of one set. A key in both Del and Add is replaced.
type ElementDelta struct {
	Set *Set // for its name and types; its Elements are not looked at
	Del []Element
	Add []Element
}

// Empty reports whether the delta changes nothing.
func (d *Delta) Empty() bool {
	return d == nil || !d.NewTable && !d.Wake && !d.Rebuild &&
		len(d.AddSets)+len(d.AddChains)+len(d.DelRules)+len(d.AddRules)+
			len(d.Elements)+len(d.DelChains)+len(d.DelSets) == 0
}

// Equal reports whether two deltas make the same changes, in any order.
func (d *Delta) Equal(e *Delta) bool {
	return d.NewTable == e.NewTable && d.Wake == e.Wake && d.Rebuild == e.Rebuild &&
		slices.Equal(sortedKeysOf(d.AddSets, func(s Set) string {
			return s.Name
		}), sortedKeysOf(e.AddSets, func(s Set) string { return s.Name })) &&
		slices.Equal(sortedKeysOf(d.AddChains, func(c Chain) string {
			return c.Name
		}), sortedKeysOf(e.AddChains, func(c Chain) string { return c.Name })) &&
		slices.Equal(sortedKeysOf(d.DelRules, ruleRefKey), sortedKeysOf(e.DelRules, ruleRefKey)) &&
		slices.Equal(sortedKeysOf(d.AddRules, ruleAddKey), sortedKeysOf(e.AddRules, ruleAddKey)) &&
		slices.Equal(slices.Sorted(slices.Values(d.DelChains)), slices.Sorted(slices.Values(e.DelChains))) &&
		slices.Equal(slices.Sorted(slices.Values(d.DelSets)), slices.Sorted(slices.Values(e.DelSets))) &&
		sameElements(d.Elements, e.Elements)
}

func ruleRefKey(r RuleRef) string { return r.Chain + "/" + r.ID }

func ruleAddKey(r RuleAdd) string {
	return r.Chain + "/" + r.Rule.ID + " " + r.Rule.exprDigest() + " " + r.Before
}

func sortedKeysOf[T any](in []T, name func(T) string) []string {
	out := make([]string, len(in))
	for i := range in {
		out[i] = name(in[i])
	}
	slices.Sort(out)
	return out
}

func sameElements(a, b []ElementDelta) bool {
	byName := func(x, y ElementDelta) int { return strings.Compare(x.Set.Name, y.Set.Name) }
	alike := func(x, y Element) bool { return compareElements(x, y) == 0 && x.sameValue(&y) }
	return slices.EqualFunc(slices.SortedFunc(slices.Values(a), byName), slices.SortedFunc(slices.Values(b), byName),
		func(x, y ElementDelta) bool {
			return x.Set.Name == y.Set.Name && slices.EqualFunc(x.Del, y.Del, alike) &&
				slices.EqualFunc(x.Add, y.Add, alike)
		})
}

// splitNewChains separates what must be committed first: new regular chains, their rules, and new sets. first is nil if
// there are no such chains.
//
// A packet runs the rules that were committed when it entered the hook, but sees the current elements of sets. If a
// transaction commits in between, a verdict map can send it to a new chain that is still empty for this packet, and it
// would bypass every rule.
func (d *Delta) splitNewChains() (first, rest *Delta) {
	ahead := map[string]bool{}
	for i := range d.AddChains {
		if !d.AddChains[i].isBase() {
			ahead[d.AddChains[i].Name] = true
		}
	}

	if d.NewTable || len(ahead) == 0 {
		return nil, d
	}

	f, r := Delta{Table: d.Table, AddSets: d.AddSets}, *d
	r.AddSets, r.AddChains, r.AddRules = nil, nil, nil
	for i := range d.AddChains {
		if ahead[d.AddChains[i].Name] {
			f.AddChains = append(f.AddChains, d.AddChains[i])
		} else {
			r.AddChains = append(r.AddChains, d.AddChains[i])
		}
	}

	for i := range d.AddRules {
		if ahead[d.AddRules[i].Chain] {
			f.AddRules = append(f.AddRules, d.AddRules[i])
		} else {
			r.AddRules = append(r.AddRules, d.AddRules[i])
		}
	}

	return &f, &r
}

// splitAddFirst separates the new elements of AddFirst sets from the rest. first is nil if there are none.
func (d *Delta) splitAddFirst() (first, rest *Delta) {
	f, r := Delta{Table: d.Table}, *d
	r.Elements = nil
	for _, e := range d.Elements {
		if e.Set.AddFirst && len(e.Add) > 0 && !slices.ContainsFunc(d.AddSets, func(s Set) bool {
			return s.Name == e.Set.Name
		}) {
			f.Elements = append(f.Elements, ElementDelta{Set: e.Set, Add: e.Add})
			e.Add = nil
		}
		if len(e.Del)+len(e.Add) > 0 {
			r.Elements = append(r.Elements, e)
		}
	}

	if d.NewTable || f.Empty() {
		return nil, d
	}

	return &f, &r
}

// splitDeleteLast separates the old elements of AddFirst sets from the rest. last is nil if there are none.
func (d *Delta) splitDeleteLast() (rest, last *Delta) {
	r, l := *d, Delta{Table: d.Table}
	r.Elements = nil
	for _, e := range d.Elements {
		if e.Set.AddFirst && len(e.Add) == 0 && !slices.Contains(d.DelSets, e.Set.Name) {
			l.Elements = append(l.Elements, e)
		} else {
			r.Elements = append(r.Elements, e)
		}
	}

	if l.Empty() {
		return d, nil
	}

	return &r, &l
}

// escapesEpoch reports whether d changes an interval set in the transaction that advances the epoch, which does not
// cover it.
func (d *Delta) escapesEpoch() bool {
	return d.EpochMap != nil && slices.ContainsFunc(d.Elements, func(e ElementDelta) bool {
		return e.Set.Interval && !e.Set.AddFirst
	})
}

// Diff returns the change from old to new. Both must be valid; old may have been read from the kernel, and is nil if
// the table does not exist. Diff is linear in the number of elements, so to change a few of many, build the Delta
// directly.
func Diff(old, new *Plan) *Delta {
	d := &Delta{Table: new.Table, NewTable: old == nil, Wake: old != nil && old.Dormant}
	if old == nil {
		old = &Plan{}
	}

	d.diffSets(old, new)
	d.diffChains(old, new)
	return d
}

// diffSets records the sets and elements that new adds, changes or deletes.
func (d *Delta) diffSets(old, new *Plan) {
	for i := range new.Sets {
		s := &new.Sets[i]
		o := old.Set(s.Name)
		switch {
		case o == nil:
			shape := *s
			shape.Elements = nil
			shape.Size = s.kernelSize()
			d.AddSets = append(d.AddSets, shape)
			if len(s.Elements) > 0 {
				d.Elements = append(d.Elements, ElementDelta{Set: s, Add: s.Elements})
			}
		case !o.sameDefinition(s):
			d.Rebuild = true
		case s.IsEpochMap:
			d.EpochMap = s
		case !s.Dynamic:
			if del, add := DiffElements(o.Elements, s.Elements); len(del)+len(add) > 0 {
				d.Elements = append(d.Elements, ElementDelta{s, del, add})
			}
		}
	}

	for i := range old.Sets {
		if o := &old.Sets[i]; new.Set(o.Name) == nil {
			d.DelSets = append(d.DelSets, o.Name)
			if o.isVerdictMap() && o.Key != nil && len(o.Elements) > 0 {
				// So that the chains they refer to can be deleted.
				d.Elements = append(d.Elements, ElementDelta{Set: o, Del: o.Elements})
			}
		}
	}
}

// diffChains records the chains and rules that new adds, changes or deletes.
func (d *Delta) diffChains(old, new *Plan) {
	for i := range new.Chains {
		c := &new.Chains[i]
		o := old.Chain(c.Name)
		if o != nil && !o.sameDefinition(c) {
			d.Rebuild = true
			continue
		}

		var was []Rule
		if o == nil {
			shape := *c
			shape.Rules = nil
			d.AddChains = append(d.AddChains, shape)
		} else {
			was = o.Rules
		}

		d.diffRules(c.Name, was, c.Rules)
	}

	for i := range old.Chains {
		if o := &old.Chains[i]; new.Chain(o.Name) == nil {
			d.diffRules(o.Name, o.Rules, nil)
			d.DelChains = append(d.DelChains, o.Name)
		}
	}
}

// DiffElements compares two sorted lists, and returns the elements to delete and to add. A key whose data changed is in
// both.
func DiffElements(old, new []Element) (del, add []Element) {
	for len(old) > 0 && len(new) > 0 {
		switch c := compareElements(old[0], new[0]); {
		case c < 0:
			del, old = append(del, old[0]), old[1:]
		case c > 0:
			add, new = append(add, new[0]), new[1:]
		default:
			if !old[0].sameValue(&new[0]) {
				del, add = append(del, old[0]), append(add, new[0])
			}
			old, new = old[1:], new[1:]
		}
	}

	return appendRemaining(del, old), appendRemaining(add, new)
}

// appendRemaining appends es to to. It avoids the copy if to is empty, as it is for a large new table.
func appendRemaining(to, es []Element) []Element {
	if len(to) == 0 {
		return slices.Clip(es)
	}
	return append(to, es...)
}

// diffRules keeps the longest common subsequence of the rules, so that these keep their counters.
func (d *Delta) diffRules(chain string, old, new []Rule) {
	oldKeys, newKeys := ruleIdentities(old, len(new) > 0), ruleIdentities(new, len(old) > 0)
	if slices.Equal(oldKeys, newKeys) {
		return
	}

	n, m := len(old), len(new)
	lcs := make([][]int, n+1) // length of the longest common subsequence of old[i:] and new[j:]
	for i := range lcs {
		lcs[i] = make([]int, m+1)
	}

	for i := n - 1; i >= 0; i-- {
		for j := m - 1; j >= 0; j-- {
			if oldKeys[i] == newKeys[j] {
				lcs[i][j] = 1 + lcs[i+1][j+1]
			} else {
				lcs[i][j] = max(lcs[i+1][j], lcs[i][j+1])
			}
		}
	}

	first := len(d.AddRules) // the first added rule whose Before is not known yet
	for i, j := 0, 0; i < n || j < m; {
		switch {
		case i < n && j < m && oldKeys[i] == newKeys[j]:
			for k := first; k < len(d.AddRules); k++ {
				d.AddRules[k].Before = old[i].ID
			}
			first = len(d.AddRules)
			i, j = i+1, j+1
		case i < n && (j == m || lcs[i+1][j] >= lcs[i][j+1]):
			d.DelRules = append(d.DelRules, RuleRef{chain, old[i].ID})
			i++
		default:
			d.AddRules = append(d.AddRules, RuleAdd{Chain: chain, Rule: new[j]})
			j++
		}
	}
}

// ruleIdentity is equal for equal rules.
type ruleIdentity struct{ id, digest string }

// ruleIdentities computes each digest once. Without compared it skips them, as there is no rule to compare with.
func ruleIdentities(rules []Rule, compared bool) []ruleIdentity {
	keys := make([]ruleIdentity, len(rules))
	for i := 0; compared && i < len(rules); i++ {
		keys[i] = ruleIdentity{rules[i].ID, rules[i].exprDigest()}
	}
	return keys
}
