package state

import (
	"fmt"
	"strings"
)

// RemoveOptions are the options of cluster.Node.LeaveWith, and of ForgetWith of a node or a client.
type RemoveOptions struct {
	// Force removes the node although the call would fail with a [LossError]. Force never overrides the check of the
	// majority.
	Force bool
}

// LossError means that a node was not removed, because something depends on the node. Nothing was changed. A LossError
// matches [ErrNodeInUse]. Each list is sorted.
type LossError struct {
	Node    string
	Claims  []string // namespace/name of the claims whose directories are on the node
	Volumes []string // the persistent volumes that only the node can reach
	Pods    []string // namespace/name of the pods that may still run on the node, and must never run twice
	Workers []string // the workers that have no other server

	// AddonData describes the data of addons, such as images, that no other running server has or takes.
	AddonData []string
	// PodFiles has namespace/name of the pods whose files the node keeps: see workload.Pod.KeepFiles.
	PodFiles []string
	// Unreplaced has namespace/name of the pods that a drain would delete, and that nothing would replace: those with
	// workload.Pod.DeleteOnEviction that have neither a set nor a controller, such as taken pods.
	Unreplaced []string
}

func (e *LossError) Error() string {
	var reasons []string
	for _, kind := range []struct {
		format string
		names  []string
	}{
		{"it has the only copy of the claims %s", e.Claims},
		{"it has the only copy of the persistent volumes %s", e.Volumes},
		{"it has the only copy of the files of the pods %s", e.PodFiles},
		{"it has the only copy of %s", e.AddonData},
		{"it may still run the pods %s, which would then run twice", e.Pods},
		{"it is the only server of the workers %s", e.Workers},
	} {
		if len(kind.names) > 0 {
			reasons = append(reasons, fmt.Sprintf(kind.format, listFirstNames(kind.names)))
		}
	}

	if len(e.Unreplaced) > 0 { // all of them, since each is somebody's own
		reasons = append(reasons, "nothing would replace the pods "+strings.Join(e.Unreplaced, ", "))
	}

	return fmt.Sprintf("cluster: %s stays: %s", e.Node, strings.Join(reasons, "; "))
}

// Unwrap returns [ErrNodeInUse].
func (*LossError) Unwrap() error { return ErrNodeInUse }

func listFirstNames(names []string) string {
	const most = 5
	if len(names) <= most {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
}
