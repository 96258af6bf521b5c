package api_test

import (
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/examples/sandbox/api"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

func TestWakingThatFailsLosesNothing(t *testing.T) {
	withWorkers(t, 1, func(f *fixture) {
		c := f.alice
		c.beginWork(`{"pool": "shell", "ttl": 20}`)
		c.do("POST sandboxes/a/sleep", "")

		f.check(f.node.Cordon(f.Context(), "w1"))
		c.expect("POST sandboxes/a/start", "", 504, "starting")
		c.throughE2B().expect("GET /v2/sandboxes", "", 200, `"state":"paused"`)
		time.Sleep(time.Minute)
		c.expect("GET sandboxes/a", "", 200, "asleep")

		// This start succeeds when the client has given up.
		c.expect("POST sandboxes/a/start", "", 504, "starting")
		f.check(f.node.Uncordon(f.Context(), "w1"))
		time.Sleep(time.Minute)

		c.do("POST sandboxes/a/start", "")
		c.expect("GET sandboxes/a/files/work", "", 200, "a day of work")
		time.Sleep(time.Minute)
		c.expect("GET sandboxes/a", "", 404, "expired")
	})
}

func TestSnapshotAndSleeperStartBesideANodeThatHasJustFallenSilent(t *testing.T) {
	for _, silent := range []string{"w1", "w2"} {
		for name, start := range map[string][2]string{
			"a": {"POST sandboxes/a/start"},
			"b": {"PUT sandboxes/b", `{"snapshot": "s", "allow": ["*"]}`},
		} {
			withWorkers(t, 2, func(f *fixture) {
				c := f.alice
				c.beginWork(fromPool)
				c.do("PUT snapshots/s", `{"sandbox": "a"}`)
				c.do("POST sandboxes/a/sleep", "")

				f.nodes.Partition(silent)
				began := time.Now()
				status := decode[api.Status](c.do(start[0], start[1]))
				if took := time.Since(began); status.Node == silent || took > 45*time.Second { // SDKs wait 60 s
					f.Errorf("%s gives %+v after %v", start[0], status, took)
				}

				c.expect("GET sandboxes/"+name+"/files/work", "", 200, "a day of work")
			})
		}
	}
}

func TestE2BPauseBesideASilentNodeKeepsTheWork(t *testing.T) {
	withWorkers(t, 1, func(f *fixture) {
		const options = `{"templateID": "shell", "timeout": 90}`

		c := f.alice.throughE2B()
		early, late := c.create(options), c.create(options)
		early.write("work", "kept")
		late.write("work", "kept")

		c.expect("POST "+early.path+"/pause", "", 204, "")
		f.nodes.Partition("w1")
		c.expect("POST "+early.path+"/connect", `{"timeout": 90}`, 503, "does not answer")

		time.Sleep(time.Minute)
		c.expect("GET "+early.path, "", 200, `"state":"paused"`)
		c.expect("POST "+late.path+"/pause", "", 503, "does not answer")

		time.Sleep(time.Minute)
		c.expect("GET "+late.path+"/metrics", "", 503, "does not answer")
		f.alice.expect("GET sandboxes/"+late.id, "", 200, "goes to sleep")
		f.nodes.Heal()
		time.Sleep(time.Minute)

		for _, box := range []e2bBox{early, late} {
			c.expect("POST "+box.path+"/connect", "", 201, "")
			box.expect("GET /files?path=work", "", 200, "kept")
		}
	})
}

func TestE2BPauseThatRacesWithAConnectHolds(t *testing.T) {
	withWorkers(t, 1, func(f *fixture) {
		c := f.alice.throughE2B()
		box, _ := f.openAllPorts("")
		f.nodes.SetLatency("w1", 5*time.Millisecond)

		for delay := range 10 {
			c.expect("POST "+box.path+"/pause", "", 204, "")
			f.alice.do("POST sandboxes/"+box.id+"/resume", "")

			var pausing sync.WaitGroup
			pausing.Go(func() { c.send("POST "+box.path+"/pause", "") })
			time.Sleep(time.Duration(delay) * 3 * time.Millisecond)
			c.send("POST "+box.path+"/connect", "")
			pausing.Wait()

			if status := f.alice.status(box.id); status.State == "paused" && !status.Sleep {
				f.Error("the paused sandbox would be deleted")
			}
			c.send("POST "+box.path+"/connect", "")
		}
	})
}

func TestE2BSandboxThatIsResumedLateInItsLifeIsSaved(t *testing.T) {
	withService(t, func(f *fixture) {
		c := f.alice.throughE2B()
		connected, _ := f.openAllPorts("")
		visited, _ := f.openAllPorts(autoResume)

		records := table.New[map[string]any](f.node.Store, "/sandbox/sandboxes/alice/")
		for _, box := range []e2bBox{connected, visited} {
			c.expect("POST "+box.path+"/pause", "", 204, "")
			must(records.Update(f.Context(), box.id, func(record *map[string]any) error {
				(*record)["started"] = time.Now().Add(10*time.Second - 24*time.Hour)
				return nil
			}))
		}

		visited.write("work", "kept")
		c.expect("POST "+connected.path+"/connect", "", 201, "")
		time.Sleep(20 * time.Second)
		c.expect("GET "+connected.path, "", 200, `"state":"paused"`)
	})
}

// A sandbox beyond its limit on disk would end again at once.
func TestE2BRescueOfFilesWakesNoSandbox(t *testing.T) {
	withService(t, func(f *fixture) {
		box, _ := f.openAllPorts(autoResume)
		box.write("large", "content")
		f.endSandbox()

		box.expect("GET /files?path=large", "", 200, "content")
		box.expect(fileCall+"Remove", `{"path": "large"}`, 200, "")
		box.expect("GET /health", "", 502, "has ended")
		box.run("true", success)
	})
}

func TestSandboxWhoseDiskWasReplacedDoesNotStartEmpty(t *testing.T) {
	withService(t, func(f *fixture) {
		box, _ := f.openAllPorts(autoResume)
		f.endSandbox()

		rows := table.New[workload.Pod](f.node.Store, f.node.Pods.Prefix())
		must(rows.Update(f.Context(), f.expectPods(1)[0].Key(), func(pod *workload.Pod) error {
			pod.Status.Exit.Reason, pod.Status.Exit.Cause = "ContainerStatusUnknown", "FilesLost"
			return nil
		}))

		box.run("true", "create another")
		f.alice.throughE2B().expect("POST "+box.path+"/connect", "", 412, "has ended")
		f.alice.expect("POST sandboxes/"+box.id+"/start", "", 409, "force")
		f.alice.expect("GET sandboxes/"+box.id, "", 200, "FilesLost")
	})
}

func TestOperatorEmptiesANode(t *testing.T) {
	withWorkers(t, 2, func(f *fixture) {
		f.alice.beginWork(fromPool)
		node := f.alice.status("a").Node

		f.check(f.node.Cordon(f.Context(), node))
		f.alice.do("PUT snapshots/s", `{"sandbox": "a"}`)
		f.alice.do("PUT sandboxes/elsewhere", `{"snapshot": "s"}`)

		var asleep []string
		report := func(key, name string) { asleep = append(asleep, key+"/"+name) }
		f.check(f.service.SleepAllOn(f.Context(), node, report))
		if !slices.Equal(asleep, []string{"alice/a"}) {
			f.Errorf("%q are asleep", asleep)
		}
		if f.service.SleepAllOn(f.Context(), "typo", report) == nil {
			f.Error("a missing node is no error")
		}

		f.check(f.node.Drain(f.Context(), node))
		f.alice.do("POST sandboxes/a/start", "")
		f.alice.expect("GET sandboxes/a/files/work", "", 200, "a day of work")
	})
}

func TestWakingDisplacesOnlySandboxesThatNobodyUses(t *testing.T) {
	withService(t, func(f *fixture) {
		pool := smallPool
		pool.Memory = 600
		f.check(f.service.SetPool(f.Context(), "shell", "shell:1", pool))
		time.Sleep(5 * time.Second)

		f.alice.beginWork(fromPool)
		f.alice.do("POST sandboxes/a/sleep", "")
		must(f.node.Sets.Wait(f.Context(), "sandboxes/shell"))

		f.alice.do("POST sandboxes/a/start", "")
		f.alice.do("POST sandboxes/a/sleep", "")
		f.bob.beginWork(fromPool)

		began := time.Now()
		f.alice.expect("POST sandboxes/a/start", "", 504, "memory")
		if took := time.Since(began); took > 6*time.Second {
			f.Errorf("the answer came after %v", took)
		}

		f.bob.expect("GET sandboxes/a", "", 200, `"running"`)
		f.bob.do("POST sandboxes/a/sleep", "")
		f.alice.do("POST sandboxes/a/start", "")
		f.alice.expect("GET sandboxes/a/files/work", "", 200, "a day of work")
	})
}
