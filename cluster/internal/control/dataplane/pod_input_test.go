package dataplane

import (
	"errors"
	"maps"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/watch"
)

func TestFollowingAgainRepairsThePods(t *testing.T) {
	var pods watch.Set[*workload.Pod]
	fed := map[string]bool{}
	input := podInput(pods.Watch, maps.Keys(fed),
		func(key string, _ *workload.Pod) error { fed[key] = true; return nil },
		func(key string) error { delete(fed, key); return nil })
	expect := func(want ...string) {
		t.Helper()
		synced := errors.New("synced")
		err := clusterparts.Follow(t.Context(), func(uint64) error { return synced }, input)
		if !errors.Is(err, synced) || !slices.Equal(slices.Sorted(maps.Keys(fed)), want) {
			t.Errorf("%v, %v; want %v", fed, err, want)
		}
	}

	for _, name := range []string{"gone", "misnamed", "stays"} {
		pods.Put("a/"+name, &workload.Pod{Namespace: "a", Name: name}, 1)
	}

	pods.Sync(1)
	expect("a/gone", "a/misnamed", "a/stays")
	pods.Delete("a/gone", 2)
	pods.Put("a/misnamed", &workload.Pod{Namespace: "a", Name: "stays"}, 2)
	expect("a/stays")
}
