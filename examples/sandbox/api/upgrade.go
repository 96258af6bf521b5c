package api

import (
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// stored: v0.4.0
var errOldKind = fmt.Errorf("the sandbox is of the kind of v0.4.0, so only a snapshot can save its files: %w",
	errors.ErrUnsupported)

// upgradePoolTx gives a pool of v0.4.0 the present kind of sandbox, and returns the pool's template. The sleep that was
// the main program becomes the start command.
//
// stored: v0.4.0
func (s *Service) upgradePoolTx(tx *raftstore.Tx, name string, set workload.Set) (workload.Pod, error) {
	set = withVersion(withKeptFiles(set), "upgraded")
	return set.Pod, s.node.Sets.PutTx(tx, poolKey(name), set)
}
