package loop

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler"
)

func TestBindsOnlyPodsThatNameIt(t *testing.T) {
	for want, names := range map[string][]string{"p pdefault-scheduler pwide": nil, "pvolcano": {"volcano"}} {
		synctest.Test(t, func(t *testing.T) {
			c := &fakeCluster{}
			c.putNode("n", 4)

			profiles := []string{"", "default-scheduler", "wide", "volcano"}
			for _, name := range profiles {
				c.pods.Put("d/p"+name, scheduler.Pod{Namespace: "d", Name: "p" + name, Profile: name}, 0)
			}

			c.pods.Put("d/runs", scheduler.Pod{
				Namespace: "d",
				Name:      "runs",
				Profile:   "other",
				Node:      "n",
				Requests:  scheduler.Resources{"cpu": 4},
			}, 0)

			c.putPod("plarge", 1)
			c.markSynced()
			cfg := c.config()
			cfg.SchedulerNames = names
			cfg.Scheduler.Profiles = map[string]scheduler.Objective{"wide": scheduler.LeastAllocated}
			runLoop(t, cfg, func() { advanceTime(time.Minute) })

			var bound []string
			for _, name := range append(profiles, "large") {
				if c.nodeOf("p"+name) != "" {
					bound = append(bound, "p"+name)
				}
			}

			if got := strings.Join(bound, " "); got != want {
				t.Errorf("names %q: bound %s, want %s", names, got, want)
			}
		})
	}
}

func TestInvalidPodHoldsItsNodeWhileBound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &fakeCluster{}
		c.nodes.Put("n", scheduler.Node{
			Name:        "n",
			Labels:      clusterparts.Labels{"-": ""},
			Allocatable: scheduler.Resources{"cpu": 4},
		}, 0)

		p := scheduler.Pod{
			Namespace:   "d",
			Name:        "runs",
			Node:        "n",
			Requests:    scheduler.Resources{"cpu": 4},
			Tolerations: []scheduler.Toleration{{Key: "k", Operator: "Like"}},
		}

		c.pods.Put(p.Key(), p, 0)
		c.putPod("new", 4)
		c.markSynced()
		var log bytes.Buffer

		cfg := c.config()
		cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
		runLoop(t, cfg, func() {
			advanceTime(time.Minute)
			c.pods.Put(p.Key(), p, 0)
			advanceTime(time.Minute)
			if why := c.pendingReason("new"); c.bindCount() > 0 || why != "0/1 nodes: 1 too little cpu" {
				t.Errorf("%d bindings, pending for %q", c.bindCount(), why)
			}
			p.Node = ""
			c.pods.Put(p.Key(), p, 0)
			advanceTime(time.Minute)
		})

		if c.nodeOf("new") != "n" || c.nodeOf("runs") != "" {
			t.Errorf("after unbinding: new on %q, runs on %q", c.nodeOf("new"), c.nodeOf("runs"))
		}

		for _, field := range []string{"metadata.labels", "spec.tolerations[0].operator"} {
			if strings.Count(log.String(), "unread: "+field) != 1 {
				t.Errorf("%s is not logged once:\n%s", field, &log)
			}
		}
	})
}

func TestRejectedNodeKeepsItsPods(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &fakeCluster{}
		c.putNode("n", -1)
		c.pods.Put("d/p", scheduler.Pod{Namespace: "d", Name: "p", Node: "n"}, 0)
		c.markSynced()

		runLoop(t, c.config(), func() {
			advanceTime(time.Hour)
			if len(c.evicted()) > 0 {
				t.Errorf("evicted from a node that exists: %v", c.evicted())
			}
			c.nodes.Delete("n", 0)
			advanceTime(time.Minute)
			if len(c.evicted()) != 1 {
				t.Errorf("evicted from a deleted node: %v", c.evicted())
			}
		})
	})
}
