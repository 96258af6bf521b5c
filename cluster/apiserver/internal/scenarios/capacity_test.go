package scenarios

import (
	"errors"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/membership"
)

func TestCapacityCountsWhatANodeWithholds(t *testing.T) {
	runScriptedPods(t, 1, func(t *testing.T, c *servertest.Cluster) {
		node := c.Nodes()[0]
		offer := func(a *membership.Attributes) { a.Resources = map[string]int64{"cards": 3} }
		if err := errors.Join(node.SetAttributes(offer), node.Internals().SetWithheld("cards", 1)); err != nil {
			t.Fatal(err)
		}

		c.Await(nodesAt+"/"+node.Name(), "status.capacity.cards", "4")
		c.Await(nodesAt+"/"+node.Name(), "status.allocatable.cards", "3")
	})
}
