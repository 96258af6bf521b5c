package scenarios

import (
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/scheduler"
)

func TestPodWithAnImageGoesOnlyToNodesThatRunImages(t *testing.T) {
	var hasAddon, waives atomic.Bool
	configure := func(c *cluster.Config) {
		if c.Name == "w1" && hasAddon.Load() {
			images := attach("images", cluster.Attachment{})
			images.RunImage = servePodName
			c.Addons = []cluster.Addon{images}
		}
		if waives.Load() {
			c.Waive = []string{workload.GuardImage}
		}
	}

	functions := cluster.Config{Run: cluster.Goroutines{"": servePodName}.Run}
	simulate(t, cluster.LocalConfig{Nodes: 1, Workers: 1, Node: functions, Configure: configure}, func(s *simulation) {
		n := s.Node("n1")
		restart := func(name string) {
			check(t, s.Node(name).Close())
			check(t, must(s.Start(name))(t).WaitReady(s.ctx))
			n = s.Node("n1")
		}
		put := func(name string, p workload.Pod) workload.PodStatus {
			must(n.Pods.Put(s.ctx, "default/"+name, p))(t)
			time.Sleep(2 * failover)
			return s.pod(n, "default/"+name).Status
		}
		nodesOf := func(key string) []string {
			nodes := map[string]bool{}
			for _, p := range must(n.Sets.Pods(s.ctx, key))(t) {
				nodes[p.Status.Node] = true
			}
			return slices.Sorted(maps.Keys(nodes))
		}

		onServer := workload.Pod{
			Image:        "app:1",
			NodeSelector: clusterparts.Labels{clusterparts.LabelHostname: "n1"},
			Tolerations:  []scheduler.Toleration{{Operator: scheduler.OpExists}},
		}
		daemon := workload.Set{Kind: workload.DaemonSet, Pod: workload.Pod{Image: "app:1"}}

		// A cluster without a node that runs images ignores the image, and says so.
		early := put("early", onServer)
		if !early.Ready || !slices.Equal(early.Unenforced, []string{"image"}) {
			t.Errorf("without a node that runs images: %+v", early)
		}
		s.rollOut(n, "default/early-daemon", daemon)

		hasAddon.Store(true)
		restart("w1")
		if got := put("late", onServer); got.Node != "" || !strings.Contains(got.Message, "a node that runs images") {
			t.Errorf("beside a node that runs images: %+v", got)
		}

		s.rollOut(n, "default/web", workload.Set{Replicas: 4, Pod: workload.Pod{Image: "app:1"}})
		s.rollOut(n, "default/daemon", daemon)
		for key, want := range map[string][]string{
			"default/web":          {"w1"},
			"default/daemon":       {"w1"},
			"default/early-daemon": {"n1", "w1"},
		} {
			if got := nodesOf(key); !slices.Equal(got, want) {
				t.Errorf("%s is on %q; want %q", key, got, want)
			}
		}

		got := s.pod(n, "default/early").Status
		if got.Placement != early.Placement || s.startsByPod()["default/early"] != 1 {
			t.Errorf("the pod that ran has not stayed: %+v", got)
		}

		got = put("plain", workload.Pod{NodeSelector: onServer.NodeSelector})
		if !got.Ready || len(got.Unenforced) > 0 {
			t.Errorf("without an image: %+v", got)
		}

		// The next leader knows the rule, though no node runs images any more.
		hasAddon.Store(false)
		restart("w1")
		restart("n1")
		if got := put("later", workload.Pod{Image: "app:1"}); got.Node != "" {
			t.Errorf("after the last node that ran images: %+v", got)
		}

		waives.Store(true)
		restart("n1")
		s.within(time.Minute, "the node that waives takes it", func() bool {
			return s.pod(n, "default/late").Status.Ready
		})
	})
}
