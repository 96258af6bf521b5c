package proxy

import (
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestKernelFlowsAndAffinityOutlastANewSuspicion(t *testing.T) {
	scale.Gate(t)

	l := newLab(t, 2)
	clients, _ := l.addClientAddrs(20)
	regulars, newcomers := clients[:10], clients[10:]
	p := l.open(Config{})

	first, both := web(l.endpoints[0]), web(l.endpoints...)
	first.Affinity, both.Affinity = time.Hour, time.Hour
	l.apply(p, first)

	flow := dialUDP(t, l.client, "10.96.0.1:53")
	home := l.endpointFor(regulars[0], "tcp", vip4)
	expectHome := func(when string, want bool) {
		t.Helper()
		if got, err := askUDP(t, flow); err != nil || (got == home) != want {
			t.Errorf("%s: the flow is at %q, %v", when, got, err)
		}
		for _, c := range regulars {
			if got := l.endpointFor(c, "tcp", vip4); (got == home) != want {
				t.Errorf("%s: %s is at %s", when, c, got)
			}
		}
	}
	expectHome("at first", true)

	l.set(p, withSuspect(both, l.endpoints[0].Addr, true))
	expectHome("newly suspected", true)
	for _, c := range newcomers {
		if l.endpointFor(c, "tcp", vip4) == home {
			t.Errorf("the new client %s has gone to the suspect", c)
		}
	}
	if deleted := p.Stats().FlowsDeleted; deleted != 0 {
		t.Errorf("%d flows were deleted", deleted)
	}

	l.set(p, both)
	expectHome("refuted", true)

	l.set(p, withSuspect(both, l.endpoints[0].Addr, true))
	l.set(p, withSuspect(both, l.endpoints[0].Addr, false))
	expectHome("the suspicion has lasted", false)
}
