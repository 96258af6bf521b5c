package workload

import (
	"testing"
	"time"
)

func TestDeletionCostRanksAfterReadinessAndBeforeAge(t *testing.T) {
	const old, young, unready = time.Hour, time.Second, 0
	shrink := func(s *Set) { s.Replicas = 1 }
	update := func(s *Set) { s.Pod.Image = "2" }

	for name, c := range map[string]struct {
		readyFor [2]time.Duration // of the cheap pod and of the dear one
		change   func(*Set)
		goes     int
	}{
		"both are available":                {[2]time.Duration{2 * old, old}, shrink, 0},
		"neither is ready":                  {[2]time.Duration{unready, unready}, shrink, 0},
		"the dear one is not ready":         {[2]time.Duration{old, unready}, shrink, 1},
		"the dear one is young":             {[2]time.Duration{old, young}, shrink, 0},
		"an update":                         {[2]time.Duration{2 * old, old}, update, 0},
		"an update keeps the available one": {[2]time.Duration{old, young}, update, 1},
	} {
		set := Set{Replicas: 2, MinReady: time.Minute, MaxUnavailable: 1}
		in := Input{Key: "default/web", Now: time.Now(), Set: set}
		first, err := Plan(in)
		if err != nil {
			t.Fatal(err)
		}

		in.Status, in.Pods = first.Status, first.Create
		in.Pods[1].Annotations = map[string]string{AnnotationDeletionCost: "5"}
		for i, d := range c.readyFor {
			in.Pods[i].Status = PodStatus{Node: "n1", Phase: Running, Ready: d > 0, ReadySince: in.Now.Add(-d)}
		}

		c.change(&in.Set)
		next, err := Plan(in)
		if err != nil || len(next.Delete) != 1 || next.Delete[0].Name != in.Pods[c.goes].Name {
			t.Errorf("%s: want pod %d deleted; got %+v, %v", name, c.goes, next.Delete, err)
		}
	}
}
