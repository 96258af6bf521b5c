package gateway_test

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// An upstream keeps its endpoints in order from one change to the next. Whatever came before, it must use each ready
// endpoint exactly once in a round, and know none that is no longer listed.
func TestEndpointsAfterManyChanges(t *testing.T) {
	const all = "a b c d e f g h i j k l"
	for seed := range scale.Seeds(t, 10) {
		inLab(t, func(l *lab) {
			r := rand.New(rand.NewPCG(seed, 0))
			f := l.serveFleet(gateway.Balance{Algorithm: gateway.RoundRobin}, all)
			for range 40 {
				names := strings.Fields(all)
				r.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
				listed := names[:r.IntN(len(names))]

				var ready, served []string
				for _, name := range listed {
					f.endpoints[name].Ready = r.IntN(4) > 0
					if f.endpoints[name].Ready {
						ready = append(ready, name)
					}
				}
				f.listEndpoints(strings.Join(listed, " "))

				requests := func(name string) uint64 { return f.stateOf(name).Requests }
				before := map[string]uint64{}
				for _, name := range listed {
					before[name] = requests(name)
				}
				for range ready {
					f.get("/")
				}
				for _, name := range listed {
					if requests(name) == before[name]+1 {
						served = append(served, name)
					}
				}
				expect(l, "endpoints with one request", strings.Join(served, " "), strings.Join(ready, " "))

				for _, e := range l.gateway.Endpoints() {
					addr := netip.MustParseAddrPort(e.Addr).Addr()
					hasAddr := func(name string) bool { return f.endpoints[name].Addr == addr }
					expect(l, e.Addr+" is listed", slices.ContainsFunc(listed, hasAddr), true)
				}
			}
		})
	}
}
