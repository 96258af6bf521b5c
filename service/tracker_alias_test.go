package service

import (
	"net/netip"
	"reflect"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/aliastest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func sampleSlice(name, managedBy string) clusterparts.EndpointSlice {
	return clusterparts.EndpointSlice{
		Namespace: "default", Name: name, Service: "web", ManagedBy: managedBy,
		Ports:     []clusterparts.EndpointPort{{Port: 80}},
		Endpoints: []clusterparts.Endpoint{{Addr: netip.MustParseAddr("10.0.0.1"), Ready: true}},
	}
}

// checkTrackerSetter compares a tracker whose caller edits the value with one that gets copies.
func checkTrackerSetter[T any](t *testing.T, seed uint64, set func(*Tracker, T) error, sample T) {
	t.Helper()
	value := aliastest.Fill(sample, seed, func(v T) error { return set(newTestTracker(t, TrackerConfig{}), v) })

	edited, plain := newTestTracker(t, TrackerConfig{}), newTestTracker(t, TrackerConfig{})
	for _, tr := range []*Tracker{edited, plain} {
		must(t, tr.SetService(webService()))
		must(t, tr.SetPod(webPod(0)))
	}

	wantSame := func(when string) {
		t.Helper()
		got, want := edited.get(t, "default/web"), plain.get(t, "default/web")
		if !reflect.DeepEqual(got, want) {
			t.Errorf("seed %d: after a %T was %s, the service is %+v; want %+v", seed, value, when, got, want)
		}
	}

	must(t, set(edited, value))
	must(t, set(plain, aliastest.Clone(value)))
	if paths := aliastest.Shared(edited, value); len(paths) > 0 {
		t.Errorf("seed %d: the Tracker shares %v of a %T", seed, paths, value)
	}

	aliastest.Mutate(value)
	must(t, edited.Sync(0))
	must(t, plain.Sync(0))
	wantSame("edited")

	// The edited value need not be valid.
	_, _ = set(edited, value), set(plain, aliastest.Clone(value))
	wantSame("set again")
}

func TestTrackerKeepsNothingOfItsArguments(t *testing.T) {
	setCapacity := func(tr *Tracker, capacity map[string]int64) error { tr.SetZoneCapacity(capacity); return nil }
	setSuspects := func(tr *Tracker, nodes []string) error { tr.SetSuspects(nodes); return nil }

	pod := webPod(1)
	pod.Ports = []clusterparts.PodPort{{Name: "http", Port: 8080}}
	node, namespace := clusterparts.Node{Name: pod.Node}, clusterparts.Namespace{Name: "default"}

	for seed := range scale.Seeds(t, 10) {
		checkTrackerSetter(t, seed, (*Tracker).SetService, webService())
		checkTrackerSetter(t, seed, (*Tracker).SetPod, pod)
		checkTrackerSetter(t, seed, (*Tracker).SetNode, node)
		checkTrackerSetter(t, seed, (*Tracker).SetNamespace, namespace)
		checkTrackerSetter(t, seed, (*Tracker).SetSlice, sampleSlice("manual", ""))
		checkTrackerSetter(t, seed, (*Tracker).SetSlice, sampleSlice("adopted", ManagedBy))
		checkTrackerSetter(t, seed, setCapacity, map[string]int64{"a": 1, "b": 2})
		checkTrackerSetter(t, seed, setSuspects, []string{pod.Node})
		checkTrackerSetter(t, seed, (*Tracker).Apply, Changes{
			Namespaces: []clusterparts.Namespace{namespace}, Nodes: []clusterparts.Node{node},
			Services: []clusterparts.Service{webService()}, Pods: []clusterparts.Pod{pod},
			Slices: []clusterparts.EndpointSlice{sampleSlice("manual", "")},
		})
	}
}
