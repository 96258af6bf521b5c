package netpolicy

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestLint(t *testing.T) {
	w := World{
		Namespaces: []clusterparts.Namespace{{Name: "shop"}},
		Pods: []clusterparts.Pod{
			{Namespace: "shop", Name: "db", Labels: clusterparts.Labels{"app": "db"}, Ports: []clusterparts.PodPort{{Name: "sql", Port: 5432}}},
			{Namespace: "shop", Name: "web", Labels: clusterparts.Labels{"app": "web"}},
		},
	}

	db, web := mustSelector(t, "app=db"), mustSelector(t, "app=web")
	policy := func(name string, of *clusterparts.Selector, in []Rule, out ...Rule) NetworkPolicy {
		return NetworkPolicy{Namespace: "shop", Name: name, PodSelector: of, Ingress: in, Egress: out}
	}

	from := func(who *clusterparts.Selector, ports ...Port) Rule {
		return Rule{Peers: []Peer{{Pods: who}}, Ports: ports}
	}

	for _, c := range []struct {
		what     string
		policies []NetworkPolicy
		want     []string
	}{
		{"nothing to say", []NetworkPolicy{policy("a", db, []Rule{from(web, Port{Port: 5432})}), policy("deny", mustSelector(t, ""), nil)}, nil},
		{"selects nothing", []NetworkPolicy{policy("a", mustSelector(t, "app=bd"), nil)},
			[]string{"NetworkPolicy shop/a: chooses nobody (namespace shop pods app=bd)"}},
		{"a selector of a rule", []NetworkPolicy{policy("a", db, []Rule{from(mustSelector(t, "app=wbe"))})},
			[]string{"NetworkPolicy shop/a ingress[0]: chooses nobody (namespace shop pods app=wbe)"}},
		{
			"shadowed by another policy",
			[]NetworkPolicy{policy("a", db, []Rule{from(web)}), policy("b", db, []Rule{from(web, Port{Name: "sql"})})},
			[]string{"NetworkPolicy shop/b: changes nothing"},
		},
		{"the same twice", []NetworkPolicy{policy("a", db, []Rule{from(web)}), policy("b", db, []Rule{from(web)})},
			[]string{"NetworkPolicy shop/b: changes nothing"}},
		{
			"shadowed by another rule",
			[]NetworkPolicy{policy("a", db, []Rule{from(web, Port{Port: 80}), from(web, Port{Port: 1, EndPort: 100})})},
			[]string{"NetworkPolicy shop/a ingress[0]: changes nothing"},
		},
		{"a port that nobody has", []NetworkPolicy{policy("a", db, []Rule{from(web, Port{Name: "slq"})})},
			[]string{"NetworkPolicy shop/a ingress[0]: changes nothing"}},
		{
			"the world",
			[]NetworkPolicy{
				policy("a", db, []Rule{
					{Ports: []Port{{Port: 80}}},
					{Peers: []Peer{{Block: &Block{CIDR: netip.MustParsePrefix("128.0.0.0/1")}}}},
					{Peers: []Peer{{Block: &Block{CIDR: netip.MustParsePrefix("fc00::/7")}}}},
				}),
			},
			[]string{
				"NetworkPolicy shop/a ingress[0]: allows the world",
				"NetworkPolicy shop/a ingress[1]: allows the world",
			},
		},
		{"no DNS", []NetworkPolicy{policy("a", web, nil, from(db, Port{Port: 5432}))},
			[]string{"NetworkPolicy shop/a: forgets DNS (shop/web)"}},
		{"DNS by another one", []NetworkPolicy{policy("a", web, nil, from(db, Port{Port: 5432})), policy("dns", mustSelector(t, ""), nil, from(mustSelector(t, ""), Port{Protocol: clusterparts.UDP, Port: 53}))}, nil},
	} {
		var got []string
		for _, f := range mustNew(t, w, c.policies...).Lint() {
			got = append(got, f.String())
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: %q, want %q", c.what, got, c.want)
		}
	}

	every := ClusterPeer{Namespaces: mustSelector(t, "")}
	cluster := func(name string, tier Tier, priority int, r ...ClusterRule) ClusterPolicy {
		return ClusterPolicy{Name: name, Tier: tier, Priority: priority, Subject: every, Egress: r}
	}

	deny := ClusterRule{
		Action: Deny,
		Peers:  []ClusterPeer{{Networks: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}}},
	}
	open := ClusterRule{
		Action: Accept,
		Peers:  []ClusterPeer{{Networks: []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0")}}},
		Ports:  []Port{{Port: 443}},
	}

	p, err := New(w, Objects{
		Policies: []NetworkPolicy{{Namespace: "shop", Name: "web", PodSelector: web, Types: []Direction{Egress}}},
		ClusterPolicies: []ClusterPolicy{
			cluster("a", Admin, 5, deny),
			cluster("b", Admin, 5, open, deny),
			cluster("c", Admin, 6, ClusterRule{
				Action: Deny,
				Peers:  []ClusterPeer{{Namespaces: mustSelector(t, "team=x")}},
			}),
			cluster("d", Baseline, 5),
			cluster("e", Baseline, 6, ClusterRule{Action: Deny, Peers: []ClusterPeer{every}}),
		},
	})

	must(t, err)
	want := []string{
		"Admin ClusterNetworkPolicy a, Admin ClusterNetworkPolicy b: equal priorities (shop/db)",
		"Admin ClusterNetworkPolicy b egress[0]: allows the world",
		"Admin ClusterNetworkPolicy b egress[1]: changes nothing",
		"Admin ClusterNetworkPolicy c egress[0]: chooses nobody (namespaces team=x)",
		"Baseline ClusterNetworkPolicy d: changes nothing",
		"NetworkPolicy shop/web: forgets DNS (shop/web)",
	}

	var got []string
	for _, f := range p.Lint() {
		got = append(got, f.String())
	}

	if !slices.Equal(got, want) {
		t.Errorf("of the cluster: %q, want %q", got, want)
	}

	if got := mustNew(t, World{}, policy("a", db, nil)).Lint(); got != nil {
		t.Errorf("without pods: %v", got)
	}
}

// Removing everything that Lint reports as redundant, all at once, changes no decision.
func TestLintAgainstDiff(t *testing.T) {
	useless, seeds := map[string]int{}, scale.N(2000)
	for seed := range scale.Seeds(t, 2000) {
		g := newGenerator(seed)
		w, o, names := g.world(), g.objects(), g.resolved()

		p := policiesWithNames(t, w, o, names)
		less := Objects{slices.Clone(o.Policies), slices.Clone(o.ClusterPolicies)}
		for _, f := range slices.Backward(p.Lint()) { // rules from the last one on
			if f.Problem != ChangesNothing {
				continue
			}

			by := f.By[0]
			useless[by.Kind]++
			if by.Tier != "" {
				less.ClusterPolicies = withoutRule(less.ClusterPolicies, by,
					func(p *ClusterPolicy) (in, out *[]ClusterRule) { return &p.Ingress, &p.Egress })
				continue
			}

			less.Policies = withoutRule(less.Policies, by, func(p *NetworkPolicy) (in, out *[]Rule) {
				if len(p.Types) == 0 && len(p.Egress) > 0 {
					p.Types = []Direction{Ingress, Egress}
				}
				return &p.Ingress, &p.Egress
			})
		}

		if opened, closed := Diff(p, policiesWithNames(t, w, less, names)); len(opened)+len(closed) > 0 {
			t.Fatalf("seed %d: %v opened %v, closed %v\n%s", seed, p.Lint(), opened, closed, describeInput(w, o))
		}
	}

	if useless[kindNetworkPolicy] < coverageFloor(seeds/10) || useless[kindClusterPolicy] < coverageFloor(seeds/10) {
		t.Errorf("only %v found", useless)
	}
}

// withoutRule leaves out a policy, or one of its rules.
func withoutRule[P interface{ Key() string }, R any](all []P, r RuleRef, rules func(*P) (in, out *[]R)) []P {
	i := slices.IndexFunc(all, func(p P) bool { return p.Key() == r.Object })
	if r.Rule < 0 {
		return slices.Delete(all, i, i+1)
	}

	list, out := rules(&all[i])
	if r.Direction == Egress {
		list = out
	}

	*list = slices.Delete(slices.Clone(*list), r.Rule, r.Rule+1)
	return all
}
