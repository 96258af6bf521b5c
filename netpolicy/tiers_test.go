package netpolicy

import (
	"errors"
	"net/netip"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
)

// clusterPolicies decodes one ClusterPolicy from each document.
func clusterPolicies(t testing.TB, docs ...string) []ClusterPolicy {
	t.Helper()
	o, err := Decode(strings.NewReader(strings.Join(docs, "\n")))
	if err != nil {
		t.Fatal(err)
	}
	return o.ClusterPolicies
}

// namedClusterPolicy is clusterOf with another name.
func namedClusterPolicy(name, spec string) string {
	return strings.Replace(clusterOf(spec), `"name":"c"`, `"name":"`+name+`"`, 1)
}

const tierAdmin, tierBaseline = `"tier":"Admin"`, `"tier":"Baseline"`

func podsOf(app string) string {
	return `{"pods":{"namespaceSelector":{},"podSelector":{"matchLabels":{"app":"` + app + `"}}}}`
}

// TestTiers covers each statement about tiers in the API specification, with pods x, y and z of one namespace and TCP
// from x to y on port 80.
func TestTiers(t *testing.T) {
	rule := func(action, peers, more string) string {
		return `[{"action":"` + action + `","` + peers + `":[` +
			podsOf(map[string]string{"from": "x", "to": "y"}[peers]) + `]` + more + `}]`
	}

	subject := func(app string) string { return `,"subject":` + podsOf(app) }
	closed := NetworkPolicy{
		Namespace:   "a",
		Name:        "closed",
		PodSelector: mustSelector(t, "app=y"),
		Types:       []Direction{Ingress},
	}

	open := NetworkPolicy{
		Namespace:   "a",
		Name:        "open",
		PodSelector: mustSelector(t, "app=y"),
		Types:       []Direction{Ingress},
		Ingress:     []Rule{{}},
	}

	const ingress, egress, port80 = `,"ingress":`, `,"egress":`,
		`,"protocols":[{"tcp":{"destinationPort":{"number":80}}}]`
	for _, c := range []struct {
		name            string
		policies        []NetworkPolicy
		cluster         []string
		egress, ingress string
	}{
		{
			"Admin denies before a NetworkPolicy that allows",
			[]NetworkPolicy{open},
			[]string{namedClusterPolicy("a", tierAdmin+subject("y")+ingress+rule("Deny", "from", ""))},
			"not isolated",
			"denied by rule (Admin ClusterNetworkPolicy a ingress[0])",
		},
		{
			"Admin accepts before a NetworkPolicy that isolates",
			[]NetworkPolicy{closed},
			[]string{namedClusterPolicy("a", tierAdmin+subject("y")+ingress+rule("Accept", "from", port80))},
			"not isolated",
			"rule (Admin ClusterNetworkPolicy a ingress[0])",
		},
		{"Admin passes to the NetworkPolicies", []NetworkPolicy{closed},
			[]string{
				namedClusterPolicy("a", tierAdmin+subject("y")+ingress+rule("Pass", "from", "")),
				namedClusterPolicy("b", `"priority":6,`+tierAdmin+subject("y")+ingress+rule("Accept", "from", "")),
			},
			"not isolated", "isolated (NetworkPolicy a/closed)"},
		{
			"what no rule fits goes on: no isolation",
			[]NetworkPolicy{},
			[]string{
				namedClusterPolicy("a", tierAdmin+subject("y")+ingress+
					strings.Replace(rule("Accept", "from", port80), "80", "81", 1)),
			},
			"not isolated",
			"not isolated",
		},
		{"without rules nothing happens", nil, []string{namedClusterPolicy("a", tierAdmin+subject("y")), namedClusterPolicy("b", tierBaseline+subject("y"))}, "not isolated", "not isolated"},
		{
			"Baseline denies who no NetworkPolicy isolates",
			nil,
			[]string{namedClusterPolicy("b", tierBaseline+subject("y")+ingress+rule("Deny", "from", ""))},
			"not isolated",
			"denied by rule (Baseline ClusterNetworkPolicy b ingress[0])",
		},
		{
			"a NetworkPolicy overrides Baseline",
			[]NetworkPolicy{open},
			[]string{namedClusterPolicy("b", tierBaseline+subject("y")+ingress+rule("Deny", "from", ""))},
			"not isolated",
			"rule (NetworkPolicy a/open ingress[0])",
		},
		{
			"Baseline applies per direction: y is isolated for ingress, x not for egress",
			[]NetworkPolicy{open},
			[]string{namedClusterPolicy("b", tierBaseline+subject("x")+egress+rule("Deny", "to", ""))},
			"denied by rule (Baseline ClusterNetworkPolicy b egress[0])",
			"rule (NetworkPolicy a/open ingress[0])",
		},
		{
			"isolated for ingress alone, x still meets Baseline for egress",
			[]NetworkPolicy{
				{Namespace: "a", Name: "in", PodSelector: mustSelector(t, "app=x"), Types: []Direction{Ingress}},
			},
			[]string{namedClusterPolicy("b", tierBaseline+subject("x")+egress+rule("Deny", "to", ""))},
			"denied by rule (Baseline ClusterNetworkPolicy b egress[0])",
			"not isolated",
		},
		{"Pass in Baseline is the default: allowed", nil,
			[]string{
				namedClusterPolicy("b", tierBaseline+subject("y")+ingress+rule("Pass", "from", "")),
				namedClusterPolicy("c", `"priority":6,`+tierBaseline+subject("y")+ingress+rule("Deny", "from", "")),
			},
			"not isolated", "not isolated"},
		{"the lower priority first, as a number", nil,
			[]string{
				namedClusterPolicy("a", `"priority":10,`+tierAdmin+subject("y")+ingress+rule("Deny", "from", "")),
				namedClusterPolicy("b", `"priority":9,`+tierAdmin+subject("y")+ingress+rule("Accept", "from", "")),
			},
			"not isolated", "rule (Admin ClusterNetworkPolicy b ingress[0])"},
		{"of equal priorities the first by name", nil,
			[]string{
				namedClusterPolicy("b", tierAdmin+subject("y")+ingress+rule("Accept", "from", "")),
				namedClusterPolicy("a", tierAdmin+subject("y")+ingress+rule("Deny", "from", "")),
			},
			"not isolated", "denied by rule (Admin ClusterNetworkPolicy a ingress[0])"},
		{
			"Accept for egress does not open the destination",
			[]NetworkPolicy{closed},
			[]string{namedClusterPolicy("a", tierAdmin+subject("x")+egress+rule("Accept", "to", ""))},
			"rule (Admin ClusterNetworkPolicy a egress[0])",
			"isolated (NetworkPolicy a/closed)",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := World{
				Namespaces: []clusterparts.Namespace{{Name: "a"}},
				Pods:       []clusterparts.Pod{testPod("x", "x", "10.0.0.1"), testPod("y", "y", "10.0.0.2")},
			}
			o := Objects{Policies: c.policies, ClusterPolicies: clusterPolicies(t, c.cluster...)}
			p, err := New(w, o)
			must(t, err)
			f := Flow{Src: addrPort("10.0.0.1:1"), Dst: addrPort("10.0.0.2:80"), Proto: clusterparts.TCP}

			e, i := (oracle{w: w, o: o}).allowed(f)
			if e == strings.HasPrefix(c.egress, "denied") ||
				i == (strings.HasPrefix(c.ingress, "denied") || strings.HasPrefix(c.ingress, "isolated")) {
				t.Errorf("the oracle says egress %v, ingress %v", e, i)
			}

			if d := p.Allowed(f); d.Egress.String() != c.egress || d.Ingress.String() != c.ingress {
				t.Errorf("%s\nwant %s\nand  %s", p.Explain(f), c.egress, c.ingress)
			}
			if text := p.Explain(f); strings.Contains(text, "passed it on") != strings.Contains(c.name, "ass") {
				t.Error(text)
			}
		})
	}
}

// A pod reaches its own address whatever policies say, and itself through a service unless a ClusterPolicy denies that.
func TestReachesItself(t *testing.T) {
	w := World{
		Namespaces: []clusterparts.Namespace{{Name: "a"}},
		Pods:       []clusterparts.Pod{testPod("x", "x", "10.0.0.1")},
	}

	closed := []NetworkPolicy{
		{Namespace: "a", Name: "closed", PodSelector: mustSelector(t, ""), Types: []Direction{Ingress, Egress}},
	}
	deny := clusterPolicies(t, namedClusterPolicy("no",
		tierAdmin+`,"subject":{"namespaces":{}},"egress":[{"action":"Deny","to":[{"namespaces":{}}]}]`))
	for _, c := range []struct {
		o                Objects
		direct, throughs Why
	}{{Objects{}, Self, Self}, {Objects{Policies: closed}, Self, Self}, {Objects{closed, deny}, Self, Refused}} {
		p, err := New(w, c.o)
		must(t, err)

		f := Flow{Src: addrPort("10.0.0.1:1"), Dst: addrPort("10.0.0.1:80")}
		if d := p.Allowed(f); !d.Allow || d.Egress.Why != c.direct {
			t.Error(p.Explain(f))
		}

		f.Service = true
		if d := p.Allowed(f); d.Egress.Why != c.throughs || d.Ingress.Why != Self {
			t.Error(p.Explain(f))
		}
	}
}

// An invalid ClusterPolicy fails closed rule by rule, provided that its scope is valid.
func TestBadClusterPolicyFailsClosed(t *testing.T) {
	tr := newTracker(t, TrackerConfig{})
	must(t, tr.SetNamespace(clusterparts.Namespace{Name: "a"}), tr.SetPod(testPod("x", "x", "10.0.0.1")),
		tr.SetPod(testPod("y", "y", "10.0.0.2")))
	all := ClusterPeer{Namespaces: mustSelector(t, "")}
	good := ClusterPolicy{
		Name:    "p",
		Tier:    Admin,
		Subject: ClusterPeer{Namespaces: mustSelector(t, ""), Pods: mustSelector(t, "app=y")},
		Ingress: []ClusterRule{
			{Action: Accept, Peers: []ClusterPeer{all}, Ports: []Port{{Port: 80}}},
			{Action: Deny, Peers: []ClusterPeer{all}, Ports: []Port{{Port: 81}}},
		},
	}

	check := func(what string, ports ...bool) {
		t.Helper()
		for i, want := range ports {
			f := Flow{Src: addrPort("10.0.0.1:1"), Dst: netip.AddrPortFrom(addrPort("10.0.0.2:0").Addr(), uint16(80+i))}
			if got := tr.Policies().Allowed(f); got.Allow != want {
				t.Errorf("%s: port %d:\n%s", what, 80+i, tr.Policies().Explain(f))
			}
		}
	}

	refused := func(change func(p *ClusterPolicy)) {
		t.Helper()
		p := good
		p.Ingress = append([]ClusterRule{}, good.Ingress...)
		change(&p)
		if fe := (*clusterparts.FieldError)(nil); !errors.As(tr.SetClusterPolicy(p), &fe) {
			t.Errorf("taken: %+v", p)
		}
	}

	must(t, tr.SetClusterPolicy(good))
	check("good", true, false, true)
	before := tr.Policies()
	must(t, tr.SetClusterPolicy(good))
	if tr.Policies() != before {
		t.Error("a new state, though nothing changed")
	}

	refused(func(p *ClusterPolicy) { p.Ingress[1].Peers = nil })
	check("what would deny denies all", true, false, false)
	refused(func(p *ClusterPolicy) { p.Ingress[0].Peers, p.Ingress[1].Action = nil, "Allow" })
	check("what would accept fits nothing, and an unknown action denies", false, false, false)
	must(t, tr.SetClusterPolicy(good))
	refused(func(p *ClusterPolicy) { p.Tier, p.Ingress = "admin", nil })
	check("of an unknown tier: the last good one stays", true, false, true)
	refused(func(p *ClusterPolicy) { p.Subject, p.Ingress = ClusterPeer{}, nil })
	check("about nobody: the last good one stays", true, false, true)
	refused(func(p *ClusterPolicy) { p.Priority, p.Ingress = 2000, nil })
	check("of a bad priority: what it says counts", true, true, true)
	must(t, tr.SetClusterPolicy(good))
	must(t, tr.DeleteClusterPolicy("p"), tr.DeleteClusterPolicy("p"), tr.DeletePolicy("p"))
	check("gone", true, true, true)

	bad := ClusterPolicy{Name: "p"}
	_, err := New(World{}, Objects{ClusterPolicies: []ClusterPolicy{bad, bad}})
	if n := len(fieldErrors(err)); n != 5 {
		t.Errorf("%d faults: %v", n, err)
	}
}
