package orchestrator

import (
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/internal/scale"
)

func TestStatusWarnsOfServersWithoutAdmission(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		nodes, err := cluster.Local(t.Context(), cluster.LocalConfig{Nodes: 3, Workers: 1, InMemory: true})
		if err != nil {
			t.Fatal(err)
		}
		defer nodes.Close()

		n := &Node{Node: nodes.Node("n1")}
		if warning, err := checkAdmission(t.Context(), n); warning != "" || err != nil {
			t.Errorf("with servers of this version, status says %q: %v", warning, err)
		}

		for _, name := range []string{"n2", "n3"} { // an earlier version writes no such key
			if _, err := n.Store.Delete(t.Context(), schema.Admitting+name); err != nil {
				t.Fatal(err)
			}
		}

		const want = "Warning: the pods of Deployments and other sets can pass by webhooks, policies and quotas " +
			"until you have upgraded n2, n3.\n"
		if warning, err := checkAdmission(t.Context(), n); warning != want || err != nil {
			t.Errorf("status says %q: %v", warning, err)
		}
	})
}
