package scenarios

import (
	"testing"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/raftstore"
)

func TestNodeKeepsMoreHistoryThanAPlainStore(t *testing.T) {
	simulate(t, cluster.LocalConfig{Nodes: 1}, func(s *simulation) {
		store, value := s.Node("n1").Store, make([]byte, 512<<10)
		first := must(store.Put(s.ctx, "/large", value))(t)
		for range 40 {
			must(store.Put(s.ctx, "/large", value))(t)
		}

		must(store.Get(s.ctx, "/large", raftstore.AtRevision(first)))(t)
	})
}
