package netpolicy

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// bigWorld has policies over 100 namespaces, each for one app, with 10 peers and 2 ports.
func bigWorld(t testing.TB, pods, policies int) (World, Objects) {
	var w World
	for i := range 100 {
		w.Namespaces = append(w.Namespaces, clusterparts.Namespace{
			Name:   fmt.Sprint("n", i),
			Labels: clusterparts.Labels{"team": fmt.Sprint(i % 10)},
		})
	}

	for i := range pods {
		w.Pods = append(w.Pods, bigPod(i))
	}

	var o Objects
	for i := range policies {
		o.Policies = append(o.Policies, bigPolicy(t, i))
	}

	return w, o
}

func bigPod(i int) clusterparts.Pod {
	return clusterparts.Pod{
		Namespace: fmt.Sprint("n", i%100),
		Name:      fmt.Sprint("p", i),
		Labels:    clusterparts.Labels{"app": fmt.Sprint("a", i/100%100), "pod": fmt.Sprint(i)},
		Addrs:     []netip.Addr{netip.AddrFrom4([4]byte{10, byte(i >> 16), byte(i >> 8), byte(i)})},
	}
}

func bigPolicy(t testing.TB, i int) NetworkPolicy {
	p := NetworkPolicy{
		Namespace:   fmt.Sprint("n", i%100),
		Name:        fmt.Sprint("policy", i),
		PodSelector: mustSelector(t, fmt.Sprint("app=a", i/100)),
	}

	r := Rule{Ports: []Port{{Port: 80}, {Port: 443}}}
	for k := range 10 {
		r.Peers = append(r.Peers, Peer{Pods: mustSelector(t, fmt.Sprint("app=a", (i/100+k)%100))})
	}

	p.Ingress = []Rule{r}
	return p
}

func BenchmarkNew(b *testing.B) {
	w, o := bigWorld(b, 10000, 10000)
	for b.Loop() {
		mustNew(b, w, o.Policies...)
	}
}

func BenchmarkCompile(b *testing.B) {
	w, o := bigWorld(b, 10000, 10000)
	p := mustNew(b, w, o.Policies...)
	b.ReportMetric(float64(p.Compile(Target{}).Elements()), "elements")
	for b.Loop() {
		p.Compile(Target{})
	}
}

func BenchmarkAllowed(b *testing.B) {
	w, o := bigWorld(b, 10000, 10000)
	p := mustNew(b, w, o.Policies...)
	b.ReportAllocs()

	i := 0
	for b.Loop() {
		i = (i + 7919) % 10000
		p.Allowed(Flow{
			Src: netip.AddrPortFrom(w.Pods[i].Addrs[0], 1),
			Dst: netip.AddrPortFrom(w.Pods[(i+100*(i%7))%10000].Addrs[0], 80),
		})
	}
}

func BenchmarkLabelChange(b *testing.B) {
	w, o := bigWorld(b, 10000, 10000)
	tr := newTracker(b, TrackerConfig{})
	for _, n := range w.Namespaces {
		must(b, tr.SetNamespace(n))
	}

	for _, p := range o.Policies {
		must(b, tr.SetPolicy(p))
	}

	for _, p := range w.Pods {
		must(b, tr.SetPod(p))
	}

	must(b, tr.Sync(1))
	tables := newElementIndex(rules.Target{})
	tables.advanceTo(*snapshotOf(tr.Policies()))

	i, elements := 0, 0
	for b.Loop() {
		i++
		p := w.Pods[i%10000]
		p.Labels = clusterparts.Labels{"app": fmt.Sprint("a", (i/100+i/10000+1)%100)}
		must(b, tr.SetPod(p))
		for _, d := range tables.advanceTo(*snapshotOf(tr.Policies())) {
			elements += len(d.Add) + len(d.Del)
		}
	}

	b.ReportMetric(float64(elements)/float64(i), "elements/op")
}

// BenchmarkAllowedFew measures a decision in a small cluster: a hundred pods and policies.
func BenchmarkAllowedFew(b *testing.B) {
	w, o := bigWorld(b, 100, 100)
	p := mustNew(b, w, o.Policies...)
	b.ReportAllocs()

	i := 0
	for b.Loop() {
		i = (i + 79) % 100
		p.Allowed(Flow{
			Src: netip.AddrPortFrom(w.Pods[i].Addrs[0], 1),
			Dst: netip.AddrPortFrom(w.Pods[(i+i%7)%100].Addrs[0], 80),
		})
	}
}

// 1,000 pods that all differ, and 10 ports.
func BenchmarkMatrix(b *testing.B) {
	w, o := bigWorld(b, 1000, 1000)
	for i := range o.Policies {
		o.Policies[i].Ingress[0].Ports = []Port{{Port: uint16(80 + i%10)}, {Port: uint16(80 + i/10%10)}}
	}
	p := mustNew(b, w, o.Policies...)
	for b.Loop() {
		b.ReportMetric(float64(len(p.Matrix().Groups)), "groups")
	}
}

func BenchmarkLint(b *testing.B) {
	w, o := bigWorld(b, 10000, 10000)
	p := mustNew(b, w, o.Policies...)
	for b.Loop() {
		b.ReportMetric(float64(len(p.Lint())), "findings")
	}
}

// Three cases: one of 10,000 policies changes, all change, and all are new.
func BenchmarkDiff(b *testing.B) {
	w, o := bigWorld(b, 10000, 10000)
	old := mustNew(b, w, o.Policies...)
	one := slices.Clone(o.Policies)
	one[77] = bigPolicy(b, 77)
	one[77].Ingress[0].Ports = one[77].Ingress[0].Ports[:1]

	all := slices.Clone(o.Policies)
	for i := range all {
		all[i].Ingress = []Rule{{Peers: all[i].Ingress[0].Peers[1:], Ports: []Port{{Port: 80}, {Port: 8443}}}}
		all[i].Types, all[i].Egress = []Direction{Ingress, Egress}, []Rule{
			{Ports: []Port{{Port: 53, Protocol: clusterparts.UDP}}},
			{Peers: all[i].Ingress[0].Peers},
		}
	}

	for _, c := range []struct {
		what     string
		policies []NetworkPolicy
	}{{"one", one}, {"all", all}, {"none", nil}} {
		now := mustNew(b, w, c.policies...)
		b.Run(c.what, func(b *testing.B) {
			for b.Loop() {
				opened, closed := Diff(old, now)
				b.ReportMetric(float64(len(opened)+len(closed)), "sets")
			}
		})
	}
}
