package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/uplink"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/podorigin"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

type (
	// RemoveOptions are the options of [Node.LeaveWith] and [Node.ForgetWith].
	RemoveOptions = state.RemoveOptions
	// LossError means that a node was not removed, because something depends on the node. Nothing was changed.
	LossError = state.LossError
)

// lossOrNil sorts the lists, and returns nil if nothing would be lost.
func lossOrNil(e *LossError) error {
	isEmpty := true
	for _, names := range [][]string{e.Claims, e.Volumes, e.Pods, e.Workers, e.AddonData, e.PodFiles, e.Unreplaced} {
		slices.Sort(names)
		isEmpty = isEmpty && len(names) == 0
	}

	if isEmpty {
		return nil
	}
	return e
}

// CheckLoss returns a *[LossError] if the named node has the only copy of a claim, of a persistent volume or of a
// pod's kept files, or a pod that no other node would replace (see workload.Pod.WaitsForNode and
// LossError.Unreplaced). CheckLoss changes nothing, and an unknown name is no error.
//
// [Node.Forget] and Credentials.Revoke shut a node out whatever claims and volumes it has, since they are the answer to
// a failure or a theft. Call CheckLoss first where a person may have mistaken the node.
//
// Errors: a *[LossError], [ErrNoStore] on a worker, and the errors of the store.
func (n *Node) CheckLoss(ctx context.Context, name string) error {
	return n.server.checkLoss(ctx, name)
}

func (s *server) checkLoss(ctx context.Context, name string) error {
	if s.Store == nil {
		return ErrNoStore
	}
	if name == "" { // the node of all that has none
		return nil
	}

	if err := s.awaitMajority(ctx); err != nil {
		return err
	}

	loss, err := s.findData(ctx, name, s.Store.Revision(), s.hasController)
	if err != nil {
		return err
	}

	if err := s.addPods(ctx, loss); err != nil {
		return err
	}

	return lossOrNil(loss)
}

// findData lists the data and the pods that would leave the cluster with a node, as of a revision or later. It leaves
// out the pods that a drain would save.
func (w *wiring) findData(
	ctx context.Context, name string, rev raftstore.Revision, hasController podorigin.ControllerCheck,
) (*LossError, error) {
	v, err := w.awaitCaches(ctx)
	if err != nil {
		return nil, err
	}

	if err := v.Claims.WaitRevision(ctx, rev); err != nil {
		return nil, fmt.Errorf("cluster: looking for the claims of %s: %w", name, err)
	}
	if err := v.Volumes.WaitRevision(ctx, rev); err != nil {
		return nil, fmt.Errorf("cluster: looking for the volumes of %s: %w", name, err)
	}
	if err := v.Pods.WaitRevision(ctx, rev); err != nil {
		return nil, fmt.Errorf("cluster: looking for the pods of %s: %w", name, err)
	}

	loss := &LossError{Node: name}
	var pods []*workload.Pod
	for _, row := range v.Pods.By(workload.ByNode, name) {
		if row.Value.HoldsFiles() && !row.Value.SaveAtExpiry {
			loss.PodFiles = append(loss.PodFiles, row.Key)
		}
		pods = append(pods, row.Value)
	}

	loss.Unreplaced, err = podorigin.FindLostByEviction(ctx, pods, hasController)
	if err != nil {
		return nil, fmt.Errorf("cluster: %w", err)
	}

	for _, row := range v.Claims.All() {
		if status := row.Value.Status; status.Node == name && !status.Deleting && row.Value.PodUID == "" {
			loss.Claims = append(loss.Claims, row.Key)
		}
	}

	for _, row := range v.Volumes.All() {
		status := row.Value.Status
		isWanted := status.Phase == workload.VolumeBound || status.Phase != workload.VolumeDeleting && !status.Removed
		claim, _ := v.Claims.Get(status.Claim)
		isEphemeral := claim.Value.PodUID != "" && row.Value.DeleteWithClaim
		if row.Value.OnlyNode() == name && isWanted && !isEphemeral {
			loss.Volumes = append(loss.Volumes, row.Key)
		}
	}

	return loss, nil
}

func (s *server) hasController(ctx context.Context, podKey string) (bool, error) {
	return podorigin.HasController(ctx, s.Store, podKey)
}

func (w *worker) hasController(ctx context.Context, podKey string) (bool, error) {
	has, err := uplink.Call(ctx, w.uplink, workerapi.HasController, podKey)

	// compat: v0.8.0. Its servers cannot tell, and no pod is given up on a guess.
	if errors.Is(err, raftstore.ErrVersion) {
		return false, nil
	}

	return has, err
}

// findWaitingPods lists the pods of a node that no other node replaces without that node's word.
func (s *server) findWaitingPods(ctx context.Context, name string) ([]string, error) {
	return s.findPods(ctx, name, (*workload.Pod).WaitsForNode)
}

// addPods adds the pods that wait for a node, and all pods whose files it keeps.
func (s *server) addPods(ctx context.Context, loss *LossError) (err error) {
	loss.Pods, err = s.findWaitingPods(ctx, loss.Node)
	if err != nil {
		return err
	}

	loss.PodFiles, err = s.findPods(ctx, loss.Node, (*workload.Pod).HoldsFiles)
	return err
}

func (s *server) findPods(ctx context.Context, name string, chosen func(*workload.Pod) bool) (pods []string, _ error) {
	v, err := s.awaitCaches(ctx)
	if err != nil {
		return nil, err
	}

	if err := v.Pods.WaitRevision(ctx, s.Store.Revision()); err != nil {
		return nil, fmt.Errorf("cluster: looking for the pods of %s: %w", name, err)
	}

	for _, row := range v.Pods.By(workload.ByNode, name) {
		if chosen(row.Value) {
			pods = append(pods, row.Key)
		}
	}

	return pods, nil
}

// checkNothingIsLost fails if the server has data, or is the only server of a cluster that has workers.
func (s *server) checkNothingIsLost(ctx context.Context) error {
	if !s.hasRow() {
		return nil
	}

	if err := s.awaitMajority(ctx); err != nil {
		return err
	}

	loss, err := s.findData(ctx, s.name, s.Store.Revision(), s.hasController)
	if err != nil {
		return err
	}

	loss.AddonData, err = s.handOverAddonData(ctx)
	if err != nil {
		return err
	}
	if s.parts.Store == nil || s.hasOtherPeers() {
		return lossOrNil(loss)
	}

	for row, err := range s.Nodes.All(ctx) {
		if err != nil {
			return fmt.Errorf("cluster: looking for the workers of %s: %w", s.name, err)
		}
		if row.Value.Status.Worker {
			loss.Workers = append(loss.Workers, row.Key)
		}
	}

	return lossOrNil(loss)
}

// handOverAddonData asks all addons, also after one has failed, since a forced leave goes on.
func (s *server) handOverAddonData(ctx context.Context) (onlyHere []string, _ error) {
	var errs []error
	for _, a := range s.attachedAddons() {
		if a.HandOver == nil {
			continue
		}

		err := retry.CatchPanic(func() error {
			data, err := a.HandOver(ctx)
			onlyHere = append(onlyHere, data...)
			return err
		})
		if err != nil {
			errs = append(errs, fmt.Errorf("cluster: handing over the data of addon %s: %w", a.name, err))
		}
	}

	return onlyHere, errors.Join(errs...)
}

// handOverWhatCanMove is for a forced leave, and describes the data that stays behind. The force may have been meant
// for other data.
func (s *server) handOverWhatCanMove(ctx context.Context) []string {
	onlyHere, err := s.handOverAddonData(ctx)
	if err != nil || len(onlyHere) > 0 {
		s.log.Warn("data of addons leaves the cluster with this server", "data", onlyHere, "error", err)
	}

	if err != nil {
		return append(onlyHere, "the data that the leave has failed to hand over")
	}

	return onlyHere
}

func (w *worker) checkNothingIsLost(ctx context.Context) error {
	if err := w.waitReady(ctx); err != nil {
		return err
	}

	latest, err := w.catchUpWithStore(ctx)
	if err != nil {
		return fmt.Errorf("cluster: asking a server for the claims of %s: %w", w.name, err)
	}

	loss, err := w.findData(ctx, w.name, latest, w.hasController)
	if err != nil {
		return err
	}

	return lossOrNil(loss)
}

// catchUpWithStore returns when the share has all writes that were acknowledged before the call.
func (w *worker) catchUpWithStore(ctx context.Context) (raftstore.Revision, error) {
	// The worker's server may be behind the others, until a read makes it catch up.
	if _, err := w.Nodes.Get(ctx, w.name); err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return 0, err
	}

	latest, err := uplink.Call(ctx, w.uplink, workerapi.Sync, 0)
	if err != nil {
		return 0, err
	}

	return latest, w.uplink.WaitRevision(ctx, latest)
}

// checkNothingDependsOn fails if a node that is to be forgotten has pods that wait for its word, or the only copy of an
// addon's data. A worker may not hear that it was forgotten, even while it is Up.
func (s *server) checkNothingDependsOn(ctx context.Context, name string) error {
	if err := s.awaitMajority(ctx); err != nil {
		return err
	}

	loss := &LossError{Node: name}
	if err := s.addPods(ctx, loss); err != nil {
		return err
	}

	v, err := s.awaitCaches(ctx)
	if err != nil {
		return err
	}
	if err := v.Nodes.WaitRevision(ctx, s.Store.Revision()); err != nil {
		return fmt.Errorf("cluster: reading the row of node %s: %w", name, err)
	}

	node, _ := v.Nodes.Get(name)
	status := node.Value.Status
	if status.State == "" || status.Worker {
		return lossOrNil(loss)
	}

	loss.AddonData, err = s.findOnlyCopies(ctx, name)
	if err != nil {
		return err
	}

	return lossOrNil(loss)
}

func (s *server) findOnlyCopies(ctx context.Context, name string) (onlyThere []string, _ error) {
	for _, a := range s.attachedAddons() {
		if a.FindOnlyCopies == nil {
			continue
		}

		err := retry.CatchPanic(func() error {
			data, err := a.FindOnlyCopies(ctx, name)
			onlyThere = append(onlyThere, data...)
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("cluster: %s stays: looking for the data of addon %s: %w", name, a.name, err)
		}
	}

	return onlyThere, nil
}
