package service

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// The tracker keeps zone plans and counts of suspects from one change to the next. After each change, the hints must be
// those of a plain division of all endpoints, and the avoided endpoints those of a count from nothing.
func TestHintsAndSuspectsEqualAFreshResult(t *testing.T) {
	scale.Gate(t)
	for seed := range scale.Seeds(t, 100) {
		synctest.Test(t, func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 0))
			tr := newTestTracker(t, TrackerConfig{MaxPerSlice: 3, NeedNamespace: true})
			must(t, tr.Sync(0))
			must(t, tr.Apply(zonedCluster(r)))
			tr.SetZoneCapacity(zonedCapacity(r))

			for step := range 200 {
				changeZonedCluster(t, r, tr)
				if !tr.isPublished(tr.namespaces["default"]) {
					continue
				}

				got := tr.get(t, "default/web")
				if want := freshlyAvoided(tr); !reflect.DeepEqual(got.Slices, want) {
					t.Fatalf("seed %d, step %d: the slices differ from those of a fresh count", seed, step)
				}
				for _, ipv6 := range []bool{false, true} {
					if got, want := hintsByPod(tr, ipv6); !maps.Equal(got, want) {
						t.Fatalf("seed %d, step %d: the hints are %v; want %v", seed, step, got, want)
					}
				}
			}

			time.Sleep(suspicionGrace)
		})
	}
}

const zonedPods, zonedNodes = 40, 8

func zonedCluster(r *rand.Rand) Changes {
	c := Changes{Namespaces: []clusterparts.Namespace{{Name: "default"}}}
	c.Services = append(c.Services, zonedService(r))
	for i := range zonedNodes {
		c.Nodes = append(c.Nodes, zonedNode(r, i))
	}
	for i := range zonedPods {
		c.Pods = append(c.Pods, zonedPod(r, i))
	}
	return c
}

// zonedCapacity has more zones than the nodes have, so that one zone often lends to several.
func zonedCapacity(r *rand.Rand) map[string]int64 {
	capacity := map[string]int64{}
	for i := range 6 {
		capacity[fmt.Sprint("z", i)] = r.Int64N(4)
	}
	return capacity
}

func zonedService(r *rand.Rand) clusterparts.Service {
	s := webService()
	s.VIPs, s.Families, s.FamilyPolicy = nil, nil, clusterparts.PreferDualStack
	s.PublishNotReady = r.IntN(5) == 0
	if r.IntN(8) > 0 {
		s.Annotations = map[string]string{clusterparts.AnnotationTopologyMode: "Auto"}
	}
	return s
}

func zonedNode(r *rand.Rand, i int) clusterparts.Node {
	zone := fmt.Sprint("z", r.IntN(3))
	return clusterparts.Node{Name: fmt.Sprint("n", i), Labels: clusterparts.Labels{clusterparts.LabelZone: zone}}
}

func zonedPod(r *rand.Rand, i int) clusterparts.Pod {
	p := webPod(i)
	p.Node, p.Ready, p.Terminating = fmt.Sprint("n", r.IntN(zonedNodes)), r.IntN(5) > 0, r.IntN(8) == 0
	if r.IntN(2) == 0 {
		p.Addrs = append(p.Addrs, netip.MustParseAddr(fmt.Sprint("fd00::", i+1)))
	}
	if r.IntN(10) == 0 {
		p.Labels = nil
	}
	return p
}

func changeZonedCluster(t *testing.T, r *rand.Rand, tr *Tracker) {
	p, n := zonedPod(r, r.IntN(zonedPods)), zonedNode(r, r.IntN(zonedNodes))
	switch r.IntN(24) {
	case 0:
		must(t, tr.SetService(zonedService(r)))
	case 1, 2:
		must(t, tr.SetNode(n))
	case 3:
		must(t, tr.DeleteNode(n.Name))
		if r.IntN(4) > 0 { // or there would seldom be hints
			must(t, tr.SetNode(n))
		}
	case 4, 5:
		tr.SetZoneCapacity(zonedCapacity(r))
	case 6, 7:
		var nodes []string
		for range r.IntN(zonedNodes) {
			nodes = append(nodes, fmt.Sprint("n", r.IntN(zonedNodes)))
		}
		tr.SetSuspects(nodes)
	case 8:
		synctest.Sleep(time.Second)
	case 9, 10:
		must(t, tr.DeletePod(p.Key()))
	case 11, 12:
		pods := []clusterparts.Pod{p, zonedPod(r, r.IntN(zonedPods))}
		must(t, tr.Apply(Changes{DeletedPods: []string{p.Key()}, Pods: pods, Nodes: []clusterparts.Node{n}}))
	case 13:
		must(t, tr.DeleteNamespace("default"))
	case 14, 15:
		must(t, tr.Apply(zonedCluster(r)))
	default:
		must(t, tr.SetPod(p))
	}
}

func freshlyAvoided(tr *Tracker) []*clusterparts.EndpointSlice {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	v := tr.namespaces["default"].services["web"]
	return tr.avoidSuspects(&service{Service: v.Service}, v.listed)
}

func hintsByPod(tr *Tracker, ipv6 bool) (got, want map[string]string) {
	v := tr.namespaces["default"].services["web"]
	got, byZone := map[string]string{}, map[string][]string{}
	for _, sl := range v.listed {
		for _, e := range sl.Endpoints {
			if sl.IPv6 == ipv6 && e.ForZones != nil {
				got[e.Pod] = e.ForZones[0]
			}
			if sl.IPv6 == ipv6 && e.Ready {
				byZone[e.Zone] = append(byZone[e.Zone], e.Pod)
			}
		}
	}

	if !v.topologyMode || tr.zoneCapacity == nil || len(byZone[""]) > 0 {
		return got, nil
	}
	return got, lendOneByOne(byZone, tr.zoneCapacity)
}

// lendOneByOne returns the zone that each pod serves, or nil if there are too few pods.
func lendOneByOne(byZone map[string][]string, capacity map[string]int64) map[string]string {
	var pods, total float64
	for _, names := range byZone {
		slices.Sort(names)
		pods += float64(len(names))
	}
	for _, cpu := range capacity {
		total += float64(cpu)
	}

	surplus := func(zone string) int {
		return len(byZone[zone]) - int(math.Ceil(pods*float64(capacity[zone])/total/1.2))
	}
	for _, zone := range sortedKeys(capacity) {
		for surplus(zone) < 0 {
			lender := slices.MaxFunc(sortedKeys(byZone), func(a, b string) int { return surplus(a) - surplus(b) })
			if surplus(lender) < 1 {
				return nil
			}

			last := len(byZone[lender]) - 1
			byZone[zone], byZone[lender] = append(byZone[zone], byZone[lender][last]), byZone[lender][:last]
		}
	}

	serves := map[string]string{}
	for zone, names := range byZone {
		for _, name := range names {
			serves[name] = zone
		}
	}
	return serves
}
