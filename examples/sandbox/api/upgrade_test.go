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
	})
}
