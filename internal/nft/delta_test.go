package nft

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// Applying Diff's delta to a model of one plan yields the other.
func TestDiff(t *testing.T) {
	for seed := range scale.Seeds(t, 1000) {
		r := rand.New(rand.NewPCG(1, seed))
		old, new := randomPlan(r), randomPlan(r)
		for _, p := range []*Plan{old, new} {
			if err := p.Validate(); err != nil {
				t.Fatal(seed, err)
			}
		}

		if d := Diff(old, old); !d.Empty() {
			t.Fatalf("seed %d: a plan differs from itself:\n%v", seed, d)
		}

		d := Diff(old, new)
		if e := Diff(sortNames(old), sortNames(new)); !d.Equal(e) || !e.Equal(d) {
			t.Fatalf("seed %d: the order of names counts:\n%v\n%v", seed, d, e)
		}
		if e := Diff(old, samplePlan(3)); d.Equal(e) && d.String() != e.String() {
			t.Fatalf("seed %d: these are not equal:\n%v\n%v", seed, d, e)
		}

		got, err := applyToModel(old, d)
		if err != nil {
			t.Fatalf("seed %d: %v\n%v", seed, err, d)
		}

		if left := Diff(got, new); !left.Empty() || got.String() != sortNames(new).String() {
			t.Fatalf("seed %d: after the delta\n%v\nthere is left\n%v", seed, d, left)
		}

		if d.Empty() != (sortNames(old).String() == sortNames(new).String()) {
			t.Fatalf("seed %d: Empty is %v", seed, d.Empty())
		}
	}
}

// The part of a change that is sent first affects no packet, and includes all new regular chains with their rules.
func TestSplitNewChains(t *testing.T) {
	splits := 0
	for seed := range scale.Seeds(t, 1000) {
		r := rand.New(rand.NewPCG(6, seed))
		old, new := randomPlan(r), randomPlan(r)

		first, rest := Diff(old, new).splitNewChains()
		if slices.ContainsFunc(rest.AddChains, func(c Chain) bool { return !c.isBase() }) {
			t.Fatalf("seed %d: a new chain comes with what leads to it:\n%v", seed, rest)
		}

		got := old
		for _, d := range []*Delta{first, rest} {
			if d == nil {
				continue
			}
			var err error
			got, err = applyToModel(got, d)
			if err != nil {
				t.Fatalf("seed %d: %v\n%v", seed, err, d)
			}
		}

		if d := Diff(got, new); !d.Empty() {
			t.Fatalf("seed %d: after both parts there is left\n%v", seed, d)
		}

		if first == nil {
			continue
		}

		splits++
		for _, x := range first.AddRules {
			if old.Chain(x.Chain) != nil {
				t.Fatalf("seed %d: a rule of a chain that is in use goes ahead", seed)
			}
		}

		if len(first.Elements)+len(first.DelRules)+len(first.DelChains)+len(first.DelSets) > 0 {
			t.Fatalf("seed %d: this can be noticed:\n%v", seed, first)
		}
	}

	if splits == 0 && scale.N(1000) >= 100 {
		t.Error("nothing was split")
	}
}

// New elements of AddFirst sets are sent first and old ones last, and nothing else is.
func TestSplitAddFirst(t *testing.T) {
	early := func(keys ...string) *Plan {
		p := &Plan{
			Table: "t",
			Sets:  []Set{{Name: "late", Key: []Type{TypePort}}, {Name: "soon", Key: []Type{TypePort}, AddFirst: true}},
		}
		for i := range p.Sets {
			for _, k := range keys {
				p.Sets[i].Elements = append(p.Sets[i].Elements, Element{Key: k + "\x00\x00\x00"})
			}
		}

		return p
	}

	first, rest := Diff(early("a", "b"), early("b", "c")).splitAddFirst()
	if first == nil || len(first.Elements) != 1 || first.Elements[0].Set.Name != "soon" ||
		len(first.Elements[0].Del) != 0 || len(first.Elements[0].Add) != 1 {
		t.Fatalf("first %v", first)
	}
	if len(rest.Elements) != 2 || len(rest.Elements[0].Add) != 1 || len(rest.Elements[0].Del) != 1 ||
		len(rest.Elements[1].Add) != 0 || len(rest.Elements[1].Del) != 1 {
		t.Errorf("rest %v", rest)
	}

	rest, last := rest.splitDeleteLast()
	if last == nil || len(last.Elements) != 1 || last.Elements[0].Set.Name != "soon" || len(rest.Elements) != 1 ||
		rest.Elements[0].Set.Name != "late" {
		t.Errorf("rest %v, last %v", rest, last)
	}

	for _, d := range []*Delta{
		Diff(nil, early("a")),
		Diff(early("a", "b"), early("a")),
		Diff(&Plan{Table: "t"}, early("a")),
	} {
		if first, rest := d.splitAddFirst(); first != nil || rest != d {
			t.Errorf("%v: first %v", d, first)
		}
	}
}

// Diff replaces as few rules as possible, so that the others keep their counters.
func TestDiffKeepsRules(t *testing.T) {
	rules := func(ids string) (rs []Rule) {
		for _, id := range ids {
			rs = append(rs, Rule{ID: string(id), Exprs: []Expr{Count}})
		}
		return rs
	}

	for _, c := range []struct {
		old, new string
		changes  int
	}{
		{"abc", "abc", 0}, {"abc", "ac", 1}, {"abc", "xabcy", 2}, {"abc", "acb", 2}, {"abcdef", "abxdef", 2},
		{"", "ab", 2}, {"ab", "", 2},
	} {
		chain := []Chain{{Name: "c", Rules: rules(c.old)}}
		d := Diff(&Plan{Table: "t", Chains: chain}, &Plan{
			Table:  "t",
			Chains: []Chain{{Name: "c", Rules: rules(c.new)}},
		})
		if n := len(d.AddRules) + len(d.DelRules); n != c.changes {
			t.Errorf("%s to %s: %d changes, want %d:\n%v", c.old, c.new, n, c.changes, d)
		}
	}
}

func sortNames(p *Plan) *Plan {
	q := *p
	q.Chains, q.Sets = slices.Clone(p.Chains), slices.Clone(p.Sets)
	slices.SortFunc(q.Chains, func(a, b Chain) int { return strings.Compare(a.Name, b.Name) })
	slices.SortFunc(q.Sets, func(a, b Set) int { return strings.Compare(a.Name, b.Name) })
	return &q
}

// applyToModel applies a delta to a plan as the kernel would.
func applyToModel(p *Plan, d *Delta) (*Plan, error) {
	q := sortNames(p)
	q.Chains = append(q.Chains, d.AddChains...)
	q.Sets = append(q.Sets, d.AddSets...)
	for i := range q.Chains {
		q.Chains[i].Rules = slices.Clone(q.Chains[i].Rules)
	}

	at := func(c *Chain, id string) int {
		return slices.IndexFunc(c.Rules, func(r Rule) bool { return r.ID == id })
	}

	for _, x := range d.DelRules {
		c := q.Chain(x.Chain)
		i := at(c, x.ID)
		if i < 0 {
			return nil, fmt.Errorf("no rule %v", x)
		}
		c.Rules = slices.Delete(c.Rules, i, i+1)
	}

	for _, x := range d.AddRules {
		c := q.Chain(x.Chain)
		i := len(c.Rules)
		if x.Before != "" {
			i = at(c, x.Before)
			if i < 0 {
				return nil, fmt.Errorf("no rule %s", x.Before)
			}
		}
		c.Rules = slices.Insert(c.Rules, i, x.Rule)
	}

	for _, x := range d.Elements {
		s := q.Set(x.Set.Name)
		s.Elements = slices.Clone(s.Elements)
		for _, e := range x.Del {
			i := slices.IndexFunc(s.Elements, func(f Element) bool { return f.Key == e.Key && f.End == e.End })
			if i < 0 {
				return nil, fmt.Errorf("no element %s in %s", s.formatElement(&e), s.Name)
			}
			s.Elements = slices.Delete(s.Elements, i, i+1)
		}

		for _, e := range x.Add {
			if slices.ContainsFunc(s.Elements, func(f Element) bool { return f.Key == e.Key && f.End == e.End }) {
				return nil, fmt.Errorf("element %s is in %s already", s.formatElement(&e), s.Name)
			}
			s.Elements = append(s.Elements, e)
		}

		SortElements(s.Elements)
	}

	for _, n := range d.DelChains {
		if len(q.Chain(n).Rules) > 0 {
			return nil, fmt.Errorf("chain %s is not empty", n)
		}
		q.Chains = slices.DeleteFunc(q.Chains, func(c Chain) bool { return c.Name == n })
	}

	for _, n := range d.DelSets {
		q.Sets = slices.DeleteFunc(q.Sets, func(s Set) bool { return s.Name == n })
	}

	return sortNames(q), nil
}
