package api_test

import (
	"errors"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/raftstore"
)

func TestPoolKeepsTheOldKindUntilTheSupervisorIsReplaced(t *testing.T) {
	withWorkers(t, 1, func(f *fixture) {
		setLabels := func(labels map[string]string) {
			f.check(f.nodes.Node("w1").SetAttributes(func(a *membership.Attributes) { a.Labels = labels }))
			time.Sleep(time.Second)
		}

		setLabels(map[string]string{"clusterparts.github.io/no-keep-files": "true"})
		f.check(f.service.SetPool(f.Context(), "old", "shell:1", smallPool))
		f.alice.beginWork(`{"pool": "old"}`)
		f.alice.expect("POST sandboxes/a/sleep", "", 501, "v0.4.0")

		const advice = "until node w1 is upgraded and drained"
		f.alice.expect("PUT sandboxes/b", `{"pool": "old", "sleep": true}`, 501, advice)
		f.alice.expect("PUT sandboxes/b", `{"pool": "old", "allow": ["*"]}`, 501, advice)

		f.alice.expect("PUT snapshots/s", `{"sandbox": "a"}`, 200, `"sandbox":"a"`)
		for _, body := range []string{`{"templateID": "s"}`, `{"templateID": "old", "allow_internet_access": false}`} {
			f.alice.throughE2B().expect("POST /v2/sandboxes", body, 501, advice)
		}
		f.expectPods(1)

		scripted := smallPool
		scripted.Start = "true"
		if err := f.service.SetPool(f.Context(), "old", "shell:1", scripted); !errors.Is(err, raftstore.ErrVersion) {
			f.Errorf("a start command gives %v", err)
		}

		f.check(f.service.SetPool(f.Context(), "shell", "shell:1", smallPool))
		if !must(f.node.Sets.Get(f.Context(), "sandboxes/shell")).Value.Pod.KeepFiles {
			f.Error("a pool has gone back to the old kind")
		}

		setLabels(nil)
		f.alice.do("PUT sandboxes/b", `{"pool": "old"}`)
		f.alice.do("POST sandboxes/b/sleep", "")

		f.alice.do("PUT sandboxes/c", `{"snapshot": "s", "sleep": true}`)
		f.alice.expect("GET sandboxes/c/files/work", "", 200, "a day of work")

		f.nodes.Partition("w1")
		time.Sleep(3 * time.Minute)
		f.alice.expect("GET sandboxes/a", "", 404, "has lost its node")
		f.alice.expect("GET sandboxes/c", "", 200, "unreachable")
	})
}
