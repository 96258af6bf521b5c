package dataplane

import (
	"context"
	"iter"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// podChange has the same Key for all pods, so that Follow keeps no map of them beside the feeder's.
type podChange struct {
	key string        // the watch's copy, since another would be one more string for each pod
	pod *workload.Pod // nil: it is gone
}

func (podChange) Key() string { return "" }

// podInput is clusterparts.In for a feeder that knows which pods it has, and a watch that sends no Reset. del may get
// an unknown key, and does not wait for the other inputs' snapshots. Only set and del may change what known yields.
func podInput(
	pods clusterparts.Watch[*workload.Pod],
	known iter.Seq[string],
	set func(string, *workload.Pod) error,
	del func(string) error,
) clusterparts.Input {
	watch := func(ctx context.Context) iter.Seq2[clusterparts.Event[podChange], error] {
		return func(yield func(clusterparts.Event[podChange], error) bool) { yieldPodChanges(pods(ctx), known, yield) }
	}
	return clusterparts.In(watch, func(c podChange) error {
		if c.pod == nil {
			return del(c.key)
		}
		return set(c.key, c.pod)
	}, nil)
}

func yieldPodChanges(
	events iter.Seq2[clusterparts.Event[*workload.Pod], error],
	known iter.Seq[string],
	yield func(clusterparts.Event[podChange], error) bool,
) {
	stale := map[string]bool{} // what a loop that failed has left
	for key := range known {
		stale[key] = true
	}

	send := func(key string, p *workload.Pod) bool {
		delete(stale, key)
		if p != nil {
			if namespace, name, _ := strings.Cut(key, "/"); p.Namespace != namespace || p.Name != name {
				p = nil // written past the table; it must not stand in for the pod that it names
			}
		}
		return yield(clusterparts.Event[podChange]{Op: clusterparts.Put, Value: podChange{key, p}}, nil)
	}

	for ev, err := range events {
		if err == nil && (ev.Op == clusterparts.Put || ev.Op == clusterparts.Delete) {
			if !send(ev.Key, ev.Value) {
				return
			}
			continue
		}

		if err == nil && ev.Op == clusterparts.Synced {
			for key := range stale {
				if !send(key, nil) {
					return
				}
			}
			stale = nil
		}

		if !yield(clusterparts.Event[podChange]{Op: ev.Op, Revision: ev.Revision}, err) {
			return
		}
	}
}
