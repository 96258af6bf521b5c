package membership_test

import (
	"context"
	"fmt"
	"log"
	"net/netip"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/membership"
)

// Two members discover each other, and then one leaves permanently.
func Example() {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()

	a, err := membership.Open(membership.Config{Name: "a", Cluster: "demo", Preset: membership.Local})
	if err != nil {
		log.Fatal(err)
	}
	defer a.Close()

	b, err := membership.Open(membership.Config{
		Name: "b", Cluster: "demo", Preset: membership.Local,
		Seeds:      []string{a.Addr().String()},
		Attributes: membership.Attributes{Labels: clusterparts.Labels{clusterparts.LabelZone: "north"}},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer b.Close()

	if err := a.WaitReady(ctx, 2); err != nil {
		log.Fatal(err)
	}

	for _, m := range a.All() {
		fmt.Printf("%s %v, zone %q\n", m.Name, m.State, m.Attributes.Labels[clusterparts.LabelZone])
	}

	if err := b.Leave(ctx); err != nil {
		log.Fatal(err)
	}

	for ev, err := range a.Watch(ctx) {
		if err != nil {
			log.Fatal(err)
		}
		if ev.Value.State == membership.Left {
			fmt.Println(ev.Key, ev.Value.State)
			break
		}
	}
	// Output:
	// a alive, zone ""
	// b alive, zone "north"
	// b left
}

// peer is what a replicated store needs to know about a member to manage voters; raftstore.Peer is similar.
type peer struct {
	Name, Boot string
	Addr       netip.AddrPort
	Gone       bool // left permanently, so it may be removed
	State      int
	Degraded   bool // the observer is unhealthy
	ViewAgrees bool // another member has the same view; replace a failed peer only then
	Zone       string
}

// Members that offer a store become its peers. Map converts the watch into the input of another package.
func ExampleMembers_Watch() {
	m, err := membership.Open(membership.Config{
		Name: "a", Cluster: "demo",
		Attributes: membership.Attributes{
			Labels: clusterparts.Labels{clusterparts.LabelZone: "north"},
			Offers: map[string]netip.AddrPort{"store": netip.MustParseAddrPort("127.0.0.1:7001")},
		},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer m.Close()

	peers := clusterparts.Map(m.Watch, func(m membership.Member) (peer, bool) {
		addr, ok := m.Attributes.Offers["store"]
		return peer{
			m.Name,
			m.Boot,
			addr,
			m.State == membership.Left,
			int(m.State),
			m.Degraded,
			m.Agreed,
			m.Attributes.Labels[clusterparts.LabelZone],
		}, ok
	})

	for ev, err := range peers(context.Background()) {
		if err != nil {
			log.Fatal(err)
		}
		if ev.Op == clusterparts.Synced {
			break // a real program would keep watching
		}
		fmt.Println(ev.Key, ev.Value.Addr, ev.Value.Gone, ev.Value.Zone)
	}
	// Output: a 127.0.0.1:7001 false north
}

// A member cordons itself before a restart, so that it gets no new work.
func ExampleMembers_Set() {
	m, err := membership.Open(membership.Config{Name: "a", Cluster: "demo"})
	if err != nil {
		log.Fatal(err)
	}
	defer m.Close()

	if err := m.Set(func(a *membership.Attributes) { a.Cordoned = true }); err != nil {
		log.Fatal(err)
	}

	fmt.Println(m.Self().Attributes.Cordoned)
	err = m.Set(func(a *membership.Attributes) { a.Resources = map[string]int64{"cpu": -1} })
	fmt.Println(err)
	// Output:
	// true
	// membership.Attributes: Resources[cpu]: is negative
}
