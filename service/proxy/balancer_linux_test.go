package proxy

import (
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// countAnswers makes n connections and counts them by endpoint.
func (l *lab) countAnswers(addr string, n int) map[string]int {
	l.t.Helper()
	got := map[string]int{}
	l.askRepeatedly(l.client, addr, n, func(server, _ string) { got[server]++ })
	return got
}

// Connections are distributed in proportion to endpoint weights.
func TestKernelWeights(t *testing.T) {
	scale.Gate(t)

	l := newLab(t, 3)
	p := l.open(Config{})

	weights := []int{1, 2, 5}
	for i, w := range weights {
		l.endpoints[i].Weight, l.endpoints6[i].Weight = uint8(w), uint8(w)
	}

	l.apply(p, web(append(l.endpoints, l.endpoints6...)...))
	const n = 800
	for addr, es := range map[string][]clusterparts.Endpoint{vip4: l.endpoints, vip6: l.endpoints6} {
		got, chi := l.countAnswers(addr, n), 0.0
		for i, e := range es {
			want := float64(n*weights[i]) / 8
			d := float64(got[e.Addr.String()]) - want
			chi += d * d / want
		}
		if chi > 18.4 { // 2 degrees of freedom, p = 0.0001
			t.Errorf("%s: %v for the weights %v: chi-square %.1f", addr, got, weights, chi)
		}
	}
}

// Clients reach the endpoints hinted for the proxy's node or zone, and fall back to others if there are none.
func TestKernelHints(t *testing.T) {
	scale.Gate(t)

	l := newLab(t, 3)
	p := l.open(Config{Node: "here", Zone: "a"})
	for _, c := range []struct {
		nodes, zones bool // which hints are set
		gone         int  // number of leading endpoints removed
		want         []int
	}{
		{false, false, 0, []int{0, 1, 2}},
		{false, true, 0, []int{0, 1}}, {false, true, 2, []int{2}},
		{true, true, 0, []int{0}}, {true, true, 1, []int{1}},
	} {
		for i, e := range []struct{ node, zone string }{{"here", "a"}, {"there", "a"}, {"far", "b"}} {
			for _, es := range [][]clusterparts.Endpoint{l.endpoints, l.endpoints6} {
				es[i].Node, es[i].Zone, es[i].ForNodes, es[i].ForZones = e.node, e.zone, nil, nil
				if c.nodes {
					es[i].ForNodes = []string{e.node}
				}
				if c.zones {
					es[i].ForZones = []string{e.zone}
				}
			}
		}

		l.set(p, web(slices.Concat(l.endpoints[c.gone:], l.endpoints6[c.gone:])...))
		for addr, es := range map[string][]clusterparts.Endpoint{vip4: l.endpoints, vip6: l.endpoints6} {
			got := l.countAnswers(addr, 40)
			if len(got) != len(c.want) || slices.ContainsFunc(c.want, func(i int) bool {
				return got[es[i].Addr.String()] == 0
			}) {
				t.Errorf("%+v, %s: %v", c, addr, got)
			}
		}
	}

	if err := p.SetZone(t.Context(), "b"); err != nil {
		t.Fatal(err)
	}
	if got := l.countAnswers(vip4, 40); got[l.endpoints[2].Addr.String()] != 40 {
		t.Errorf("in its new zone: %v", got)
	}
}

func TestKernelSkipsHeadlessSlices(t *testing.T) {
	scale.Gate(t)

	l := newLab(t, 2)
	s, forDNS := web(l.endpoints[0]), web(l.endpoints[1]).Slices[0]
	forDNS.Name, forDNS.Labels = "for-dns", clusterparts.Labels{"service.kubernetes.io/headless": ""}
	s.Slices = append(s.Slices, forDNS)

	l.set(l.open(Config{Node: "here"}), s)
	if got := l.countAnswers(vip4, 40); got[l.endpoints[0].Addr.String()] != 40 {
		t.Errorf("the answers are from %v", got)
	}
}
