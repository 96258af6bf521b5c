package clusterparts_test

import (
	"encoding/json"
	"errors"
	"os"
	"testing"

	cp "github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/watchtest"
	"github.com/clusterparts/clusterparts/internal/watch"
)

var errDone = errors.New("done")

// countingWatch is a watch of n events: Synced, then Puts of 1,000 keys. It ends in errDone.
func countingWatch(n int) cp.Watch[thing] {
	evs := make([]cp.Event[thing], 1000)
	for i := range evs {
		evs[i] = cp.Event[thing]{Op: cp.Put, Key: watchtest.Key(i), Value: makeThing(i, i)}
	}
	all := []cp.Event[thing]{{Op: cp.Synced}}
	for len(all) < n {
		all = append(all, evs...)
	}
	return scriptedWatch(errDone, all[:n]...)
}

func BenchmarkWatches(b *testing.B) {
	for name, through := range map[string]func(cp.Watch[thing]) cp.Watch[thing]{
		"plain": func(w cp.Watch[thing]) cp.Watch[thing] { return w },
		"Map": func(w cp.Watch[thing]) cp.Watch[thing] {
			return cp.Map(w, func(t thing) (thing, bool) { return t, true })
		},
		"Merge": func(w cp.Watch[thing]) cp.Watch[thing] {
			return cp.Merge(w, cp.Of[thing](func(thing) string { return "" }))
		},
		"Join": func(w cp.Watch[thing]) cp.Watch[thing] {
			return cp.Join(w, cp.Of[thing](func(thing) string {
				return ""
			}), func(thing) string { return "x" }, func(t thing, _ *thing) (thing, bool) { return t, true })
		},
	} {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			w := through(countingWatch(b.N))
			b.ResetTimer()
			for _, err := range w(b.Context()) {
				if err != nil && !errors.Is(err, errDone) {
					b.Fatal(err)
				}
			}
		})
	}
}

func BenchmarkFollow(b *testing.B) {
	b.ReportAllocs()
	w := countingWatch(b.N)
	b.ResetTimer()
	if err := cp.Follow(b.Context(), nil, cp.In(w, func(thing) error { return nil }, nil)); !errors.Is(err, errDone) {
		b.Fatal(err)
	}
}

// Measures sending the snapshot of a large set.
func BenchmarkFeedSnapshot(b *testing.B) {
	var s watch.Set[thing]
	for i := range 100_000 {
		s.Put(watchtest.Key(i), makeThing(i, i), 1)
	}

	s.Sync(1)
	b.ReportAllocs()
	for b.Loop() {
		for ev, err := range s.Watch(b.Context()) {
			if err != nil || ev.Op == cp.Synced {
				break
			}
		}
	}
}

func BenchmarkManifests(b *testing.B) {
	for _, name := range []string{"service-loadbalancer", "service-minimal", "endpointslice", "pod"} {
		data, err := os.ReadFile("testdata/manifests/" + name + ".json")
		if err != nil {
			b.Fatal(err)
		}

		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				var err error
				switch name {
				case "pod":
					err = new(cp.Pod).UnmarshalJSON(data)
				case "endpointslice":
					err = new(cp.EndpointSlice).UnmarshalJSON(data)
				default:
					err = json.Unmarshal(data, new(cp.Service))
				}

				if err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
