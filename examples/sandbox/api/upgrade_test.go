package api_test

import (
	"testing"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestStoredPoolOfTheOldKindIsUpgradedByItsFirstUse(t *testing.T) {
	withWorkers(t, 1, func(f *fixture) {
		pod := workload.Pod{Image: "shell:1", Command: []string{"sleep", "infinity"}, Restart: workload.Never}
		must(f.node.Sets.Put(f.Context(), "sandboxes/old", workload.Set{Pool: &workload.Pool{Buffer: 1}, Pod: pod}))

		f.alice.do("PUT sandboxes/a", `{"pool": "old"}`)
		f.alice.do("POST sandboxes/a/sleep", "")

		if !must(f.node.Sets.Get(f.Context(), "sandboxes/old")).Value.Pod.KeepFiles {
			f.Error("the pool is still of the old kind")
		}
	})
}
