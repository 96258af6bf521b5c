package api

import (
	"errors"
	"fmt"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// oldSupervisorLabel is on an upgraded node until a drain has replaced its container supervisor.
//
// compat: v0.4.0
const oldSupervisorLabel = "clusterparts.github.io/no-keep-files"

// compat: v0.4.0
var (
	errOldKind = fmt.Errorf("the sandbox is of the kind of v0.4.0, so only a snapshot can save its files: %w",
		errors.ErrUnsupported)
	errOldNode = fmt.Errorf("the sandbox's node or its container supervisor is too old: %w", errors.ErrUnsupported)
)

// needsNewKind is true of all that E2B's clients ask for, since those could run no command on a node of v0.4.0.
//
// compat: v0.4.0
func (s spec) needsNewKind() bool {
	return s.Sleep || s.Visits.AllPorts || slices.Contains(s.Allow, wholeInternet)
}

// refuseOldPoolTx returns an error that names the node for which a pool's upgrade waits.
//
// compat: v0.4.0
func (s *Service) refuseOldPoolTx(tx *raftstore.Tx, pool string) error {
	oldNode, err := s.findOldNodeTx(tx)
	if err != nil {
		return err
	}

	return fmt.Errorf("until node %s is upgraded and drained, pool %s has the sandboxes of v0.4.0, "+
		"which cannot sleep, allow *, or serve E2B's clients: %w", oldNode, pool, errors.ErrUnsupported)
}

// findOldNodeTx returns the name of a node that cannot run the present kind of sandbox, or "".
func (s *Service) findOldNodeTx(tx *raftstore.Tx) (string, error) {
	for _, name := range namesTx(tx, s.node.Nodes.Prefix()) {
		node, err := s.node.Nodes.GetTx(tx, name)
		if err != nil {
			return "", err
		}

		status := node.Value.Status
		isOld := status.KeepFilesSession != status.Session || status.Labels[oldSupervisorLabel] != ""
		if isOld && (status.State.HasLease() || !status.Worker) {
			return name, nil
		}
	}

	return "", nil
}

// upgradePoolTx gives a pool of v0.4.0 the present kind of sandbox, once all nodes can run that kind, and returns the
// pool's template. The sleep that was the main program becomes the start command.
//
// compat: v0.4.0
func (s *Service) upgradePoolTx(tx *raftstore.Tx, name string, set workload.Set) (workload.Pod, error) {
	if oldNode, err := s.findOldNodeTx(tx); err != nil || oldNode != "" {
		return set.Pod, err
	}

	set = withVersion(withKeptFiles(set), "upgraded")
	return set.Pod, s.node.Sets.PutTx(tx, poolKey(name), set)
}

// chooseKindTx gives a pool the sandboxes of v0.4.0 while a node can run no others. No pool goes back to those, since
// its clients count on their files.
//
// compat: v0.4.0
func (s *Service) chooseKindTx(tx *raftstore.Tx, name string, set workload.Set) (workload.Set, error) {
	if stored, err := s.node.Sets.GetTx(tx, poolKey(name)); err == nil && stored.Value.Pod.KeepFiles {
		return withKeptFiles(set), nil
	}

	oldNode, err := s.findOldNodeTx(tx)
	switch {
	case err != nil:
		return set, err
	case oldNode == "":
		return withKeptFiles(set), nil
	case len(set.Pod.Command) > 0:
		return set, fmt.Errorf("a start command needs node %s upgraded and drained: %w", oldNode, raftstore.ErrVersion)
	}

	set.Pod.Command = []string{"sleep", "infinity"}
	return set, nil
}
