package netpolicy

import (
	"context"
	"net/netip"
	"strconv"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/watchtest"
)

// A Tracker meets the watch consumer contract for pods and both kinds of policy.
func TestTrackerFollows(t *testing.T) {
	watchtest.ConsumerVirtual(t, func(t *testing.T) watchtest.Consuming {
		store := &watchtest.Store{}
		labels := func(n int) clusterparts.Labels { return clusterparts.Labels{"n": strconv.Itoa(n)} }
		pods := watchtest.NewSource(store, func(i, n int) clusterparts.Pod {
			p := testPod(watchtest.Key(i), "x")
			p.Labels = labels(n)
			if n < 0 {
				p.Addrs = append(p.Addrs, netip.Addr{})
			}
			return p
		})

		everything := mustSelector(t, "")
		policies := watchtest.NewSource(store, func(i, n int) NetworkPolicy {
			p := NetworkPolicy{Namespace: "a", Name: watchtest.Key(i), Labels: labels(n), PodSelector: everything}
			if n < 0 {
				p.PodSelector = nil
			}
			return p
		})

		cluster := watchtest.NewSource(store, func(i, n int) ClusterPolicy {
			p := ClusterPolicy{
				Name:    watchtest.Key(i),
				Labels:  labels(n),
				Tier:    Admin,
				Subject: ClusterPeer{Namespaces: everything},
			}
			if n < 0 {
				p.Subject = ClusterPeer{}
			}

			return p
		})

		tr := newTracker(t, TrackerConfig{})
		in := []clusterparts.Input{
			clusterparts.In(pods.Watch, tr.SetPod, tr.DeletePod),
			clusterparts.In(policies.Watch, tr.SetPolicy, tr.DeletePolicy),
			clusterparts.In(cluster.Watch, tr.SetClusterPolicy, tr.DeleteClusterPolicy),
		}

		return watchtest.Consuming{
			Sources: []watchtest.Feeder{pods, policies, cluster},
			Follow:  func(ctx context.Context) error { return clusterparts.Follow(ctx, tr.Sync, in...) },
			Has: func(source, i int) (int, bool) {
				p, key := tr.Policies(), watchtest.Key(i)
				var l clusterparts.Labels
				switch source {
				case 0:
					if x, ok := snapshotOf(p).podByKey("a/" + key); ok {
						l = x.Labels
					}
				case 1:
					if x, ok := snapshotOf(p).policySource("a/" + key).(NetworkPolicy); ok {
						l = x.Labels
					}
				case 2:
					if x, ok := snapshotOf(p).policySource(clusterPolicyKey(key)).(ClusterPolicy); ok {
						l = x.Labels
					}
				}

				n, err := strconv.Atoi(l["n"])
				return n, err == nil
			},
			Synced: func() bool { return tr.Policies().synced },
			Bad:    -1,
		}
	})
}
