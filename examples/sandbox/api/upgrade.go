package api

import (
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// upgradePoolTx gives a pool of v0.4.0 the present kind of sandbox, once all nodes can run that kind, and returns the
// pool's template. The sleep that was the main program becomes the start command.
//
// compat: v0.4.0
func (s *Service) upgradePoolTx(tx *raftstore.Tx, name string, set workload.Set) (workload.Pod, error) {
	for _, nodeName := range namesTx(tx, s.node.Nodes.Prefix()) {
		node, err := s.node.Nodes.GetTx(tx, nodeName)
		if err != nil {
			return workload.Pod{}, err
		}

		status := node.Value.Status
		if status.KeepFilesSession != status.Session && (status.State.HasLease() || !status.Worker) {
			return set.Pod, nil
		}
	}

	set = completePool(set, "upgraded")
	return set.Pod, s.node.Sets.PutTx(tx, poolKey(name), set)
}
