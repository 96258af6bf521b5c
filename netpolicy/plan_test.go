package netpolicy

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// The evaluator agrees with the oracle on a million flows, and the simulated plan agrees with the evaluator. An
// iteration takes about 1 ms.
func TestAgainstOracle(t *testing.T) {
	decisions, flows, denied := 0, 0, 0
	decided := map[string]int{} // by tier and reason
	for seed := range scale.Seeds(t, 1000) {
		g := newGenerator(seed)
		w, o := g.world(), g.objects()

		p, err := New(w, o)
		if err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}

		names := g.resolved()
		p = p.withOverlay(nil, names)
		twin := oracle{w, o, names}

		plan := p.Compile(Target{})
		if err := plan.table.Validate(); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}

		kernel := newSim(&plan.table)
		for i := range scale.ForRace(1000, 200) {
			f := g.flow()
			d := p.Allowed(f)

			egress, ingress := twin.allowed(f)
			if d.Egress.Allows() != egress || d.Ingress.Allows() != ingress || d.Allow != (egress && ingress) {
				t.Fatalf("seed %d: %s\noracle: egress %v ingress %v\n%s",
					seed, p.Explain(f), egress, ingress, describeInput(w, o))
			}

			decisions++
			if i >= 200 {
				continue // the checks below are too slow to run on every flow
			}

			checkNamedRules(t, twin, f, d)
			for _, s := range []Step{d.Egress, d.Ingress} {
				for _, r := range s.By() {
					decided[string(r.Tier)+" "+s.Why.String()]++
				}
				if r, ok := s.Passed(); ok {
					decided[string(r.Tier)+" passed"]++
				}
			}

			flows++
			if !d.Allow {
				denied++
			}
			if d.Ingress.Why == LocalNode || !f.Service && f.Src.Addr() == f.Dst.Addr() {
				continue // the kernel knows the node by its output hook, and does not see what stays in a pod
			}

			kernel.packet(f.Src.Addr(), f.Dst.Addr(), protocolNumberOf(f), f.Dst.Port())
			if pass, by := kernel.hook(rules.ChainForward); pass != d.Allow {
				t.Fatalf("seed %d: %s\nplan: %v by %s\n%s\n%s", seed, p.Explain(f), pass, by, describeInput(w, o), plan)
			} else if want := limitsOn(d); pass && kernel.rates != want {
				t.Fatalf("seed %d: %s\nplan: limits %x, want %x\n%s\n%s",
					seed, p.Explain(f), kernel.rates, want, describeInput(w, o), plan)
			} else if want != "" {
				decided["limit"]++
			}

			// Traffic from a pod to its own node passes only the input hook.
			if pass, by := kernel.hook(rules.ChainInput); d.Ingress.Why == NotAPod && pass != d.Egress.Allows() {
				t.Fatalf("seed %d: %s\nplan: input %v by %s\n%s\n%s",
					seed, p.Explain(f), pass, by, describeInput(w, o), plan)
			}
		}
	}

	if denied < coverageFloor(flows/10) || denied > flows*9/10 {
		t.Errorf("%d of %d flows denied: the generator covers too little", denied, flows)
	}

	for _, what := range []string{
		"limit", " rule", " isolated", "Admin rule", "Admin denied by rule", "Admin passed", "Baseline rule",
		"Baseline denied by rule", "Baseline passed",
	} {
		if decided[what] < coverageFloor(flows/1000) {
			t.Errorf("%q decided %d of %d flows: the generator covers too little", what, decided[what], flows)
		}
	}

	t.Logf("%d decisions; of %d flows %d denied: %v", decisions, flows, denied, decided)
}

// limitsOn returns the rate limits that apply to a flow, in the kernel's order and format.
func limitsOn(d Decision) (rates string) {
	for _, s := range []Step{d.Egress, d.Ingress} {
		if s.Limit() > 0 {
			rates += nft.U32(s.Limit())
		}
	}
	return rates
}

func protocolNumberOf(f Flow) uint8 {
	if n, ok := protocolNumbers[f.Proto]; ok {
		return n
	}
	if f.Src.Addr().Is6() {
		return 58
	}
	return 1
}

// checkNamedRules checks with the oracle that each rule cited by d gives the same verdict on its own.
func checkNamedRules(t *testing.T, o oracle, f Flow, d Decision) {
	t.Helper()
	for _, s := range []Step{d.Egress, d.Ingress} {
		if (len(s.By()) > 0) != (s.Why == ByRule || s.Why == Isolated || s.Why == Refused) {
			t.Fatalf("%v: %v", f, s)
		}

		for _, r := range s.By() {
			if r.Kind == "NetworkPolicy" {
				checkPolicy(t, o, f, s, r)
			} else if want := map[Why]Action{ByRule: Accept, Refused: Deny}[s.Why]; o.actionOfRule(t, f, r) != want {
				t.Fatalf("%v: %v is not by %v", f, d, r)
			}
		}

		if r, ok := s.Passed(); ok && o.actionOfRule(t, f, r) != Pass {
			t.Fatalf("%v: %v was not passed on by %v", f, d, r)
		}
	}
}

func checkPolicy(t *testing.T, o oracle, f Flow, s Step, r RuleRef) {
	t.Helper()
	i := slices.IndexFunc(o.o.Policies, func(p NetworkPolicy) bool { return p.Key() == r.Object })
	if i < 0 {
		t.Fatalf("%v: there is no %v", f, r)
	}

	p := o.o.Policies[i]
	p.Types = []Direction{r.Direction}
	if r.Rule >= 0 {
		rules := p.rulesFor(r.Direction)[r.Rule : r.Rule+1]
		p.Ingress, p.Egress = rules, rules
	}

	alone := oracle{w: o.w, o: Objects{Policies: []NetworkPolicy{p}}}
	egress, ingress := alone.allowed(f)
	if got := egress && ingress; got != (s.Why == ByRule) {
		t.Fatalf("%v: %v is not by %v", f, s, r)
	}
}

// actionOfRule returns the action of a single ClusterPolicy rule for a flow.
func (o oracle) actionOfRule(t *testing.T, f Flow, r RuleRef) Action {
	t.Helper()
	i := slices.IndexFunc(o.o.ClusterPolicies, func(p ClusterPolicy) bool { return p.Name == r.Object })
	if i < 0 || r.Kind != "ClusterNetworkPolicy" || o.o.ClusterPolicies[i].Tier != r.Tier {
		t.Fatalf("%v: there is no %v", f, r)
	}

	p := o.o.ClusterPolicies[i]
	rules := p.rulesFor(r.Direction)[r.Rule : r.Rule+1]
	p.Ingress, p.Egress = rules, rules

	twin, own, other := oracle{o.w, Objects{ClusterPolicies: []ClusterPolicy{p}}, o.names}, f.Dst.Addr(), f.Src.Addr()
	if r.Direction == Egress {
		own, other = other, own
	}

	return twin.cluster(r.Tier, r.Direction, o.pod(own), o.pod(other), other, f.Proto, f.Dst.Port())
}

// The kernel's fast path only takes flows that the destination's NetworkPolicies alone decide.
func TestFastPath(t *testing.T) {
	w := World{
		Namespaces: []clusterparts.Namespace{{Name: "a"}},
		Pods:       []clusterparts.Pod{testPod("x", "x", "10.0.0.1"), testPod("y", "y", "10.0.0.2")},
	}
	in := NetworkPolicy{
		Namespace:   "a",
		Name:        "in",
		PodSelector: mustSelector(t, "app=y"),
		Types:       []Direction{Ingress},
		Ingress:     []Rule{{Peers: []Peer{{Pods: mustSelector(t, "app=x")}}, Ports: []Port{{Port: 80}}}},
	}

	out := NetworkPolicy{Namespace: "a", Name: "out", PodSelector: mustSelector(t, "app=x"), Types: []Direction{Egress}}
	deny := func(subject, direction, peers string) []ClusterPolicy {
		return clusterPolicies(t, namedClusterPolicy("no", tierAdmin+`,"subject":`+podsOf(subject)+`,"`+direction+
			`":[{"action":"Deny","`+peers+`":[{"namespaces":{}}]}]`))
	}

	for _, c := range []struct {
		name string
		o    Objects
		by   string // the rule that decides; empty: another one, which drops
	}{
		{"nobody else", Objects{Policies: []NetworkPolicy{in}}, "forward/straight"},
		{"the source is isolated", Objects{Policies: []NetworkPolicy{in, out}}, ""},
		{"a ClusterPolicy for the source", Objects{[]NetworkPolicy{in}, deny("x", "egress", "to")}, ""},
		{"a ClusterPolicy for the destination", Objects{[]NetworkPolicy{in}, deny("y", "ingress", "from")}, ""},
	} {
		kernel := newSim(&newPolicies(t, w, c.o).Compile(Target{}).table)
		kernel.packet(w.Pods[0].Addrs[0], w.Pods[1].Addrs[0], 6, 80)
		if pass, by := kernel.hook(rules.ChainForward); pass != (c.by != "") || pass && by != c.by {
			t.Errorf("%s: %v by %s", c.name, pass, by)
		}
	}
}

// In the simulated in-pod plan, for one pod or two that share a network namespace, each hook agrees with the evaluator
// for its direction. An iteration takes 5 ms.
func TestInsideAgainstEvaluator(t *testing.T) {
	out, in, denied := 0, 0, 0
	for seed := range scale.Seeds(t, 200) {
		g := newGenerator(seed)
		w, o := g.world(), g.objects()
		for i := range w.Pods {
			w.Pods[i].Node = "node1" // pods that share a network namespace share a node
		}

		p := newPolicies(t, w, o).withOverlay(nil, g.resolved())
		own := map[string]bool{w.Pods[0].Key(): true, pick(g, w.Pods...).Key(): true}
		var keys []string
		for k := range own {
			keys = append(keys, k)
		}

		plan := p.Compile(Target{Pods: keys})
		if err := plan.table.Validate(); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}

		kernel := newSim(&plan.table)
		for range 200 {
			f := g.flow()
			d := p.Allowed(f)

			from, to := own[p.podKeyAt(f.Src.Addr())], own[p.podKeyAt(f.Dst.Addr())]
			if f.Src.Addr() != f.Dst.Addr() && from && to {
				d = Decision{} // it does not leave the namespace
			}

			kernel.packet(f.Src.Addr(), f.Dst.Addr(), protocolNumberOf(f), f.Dst.Port())
			kernel.lo, kernel.nat = from && to, 0
			if f.Service {
				kernel.nat = nft.StatusDNAT
			}

			check := func(hook string, want bool) {
				t.Helper()
				if pass, by := kernel.hook(hook); pass != want {
					t.Fatalf("seed %d, inside %v: %s\nplan: %s %v by %s\n%s\n%s",
						seed, keys, p.Explain(f), hook, pass, by, describeInput(w, o), plan)
				}
				if !want && (from || to) {
					denied++
				}
			}

			kernel.local = func(a netip.Addr) bool { return own[p.podKeyAt(a)] }
			if from {
				out++
				check(rules.ChainOutput, d.Egress.Allows())
			}

			if to {
				in++
				check(rules.ChainInput, d.Ingress.Allows())
			}

			if !from && !to { // neither address belongs to the namespace
				check(rules.ChainOutput, false)
				check(rules.ChainInput, false)
			}
		}
	}

	if denied < coverageFloor((out+in)/20) {
		t.Errorf("%d of %d denied: the generator covers too little", denied, out+in)
	}

	t.Logf("%d flows out, %d in, %d denied", out, in, denied)
}

// All policies are replaced while a packet is evaluated, after each lookup in turn. A verdict that the old and new
// policies share must hold. An iteration takes 50 ms.
func TestSwapUnderPacket(t *testing.T) {
	agreed, denied := 0, 0
	for seed := range scale.Seeds(t, 40) {
		g := newGenerator(seed)
		w, target := g.world(), Target{Node: pick(g, "", "node1")}

		var plans [2]*nft.Plan
		var kernels [2]*sim
		for i := range plans {
			p, err := New(w, g.objects())
			if err != nil {
				t.Fatal(err)
			}
			plans[i] = &p.Compile(target).table
			kernels[i] = newSim(plans[i])
		}

		kernel, next := kernels[0], nft.U32(77)
		kernels[1].sets["turns"] = map[string]string{nft.U32(1<<32 - 1): next, next: nft.U32(0)}

		// New ranges become visible early, and old ones are removed late.
		before, after := plans[0].Set("ranges"), plans[1].Set("ranges")
		if !after.AddFirst {
			t.Fatal("new ranges do not come early")
		}

		_, add := nft.DiffElements(before.Elements, after.Elements)
		before.Elements = slices.Concat(before.Elements, add)
		after.Elements = before.Elements

		for range 100 {
			f := g.flow()
			for _, hook := range []string{rules.ChainForward, rules.ChainInput} {
				judge := func(k *sim) (bool, string) {
					k.packet(f.Src.Addr(), f.Dst.Addr(), protocolNumberOf(f), f.Dst.Port())
					return k.hook(hook)
				}

				kernel.after = nil
				want, _ := judge(kernel)
				if now, _ := judge(kernels[1]); now != want {
					continue
				}

				agreed++
				if !want {
					denied++
				}

				kernel.after = kernels[1]
				for n := 0; n == 0 || kernel.left < 0; n++ { // until the change comes after the last lookup
					kernel.left = n
					if got, by := judge(kernel); got != want {
						t.Fatalf("seed %d, %v, %s: %v before and after, but %v by %s with a change after %d lookups",
							seed, f, hook, want, got, by, n)
					}
				}
			}
		}
	}

	if denied == 0 && scale.Factor() >= 1 { // a few worlds may well agree on no denial
		t.Errorf("%d of %d flows denied: the generator covers too little", denied, agreed)
	}

	t.Logf("%d flows, %d denied", agreed, denied)
}

// Linux 5.10 looks up reverse paths only in prerouting. Validate knows its other restriction: a map is not a set.
func TestPlanFitsOldKernels(t *testing.T) {
	plan := snapshot{}.compilePlan(rules.Target{}, rules.SourceCheckFor(nft.KernelVersion{5, 10}))
	must(t, plan.Validate())

	var found []string
	for _, c := range plan.Chains {
		for _, r := range c.Rules {
			if slices.ContainsFunc(r.Exprs, func(e nft.Expr) bool { f, ok := e.(*nft.Fib); return ok && f.ResultOIF }) {
				found = append(found, c.Name+"/"+r.ID)
			}
		}
	}

	want := []string{"prerouting/source4", "prerouting/source6"}
	if !slices.Equal(found, want) {
		t.Errorf("reverse paths are looked up in %v, want %v", found, want)
	}
}
