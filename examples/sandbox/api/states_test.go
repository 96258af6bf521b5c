package api_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/examples/sandbox/api"
)

// routes are in an order in which all succeed for a sandbox that runs, and has the file /work.
var routes = []struct{ request, body, worksIf string }{
	{"GET sandboxes/a", "", "starting paused unreachable ended asleep"},
	{"PUT sandboxes/a/expiry", `{"ttl": 600}`, "starting paused unreachable ended"},
	{"POST sandboxes/a/run", `{"args": ["true"]}`, ""},
	{"PUT sandboxes/a/commands/c", `{"args": ["cat"], "tty": true}`, ""},
	{"POST sandboxes/a/commands/c/input", "text", ""},
	{"PUT sandboxes/a/commands/c/size", `{"rows": 1, "columns": 2}`, ""},
	{"POST sandboxes/a/commands/c/kill", "", ""},
	{"DELETE sandboxes/a/commands/c", "", ""},
	{"GET sandboxes/a/commands", "", "paused"},
	{"GET sandboxes/a/commands/first/output", "", "paused"},
	{"GET sandboxes/a/commands/first/events", "", "paused"},
	{"PUT sandboxes/a/files/f", "text", "paused"},
	{"POST sandboxes/a/move/f", `{"to": "/g"}`, "paused"},
	{"POST sandboxes/a/directories/d", "", "paused"},
	{"PUT sandboxes/a/directories/d", strings.Repeat("\x00", 1024), "paused"},
	{"DELETE sandboxes/a/files/d", "", "paused ended"},
	{"GET sandboxes/a/files/work", "", "paused ended"},
	{"GET sandboxes/a/directories/", "", "paused ended"},
	{"GET sandboxes/a/stat/work", "", "paused ended"},
	{"GET sandboxes/a/list/", "", "paused ended"},
	{"PUT snapshots/s", `{"sandbox": "a"}`, "paused ended"},
	{"PUT sandboxes/a/allow", `{"allow": ["*"]}`, "starting paused ended asleep"},
	{"PUT sandboxes/a/allow", `{"allow": ["192.0.2.0/24"]}`, "starting paused ended asleep"},
	{"PUT sandboxes/a/ports/80", "", ""},
	{"DELETE sandboxes/a/ports/80", "", "starting paused unreachable ended asleep"},
	{"POST sandboxes/a/pause", "", "paused"},
	{"POST sandboxes/a/resume", "", "paused"},
	{"POST sandboxes/a/sleep", "", "paused ended asleep"},
	{"DELETE sandboxes/a", "", "starting paused unreachable ended asleep"},
}

func (c client) status(name string) api.Status {
	c.Helper()
	return decode[api.Status](c.do("GET sandboxes/"+name, ""))
}

func (c client) beginWork(spec string) {
	c.Helper()
	c.do("PUT sandboxes/a", spec)
	c.do("PUT sandboxes/a/files/work", "a day of work")
	c.do("PUT sandboxes/a/commands/first", `{"args": ["true"]}`)
	c.do("GET sandboxes/a/commands/first/output", "")
}

func (f *fixture) endSandbox() {
	must(f.node.Pods.Evict(f.Context(), f.expectPods(1)[0].Key(), "for a test"))
	time.Sleep(3 * time.Second)
}

func TestEachRouteAnswersAtOnceInEachState(t *testing.T) {
	for state, c := range map[string]struct {
		enter   func(*fixture)
		refusal int
		words   string
	}{
		"running": {func(*fixture) {}, 200, ""},
		"paused":  {func(f *fixture) { f.alice.do("POST sandboxes/a/pause", "") }, 409, "a is paused"},
		"asleep":  {func(f *fixture) { f.alice.do("POST sandboxes/a/sleep", "") }, 409, "a is asleep"},
		"ended":   {(*fixture).endSandbox, 409, "a has ended: "},
		"expired": {func(f *fixture) { f.alice.do("PUT sandboxes/a/expiry", `{"ttl": 1}`) }, 404, "a expired at"},

		"unreachable": {func(f *fixture) { f.nodes.Partition("w1") }, 503, "its node does not answer"},
		"starting": {func(f *fixture) {
			f.alice.do("POST sandboxes/a/sleep", "")
			f.check(f.node.Cordon(f.Context(), "w1"))
			f.alice.expect("POST sandboxes/a/start", "", 504, "a is starting: ")
		}, 409, "a is starting: "},
	} {
		t.Run(state, func(t *testing.T) {
			withWorkers(t, 1, func(f *fixture) {
				f.alice.beginWork(fromPool)
				c.enter(f)
				time.Sleep(2 * time.Minute)

				for _, route := range routes {
					f.bob.expect(route.request, route.body, 404, "sandbox a does not exist")

					began := time.Now()
					if slices.Contains(strings.Fields(route.worksIf), state) {
						f.alice.do(route.request, route.body)
					} else {
						f.alice.expect(route.request, route.body, c.refusal, c.words)
					}
					if took := time.Since(began); took > time.Second {
						f.Errorf("%s took %v", route.request, took)
					}
				}
			})
		})
	}
}

// The cluster takes up to Failover to miss a node.
func TestEachRouteNamesANodeThatHasJustFallenSilent(t *testing.T) {
	withWorkers(t, 1, func(f *fixture) {
		f.alice.beginWork(`{"pool": "shell", "ttl": 7200}`)

		for _, route := range routes {
			if strings.Contains(route.worksIf, "unreachable") {
				continue
			}

			f.nodes.Partition("w1")
			began := time.Now()
			f.alice.expect(route.request, route.body, 503, "its node does not answer")
			if took := time.Since(began); took > 15*time.Second {
				f.Errorf("%s took %v", route.request, took)
			}

			f.nodes.Heal()
			time.Sleep(30 * time.Second)
		}

		f.alice.expect("GET sandboxes/a", "", 200, `"state":"running"`)
	})
}

func TestSandboxIsSavedOnceItsSilentNodeIsBack(t *testing.T) {
	withWorkers(t, 2, func(f *fixture) {
		c := f.alice
		c.beginWork(`{"pool": "shell", "ttl": 60, "sleep": true, "env": {"A": "b"}}`)
		host := c.do("PUT sandboxes/a/ports/80", "")

		first := c.status("a").Node
		f.nodes.Partition(first)
		c.expect("POST sandboxes/a/pause", "", 503, "its node does not answer")
		time.Sleep(2 * time.Minute)
		c.expect("POST sandboxes/a/start", "", 503, `"state":"unreachable"`)

		f.nodes.Heal()
		time.Sleep(time.Minute)
		c.expect("GET sandboxes/a", "", 200, `"state":"asleep"`)

		f.check(f.service.SetQuota(f.Context(), "alice", api.Quota{Sandboxes: 1}))
		c.expect("PUT sandboxes/b", fromPool, 429, "sleep")

		f.check(f.node.Drain(f.Context(), first))
		c.expect("POST sandboxes/a/start", `{"ttl": 86400}`, 200, `"state":"running"`)
		c.do("PUT sandboxes/a/expiry", `{"ttl": 86300}`)
		c.expect("GET sandboxes/a/files/work", "", 200, "a day of work")
		c.expect("POST sandboxes/a/run", `{"args": ["env"]}`, 200, "A=b")
		c.expect("PUT sandboxes/a/ports/80", "", 200, host)
	})
}

func TestEndedSandboxStartsAgainAlsoIfItsNodeIsDrained(t *testing.T) {
	withWorkers(t, 2, func(f *fixture) {
		c := f.alice
		c.beginWork(fromPool)
		first := c.status("a").Node

		f.endSandbox()
		c.expect("POST sandboxes/a/start", "", 200, first)

		f.endSandbox()
		go func() { _ = f.node.Drain(f.Context(), first) }() // it may wait for the files
		time.Sleep(time.Second)

		if now := decode[api.Status](c.do("POST sandboxes/a/start", "")); now.Node == first || now.Sleep {
			f.Errorf("it was on %s, and is %+v", first, now)
		}
		c.expect("GET sandboxes/a/files/work", "", 200, "a day of work")
	})
}

func TestSandboxWhoseNodeIsForgottenStartsOnlyByForce(t *testing.T) {
	withWorkers(t, 2, func(f *fixture) {
		c := f.alice
		c.beginWork(fromPool)
		c.do("POST sandboxes/a/sleep", "")
		node := decode[api.Status](c.do("POST sandboxes/a/start", "")).Node

		f.nodes.Partition(node)
		time.Sleep(time.Minute)
		f.check(f.node.ForgetWith(f.Context(), node, cluster.RemoveOptions{Force: true}))
		time.Sleep(time.Second)

		c.expect("GET sandboxes/a/files/work", "", 409, "its files were lost")
		for _, action := range []string{"start", "start?force=false", "sleep"} {
			c.expect("POST sandboxes/a/"+action, "", 409, "its files were lost")
		}
		c.do("POST sandboxes/a/start?force", "")
		c.expect("GET sandboxes/a/files/work", "", 200, "a day of work")
	})
}

func TestCreationPassesOverANodeThatHasJustFallenSilent(t *testing.T) {
	for _, buffer := range []int{0, 1, 4} {
		for _, silent := range []string{"w1", "w2"} {
			withWorkers(t, 2, func(f *fixture) {
				pool := smallPool
				pool.Buffer = buffer
				f.check(f.service.SetPool(f.Context(), "shell", "shell:1", pool))
				time.Sleep(time.Second)

				f.nodes.Partition(silent)
				for i := range 2 {
					box := fmt.Sprint("sandboxes/s", i)
					f.alice.do("PUT "+box, fromPool)
					f.alice.do("PUT "+box+"/files/work", "")
				}
			})
		}
	}
}

func TestPoolWithAMissingImageSaysSo(t *testing.T) {
	withService(t, func(f *fixture) {
		f.check(f.service.SetPool(f.Context(), "shell", "shell:typo", smallPool))

		began := time.Now()
		f.alice.expect("PUT sandboxes/a", fromPool, 504, "shell:typo")
		if took := time.Since(began); took > 10*time.Second {
			f.Errorf("the answer took %v", took)
		}

		f.alice.expect("GET pools", "", 200, `"ready":0,"problem":`)
	})
}

func TestChangedPoolGivesSandboxesOnAFullNode(t *testing.T) {
	withService(t, func(f *fixture) {
		for _, memory := range []int64{500, 501} {
			pool := smallPool
			pool.Buffer, pool.Memory = 2, memory
			f.check(f.service.SetPool(f.Context(), "shell", "shell:1", pool))
			time.Sleep(5 * time.Second)
		}

		f.alice.do("PUT sandboxes/a", fromPool)
		if limit := f.expectPods(1)[0].Limits["memory"]; limit != 501<<20 {
			f.Errorf("the sandbox has %d bytes of memory", limit)
		}
	})
}

// testdata/released/00292731 has the real rows.
func TestPoolOfTheReleaseGivesSandboxesThatKeepTheirFiles(t *testing.T) {
	withService(t, func(f *fixture) {
		pod := workload.Pod{Image: "shell:1", Command: []string{"sleep", "infinity"}, Restart: workload.Never}
		must(f.node.Sets.Put(f.Context(), "sandboxes/old", workload.Set{Pool: &workload.Pool{Buffer: 1}, Pod: pod}))
		must(f.node.Sets.Wait(f.Context(), "sandboxes/old"))

		f.alice.beginWork(`{"pool": "old"}`)
		f.endSandbox()
		f.alice.expect("GET sandboxes/a/files/work", "", 200, "a day of work")
	})
}

func TestCordonedNodeGetsNoNewSandbox(t *testing.T) {
	withWorkers(t, 2, func(f *fixture) {
		node := must(f.node.Sets.Pods(f.Context(), "sandboxes/shell"))[0].Status.Node
		f.check(f.node.Cordon(f.Context(), node))

		f.alice.do("PUT sandboxes/a", fromPool)
		if f.alice.status("a").Node == node {
			f.Error("the sandbox is on the cordoned node")
		}
	})
}
