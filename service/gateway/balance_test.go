package gateway_test

import (
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// fleet is the endpoints of the service shop/web, behind the lab's only route. They answer with their names, and keep
// requests for /hold until releaseAll.
type fleet struct {
	*lab
	endpoints map[string]*clusterparts.Endpoint
	released  chan struct{}
	holders   sync.WaitGroup
}

func (l *lab) serveFleet(balance gateway.Balance, names string) *fleet {
	f := &fleet{lab: l, endpoints: map[string]*clusterparts.Endpoint{}, released: make(chan struct{})}
	for name := range strings.FieldsSeq(names) {
		addr := l.startBackend(name, func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/hold" {
				<-f.released
			}
			io.WriteString(w, name)
		})
		f.endpoints[name] = &clusterparts.Endpoint{Addr: netip.MustParseAddrPort(addr).Addr(), Ready: true}
	}

	l.open(gateway.Config{Zone: "here"}, gateway.Spec{Routes: []gateway.Route{{
		Name: "r", Backends: []gateway.Backend{{Service: "shop/web", Balance: &balance}},
	}}})
	l.Cleanup(f.releaseAll)

	return f
}

func (f *fleet) listEndpoints(names string) {
	slice := &clusterparts.EndpointSlice{Ports: []clusterparts.EndpointPort{{Port: 8080}}}
	for name := range strings.FieldsSeq(names) {
		slice.Endpoints = append(slice.Endpoints, *f.endpoints[name])
	}

	expect(f, "error", f.gateway.SetService(clusterparts.Service{
		Namespace: "shop",
		Name:      "web",
		Ports:     []clusterparts.ServicePort{{Port: 80}},
		Slices:    []*clusterparts.EndpointSlice{slice},
	}), nil)
}

// holdRequests starts n requests that must succeed, each after the one before has reached its endpoint.
func (f *fleet) holdRequests(n int, headers ...string) {
	for range n {
		f.holders.Go(func() {
			expect(f, "status of a held request", f.get("/hold", headers...).StatusCode, http.StatusOK)
		})
		synctest.Wait()
	}
}

func (f *fleet) releaseAll() {
	select {
	case <-f.released:
	default:
		close(f.released)
	}
	f.holders.Wait()
	synctest.Wait()
}

func (f *fleet) stateOf(name string) gateway.EndpointState {
	return f.endpointAt(netip.AddrPortFrom(f.endpoints[name].Addr, 8080).String())
}

// endpointAt returns the zero value if there is none.
func (l *lab) endpointAt(addr string) gateway.EndpointState {
	synctest.Wait()
	for _, e := range l.gateway.Endpoints() {
		if e.Addr == addr {
			return e
		}
	}
	return gateway.EndpointState{}
}

func TestRoundRobinIsExactAndInterleavesWeights(t *testing.T) {
	inLab(t, func(l *lab) {
		f := l.serveFleet(gateway.Balance{Algorithm: gateway.RoundRobin}, "a b c")
		f.listEndpoints("a b c")
		for range 3 {
			expect(l, "a round", fmt.Sprint(l.tallyVerdicts(3, "/")), "map[a:1 b:1 c:1]")
		}

		f.endpoints["a"].Weight, f.endpoints["b"].Weight, f.endpoints["c"].Weight = 50, 30, 20
		f.listEndpoints("a b c")
		round := l.listVerdicts(100, "/")
		expect(l, "a round by weights",
			fmt.Sprint(strings.Count(round, "a"), strings.Count(round, "b"), strings.Count(round, "c")), "50 30 20")
		expect(l, "four in a row in "+round, strings.Contains(round, "a a a a"), false)
	})
}

func TestLeastRequestsFollowsWeightsAndAvoidsBusyEndpoints(t *testing.T) {
	inLab(t, func(l *lab) {
		f := l.serveFleet(gateway.Balance{}, "a b")
		f.endpoints["a"].Weight = 3
		f.listEndpoints("a b")
		expectShare(l, "weight 3 of 4", l.tallyVerdicts(600, "/")["a"], 600, 0.75)
		f.endpoints["a"].Weight = 1
		f.listEndpoints("a")
		f.holdRequests(1)
		f.listEndpoints("a b")
		expectShare(l, "the busy one, if all five draws give it", l.tallyVerdicts(300, "/")["a"], 300, 1.0/32)
	})
}

func TestConsistentHashMovesOnlyTheKeysThatItMust(t *testing.T) {
	inLab(t, func(l *lab) {
		f := l.serveFleet(gateway.Balance{HashBy: gateway.RequestKey{Header: "user"}}, "a b c d e")
		const n = 400
		placeKeys := func(endpoints string) (owners [n]string) {
			f.listEndpoints(endpoints)
			for i := range owners {
				owners[i] = l.get("/", fmt.Sprint("User: ", i)).verdict()
			}
			return owners
		}

		four, five, withoutA, moved := placeKeys("a b c d"), placeKeys("e d c b a"), placeKeys("b c d e"), 0
		for i := range n {
			if five[i] != four[i] {
				moved++
				expect(l, "where a key goes when an endpoint comes", five[i], "e")
			}
			if withoutA[i] != five[i] {
				expect(l, "where a key comes from when an endpoint goes", five[i], "a")
			}
		}

		expectShare(l, "moved keys", moved, n, 0.2)
		expect(l, "endpoints for requests without the key", len(l.tallyVerdicts(120, "/")), 4)
		f.endpoints["a"].Weight = 4
		weighted := placeKeys("a b")
		expectShare(l, "keys for weight 4 of 5", strings.Count(strings.Join(weighted[:], ""), "a"), n, 0.8)
	})
}

func TestConsistentHashByAddressOrCookie(t *testing.T) {
	for _, by := range []gateway.RequestKey{{Address: true}, {Cookie: "user"}} {
		inLab(t, func(l *lab) {
			l.serveFleet(gateway.Balance{HashBy: by}, "a b c").listEndpoints("a b c")
			used := map[string]bool{}
			for i := range 12 {
				l.client = l.newClient(fmt.Sprint("client", i))
				counts := l.tallyVerdicts(4, "/", fmt.Sprint("Cookie: user=", i))
				expect(l, "endpoints of one "+by.String(), len(counts), 1)
				used[fmt.Sprint(counts)] = true
			}
			expect(l, "clients are spread", len(used) > 1, true) // the hash and the addresses are the same in each run
		})
	}
}

func TestHotKeySpillsOverAtItsBound(t *testing.T) {
	inLab(t, func(l *lab) {
		f := l.serveFleet(gateway.Balance{HashBy: gateway.RequestKey{Header: "User"}}, "a b c d")
		f.listEndpoints("a b c d")
		home := l.get("/", "User: hot").verdict()
		f.holdRequests(8, "User: hot")
		expect(l, "a few requests at home", f.stateOf(home).InFlight, 8)
		f.holdRequests(56, "User: hot")
		expect(l, "at home, of 64", f.stateOf(home).InFlight, 64/4*5/4)

		for name := range f.endpoints {
			expect(l, name+" is within the bound", f.stateOf(name).InFlight <= 20, true)
		}

		f.releaseAll()
		expect(l, "afterwards", l.get("/", "User: hot").verdict(), home)
	})
}

func TestOwnZoneComesFirstUntilItIsFullOrDown(t *testing.T) {
	inLab(t, func(l *lab) {
		f := l.serveFleet(gateway.Balance{ZoneFirst: true, MaxInFlight: 1}, "near far")
		f.endpoints["near"].Zone, f.endpoints["far"].Zone = "here", "there"
		f.listEndpoints("near far")
		expect(l, "at first", l.tallyVerdicts(40, "/")["near"], 40)
		f.holdRequests(1)
		expect(l, "while it is full", l.get("/").verdict(), "far")
		f.releaseAll()
		expect(l, "with room again", l.get("/").verdict(), "near")
		l.net.Host("near").Crash(memnet.Reset)
		expect(l, "while it is down", l.tallyVerdicts(10, "/")["far"], 10)
	})
}

func TestMaxInFlightFillsEachEndpointAndThenRefuses(t *testing.T) {
	inLab(t, func(l *lab) {
		f := l.serveFleet(gateway.Balance{MaxInFlight: 5}, "a b c")
		f.listEndpoints("a b c")
		for range 15 { // at once, so that they compete for the room
			f.holders.Go(func() { expect(l, "status", l.get("/hold").StatusCode, http.StatusOK) })
		}

		expect(l, "in flight", fmt.Sprint(f.stateOf("a").InFlight, f.stateOf("b").InFlight, f.stateOf("c").InFlight),
			"5 5 5")
		expect(l, "one more", l.get("/").verdict(), "503")
		f.releaseAll()
		expect(l, "in flight afterwards", f.stateOf("a").InFlight+f.stateOf("b").InFlight+f.stateOf("c").InFlight, 0)
		expect(l, "status afterwards", l.get("/").StatusCode, http.StatusOK)
	})
}

func TestNewEndpointStartsSlowly(t *testing.T) {
	inLab(t, func(l *lab) {
		f := l.serveFleet(gateway.Balance{SlowStart: time.Minute}, "old new")
		f.listEndpoints("old")
		f.listEndpoints("old new")
		expectShare(l, "at first", l.tallyVerdicts(400, "/")["new"], 400, 0.1/1.1)

		// The new one gets a tenth of the old one's, and those for which all five draws give it.
		f.holdRequests(100)
		if n := f.stateOf("new").InFlight; n > 14 {
			l.Errorf("under load the new endpoint has %d of 100 requests", n)
		}

		f.releaseAll()
		time.Sleep(time.Minute)
		expectShare(l, "in the end", l.tallyVerdicts(400, "/")["new"], 400, 0.5)
	})
}
