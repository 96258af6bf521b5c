package service

import (
	"context"
	"fmt"
	"strconv"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/watchtest"
)

func numberedService(i, n int) clusterparts.Service {
	s := webService()
	s.Name, s.VIPs, s.Headless = watchtest.Key(i), nil, true
	s.Annotations = clusterparts.Labels{"n": strconv.Itoa(n)}
	if n < 0 {
		s.Ports[0].Port = 0
	}
	return s
}

func numberedPod(i, n int) clusterparts.Pod {
	p := webPod(i)
	p.Name = watchtest.Key(i)
	p.Labels["n"] = strconv.Itoa(n)
	if n < 0 {
		p.Labels["n"] = "no label's value"
	}
	return p
}

func TestTrackerIsWatched(t *testing.T) {
	watchtest.ProducerVirtual(t, func(t *testing.T) watchtest.Producing[clusterparts.Service] {
		tr := newTestTracker(t, TrackerConfig{})
		must(t, tr.SetPod(webPod(1)))
		return watchtest.Producing[clusterparts.Service]{
			Watch: tr.Watch,
			Key:   func(i int) string { return "default/" + watchtest.Key(i) },
			N: func(s clusterparts.Service) int {
				n, err := strconv.Atoi(s.Annotations["n"])
				if err != nil || len(s.Slices) != 1 || len(s.Slices[0].Endpoints) != 1 {
					t.Errorf("given out: %+v", s)
				}
				return n
			},
			Set:    func(i, n int) { must(t, tr.SetService(numberedService(i, n))) },
			Delete: func(i int) { must(t, tr.DeleteService("default/"+watchtest.Key(i))) },
			Sync:   func() { must(t, tr.Sync(0)) },
		}
	})
}

// TestSlicesAreWatched checks the watch contract for slices. A pod carries each test value into its slice.
func TestSlicesAreWatched(t *testing.T) {
	watchtest.ProducerVirtual(t, func(t *testing.T) watchtest.Producing[clusterparts.EndpointSlice] {
		tr := newTestTracker(t, TrackerConfig{})
		names := make([]string, 20)
		for i := range names { // the first slice of a service has always the same name
			one := newTestTracker(t, TrackerConfig{})
			must(t, one.SetService(numberedService(i, 1)))
			must(t, one.Sync(0))
			names[i] = one.get(t, "default/"+watchtest.Key(i)).Slices[0].Key()
		}

		return watchtest.Producing[clusterparts.EndpointSlice]{
			Watch: tr.Slices,
			Key:   func(i int) string { return names[i] },
			N: func(s clusterparts.EndpointSlice) int {
				n, err := strconv.Atoi(s.Labels["n"])
				if err != nil {
					t.Error(err)
				}
				return n
			},
			Set: func(i, n int) {
				s := numberedService(i, n)
				s.Labels = clusterparts.Labels{"n": strconv.Itoa(n)}
				must(t, tr.SetService(s))
			},
			// Unless the service is removed completely, recreating it would give its slice a different name.
			Delete: func(i int) { must(t, tr.DeleteService("default/"+watchtest.Key(i))) },
			Sync:   func() { must(t, tr.Sync(0)) },
		}
	})
}

func TestTrackerFollows(t *testing.T) {
	watchtest.ConsumerVirtual(t, func(t *testing.T) watchtest.Consuming {
		store := &watchtest.Store{}
		services := watchtest.NewSource(store, numberedService)
		pods := watchtest.NewSource(store, numberedPod)

		tr := newTestTracker(t, TrackerConfig{})
		in := []clusterparts.Input{
			clusterparts.In(services.Watch, tr.SetService, tr.DeleteService),
			clusterparts.In(pods.Watch, tr.SetPod, tr.DeletePod),
		}
		return watchtest.Consuming{
			Sources: []watchtest.Feeder{services, pods},
			Follow:  func(ctx context.Context) error { return clusterparts.Follow(ctx, tr.Sync, in...) },
			Has: func(source, i int) (int, bool) {
				tr.mu.Lock()
				defer tr.mu.Unlock()

				sp := tr.namespaces["default"]
				if sp == nil {
					return 0, false
				}

				text := ""
				if s := sp.services[watchtest.Key(i)]; source == 0 && s != nil {
					text = s.Annotations["n"]
				}

				if p := sp.pods[watchtest.Key(i)]; source == 1 && p != nil {
					for _, l := range p.labels {
						if l.key == "n" {
							text = l.value
						}
					}
				}

				n, err := strconv.Atoi(text)
				return n, err == nil
			},
			Synced: func() bool { _, ok := tr.services.Synced(); return ok },
			Bad:    -1,
		}
	})
}

// TestPoolFollows lets a pool follow the claims of a store.
func TestPoolFollows(t *testing.T) {
	watchtest.ConsumerVirtual(t, func(t *testing.T) watchtest.Consuming {
		claims := watchtest.NewSource(nil, func(i, n int) Claim {
			c := Claim{Owner: fmt.Sprint(n), Port: uint16(i + 1)}
			if n < 0 {
				c.Owner = ""
			}
			return c
		})

		p, err := NewPool(PoolConfig{Ports: [2]uint16{1, 100}})
		must(t, err)

		in := clusterparts.In(claims.Watch, p.SetClaim, p.DeleteClaim)
		return watchtest.Consuming{
			Sources: []watchtest.Feeder{claims},
			Follow:  func(ctx context.Context) error { return clusterparts.Follow(ctx, nil, in) },
			Has: func(_, i int) (int, bool) {
				o, ok := p.Owner(Claim{Port: uint16(i + 1)})
				n, _ := strconv.Atoi(o)
				return n, ok
			},
			Bad: -1,
		}
	})
}
