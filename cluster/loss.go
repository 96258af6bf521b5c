package cluster

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// RemoveOptions are the options of [Node.LeaveWith] and [Node.ForgetWith].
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
}

func (e *LossError) Error() string {
	var reasons []string
	for _, kind := range []struct {
		format string
		names  []string
	}{
		{"it has the only copy of the claims %s", e.Claims},
		{"it has the only copy of the persistent volumes %s", e.Volumes},
		{"it may still run the pods %s, which would then run twice", e.Pods},
		{"it is the only server of the workers %s", e.Workers},
	} {
		if len(kind.names) > 0 {
			reasons = append(reasons, fmt.Sprintf(kind.format, listFirstNames(kind.names)))
		}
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

// orNil returns nil if nothing would be lost.
func (e *LossError) orNil() error {
	isEmpty := true
	for _, names := range [][]string{e.Claims, e.Volumes, e.Pods, e.Workers} {
		slices.Sort(names)
		isEmpty = isEmpty && len(names) == 0
	}

	if isEmpty {
		return nil
	}
	return e
}

// findOwnData lists the data that would leave the cluster with this node, as of a revision or later.
func (w *wiring) findOwnData(ctx context.Context, rev raftstore.Revision) (*LossError, error) {
	v, err := w.awaitCaches(ctx)
	if err != nil {
		return nil, err
	}

	if err := v.Claims.WaitRevision(ctx, rev); err != nil {
		return nil, fmt.Errorf("cluster: looking for the claims of %s: %w", w.name, err)
	}
	if err := v.Volumes.WaitRevision(ctx, rev); err != nil {
		return nil, fmt.Errorf("cluster: looking for the volumes of %s: %w", w.name, err)
	}

	loss := &LossError{Node: w.name}
	for _, row := range v.Claims.All() {
		if status := row.Value.Status; status.Node == w.name && !status.Deleting {
			loss.Claims = append(loss.Claims, row.Key)
		}
	}

	for _, row := range v.Volumes.All() {
		if volume := row.Value; volume.Node == w.name && !volume.Status.Removed {
			loss.Volumes = append(loss.Volumes, row.Key)
		}
	}

	return loss, nil
}

// checkNothingIsLost fails if the server has data, or is the only server of a cluster that has workers.
func (s *server) checkNothingIsLost(ctx context.Context) error {
	if !s.hasRow() {
		return nil
	}

	if err := s.awaitMajority(ctx); err != nil {
		return err
	}

	loss, err := s.findOwnData(ctx, s.Store.Revision())
	if err != nil {
		return err
	}
	if s.parts.Store == nil || s.hasOtherPeers() {
		return loss.orNil()
	}

	for row, err := range s.Nodes.All(ctx) {
		if err != nil {
			return fmt.Errorf("cluster: looking for the workers of %s: %w", s.name, err)
		}
		if row.Value.Status.Worker {
			loss.Workers = append(loss.Workers, row.Key)
		}
	}

	return loss.orNil()
}

func (w *worker) checkNothingIsLost(ctx context.Context) error {
	if err := w.waitReady(ctx); err != nil {
		return err
	}

	loss, err := w.findOwnData(ctx, w.share.Revision())
	if err != nil {
		return err
	}

	return loss.orNil()
}

// checkNoPodRunsTwice fails if a node that is to be forgotten has pods that wait for its word. A worker may not hear
// that it was forgotten, even while it is Up.
func (s *server) checkNoPodRunsTwice(ctx context.Context, name string) error {
	if err := s.awaitMajority(ctx); err != nil {
		return err
	}

	v, err := s.awaitCaches(ctx)
	if err != nil {
		return err
	}

	if err := v.Pods.WaitRevision(ctx, s.Store.Revision()); err != nil {
		return fmt.Errorf("cluster: looking for the pods of %s: %w", name, err)
	}

	// A running server is refused for another reason, which no force overrides.
	if row, _ := v.Nodes.Get(name); !row.Value.Status.Worker && row.Value.Status.State.HasLease() {
		return nil
	}

	loss := &LossError{Node: name}
	for _, row := range v.Pods.By(workload.ByNode, name) {
		if row.Value.WaitsForNode() {
			loss.Pods = append(loss.Pods, row.Key)
		}
	}

	return loss.orNil()
}
