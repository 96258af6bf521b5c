package scheduler

import (
	"context"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/watchtest"
)

func TestStateFollows(t *testing.T) {
	watchtest.ConsumerVirtual(t, func(t *testing.T) watchtest.Consuming {
		store := &watchtest.Store{}
		nodes := watchtest.NewSource(store, func(i, n int) Node {
			return Node{Name: watchtest.Key(i), Allocatable: Resources{"cpu": int64(n)}}
		})

		pods := watchtest.NewSource(store, func(i, n int) Pod {
			return Pod{Namespace: "d", Name: watchtest.Key(i), Requests: Resources{"cpu": int64(n)}}
		})

		s := newTestState(t)
		in := []clusterparts.Input{
			clusterparts.In(nodes.Watch, s.SetNode, s.DeleteNode),
			clusterparts.In(pods.Watch, s.SetPod, s.DeletePod),
		}
		return watchtest.Consuming{
			Sources: []watchtest.Feeder{nodes, pods},
			Follow:  func(ctx context.Context) error { return clusterparts.Follow(ctx, nil, in...) },
			Has: func(source, i int) (int, bool) {
				if source == 1 {
					p, ok := s.Pod(PodRef{"d", watchtest.Key(i)})
					return int(p.Requests["cpu"]), ok
				}

				s.mu.Lock()
				defer s.mu.Unlock()

				n := s.nodes[watchtest.Key(i)]
				if n == nil {
					return 0, false
				}

				return int(n.Allocatable["cpu"]), true
			},
			Bad: -1,
		}
	})
}
