package contender

import (
	"reflect"
	"testing"
)

// Each change affects an existing pod or creates one, and the service grows and shrinks.
func TestPodLife(t *testing.T) {
	const pods = 100
	live := map[int]TrackedPod{}
	for i := range pods {
		live[i] = TrackedPod{Number: i, Ready: true}
	}

	least, most := pods, pods
	for i, p := range PodLife(7, pods, 10_000) {
		old, there := live[p.Number]
		switch {
		case !there && (p.Number < pods || p.Ready || p.Terminating || p.Gone), there && old == p, old.Terminating &&
			!p.Terminating:
			t.Fatalf("change %d: %+v became %+v", i, old, p)
		case p.Gone:
			delete(live, p.Number)
		default:
			live[p.Number] = p
		}

		least, most = min(least, len(live)), max(most, len(live))
	}

	if least > pods/2 || most < 2*pods || most > 3*pods {
		t.Errorf("between %d and %d pods", least, most)
	}
	if !reflect.DeepEqual(PodLife(7, pods, 100), PodLife(7, pods, 100)) ||
		reflect.DeepEqual(PodLife(7, pods, 100), PodLife(8, pods, 100)) {
		t.Error("the seed does not decide")
	}
}
