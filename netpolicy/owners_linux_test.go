package netpolicy

import (
	"net/netip"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

// A flow to an address continues as long as the address stays with its pod, and no longer.
func TestFlowsStayWithTheirPod(t *testing.T) {
	t.Parallel()
	client, old, relabelled, heir := sitePod(1, "web"), sitePod(0, "old"), sitePod(0, "db"), sitePod(0, "db")
	heir.Name = "heir"

	// Steps, besides a pod that the policies get and a pointer to one that is added.
	type (
		restart struct{}
		deleted struct{}
	)

	for _, c := range []struct {
		name  string
		steps []any // the flow begins after the first
		stays bool
	}{
		{"replaced", []any{old, heir}, false},
		{"deleted, then added", []any{old, deleted{}, &heir}, false},
		{"added while the old one is listed", []any{old, &heir}, false},
		{"added in place of a stranger", []any{deleted{}, &heir}, false},
		{"created again under its name", []any{old, deleted{}, relabelled}, false},
		{"replaced during a restart", []any{old, restart{}, heir}, false},
		{"deleted before a restart", []any{old, deleted{}, restart{}, deleted{}, heir}, false},
		{"relabelled", []any{old, relabelled}, true},
		{"learnt late", []any{deleted{}, heir}, true},
		{"restart", []any{old, restart{}, relabelled, &relabelled}, true},
		{"added again after a restart", []any{&old, restart{}, deleted{}, &relabelled}, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t)

			// Some flows begin at an address that is not listed, and only a change of its owner is to end them.
			cfg := Config{NetNS: s.router.Path(), Node: "node1", AllowUnlistedAddrs: true, KeepEstablished: true}
			e := openEnforcer(t, cfg)
			apply := func(pods ...clusterparts.Pod) {
				s.must(e.Apply(t.Context(), mustNew(t, siteWorld(append(pods, client)...), isolateDB(t))))
			}

			flow, err := s.hosts[addrs4[17]].DialContext(t.Context(), "udp", "10.0.0.16:53")
			s.must(err)
			defer flow.Close()

			apply()
			for i, step := range c.steps {
				switch step := step.(type) {
				case clusterparts.Pod:
					apply(step)
				case *clusterparts.Pod:
					s.must(e.Add(t.Context(), *step))
				case deleted:
					apply()
				case restart:
					s.must(e.Close())
					e = openEnforcer(t, cfg)
				}

				if i == 0 && !udpEchoes(flow, true) {
					t.Fatal("the flow does not work at first")
				}
			}

			if got := udpEchoes(flow, c.stays); got != c.stays {
				t.Errorf("the flow passes: %v", got)
			}
		})
	}
}

func TestUnusedAddressesAreForgotten(t *testing.T) {
	t.Parallel()
	e := openEnforcer(t, Config{NetNS: nstest.NewWithNetfilter(t).Router("node1").Path()})
	for round := range byte(20) {
		crowd := clusterparts.Pod{Namespace: "n1", Name: "crowd"}
		for i := range byte(200) {
			crowd.Addrs = append(crowd.Addrs, netip.AddrFrom4([4]byte{10, 200, round, i}))
		}
		must(t, e.Apply(t.Context(), mustNew(t, siteWorld(crowd))))
	}

	must(t, e.judgeFlows(t.Context(), true)) // as the background would
	drift, err := e.Verify(t.Context())
	must(t, err, e.Close())
	if n := len(e.local.owners.last); n > minOwnersToPrune+200 || len(drift) > 0 || e.Stats().Repairs > 0 {
		t.Errorf("%d addresses are remembered; %d differences, %+v", n, len(drift), e.Stats())
	}
}
