package workload

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

var (
	errStillStopping = errors.New("workload: the pod has not stopped yet")
	errLacksRoom     = errors.New("workload: the pod has given up its room")
	errIsRestored    = errors.New("workload: the pod's row is from a backup")
)

// roomPatience is how long Restart waits for the scheduler, which may have to preempt other pods.
const roomPatience = 15 * time.Second

// Restart starts a pod with KeepFiles again, and sets its Expires; the zero time means never. Use [Pods.Wait] to wait
// for the start. The only option that is allowed is raftstore.If.
//
// A pod that has finished starts on its files, in the room that its node has kept for it, and a save that is under way
// is called off. A pod that holds no files, such as a saved one, starts from its Image once any node has room. Either
// may get other addresses. Restart waits for a pod that is stopping. Of a pod that runs, it only sets the expiry.
//
// After a failed save the node keeps no room for the pod, and Restart waits up to 15 s for the scheduler to find some.
//
// Errors: raftstore.ErrNotFound; a *clusterparts.FieldError for a pod without KeepFiles or of a set, and for a year
// beyond 9999; raftstore.ErrConflict if the pod is being deleted, or the node with its files is silent, drained or
// full; [ErrRejoining]; the errors of the store.
func (t *Pods) Restart(
	ctx context.Context, key string, expires time.Time, opts ...raftstore.WriteOption,
) (raftstore.Revision, error) {
	var giveUp time.Time
	haveNodesRejoined := false
	for {
		rev, err := t.store.Update(ctx, func(tx *raftstore.Tx) error {
			return t.raw.UpdateTx(tx, key, func(p *Pod) error {
				if p.mayStartOutdated() && !haveNodesRejoined {
					return errIsRestored
				}
				return t.restartTx(tx, p, expires)
			})
		}, opts...)
		if err == nil {
			return rev, nil
		}

		if errors.Is(err, errStillStopping) {
			err = t.awaitRow(ctx, key, (*Pod).judgeStop)
		} else if errors.Is(err, errLacksRoom) {
			giveUp = cmp.Or(giveUp, time.Now().Add(roomPatience))
			err = t.askForRoom(ctx, key, giveUp, opts)
		} else if errors.Is(err, errIsRestored) { // within the transaction, each change of a node would repeat it
			err = t.checkRejoined(ctx)
			haveNodesRejoined = err == nil
		}
		if err != nil {
			return 0, fmt.Errorf("workload: restarting pod %s: %w", key, err)
		}
	}
}

// judgeStop ends the wait for a pod that stops.
func (p *Pod) judgeStop() (isOver bool, _ error) {
	switch s := &p.Status; {
	case p.Finished() || s.Stop == "" || s.Stop == Delete:
		return true, nil
	case s.Cause == cause.NodeNotReady:
		return true, fmt.Errorf("%s: %w", s.Message, raftstore.ErrConflict)
	}
	return false, nil
}

// askForRoom returns nil once the request is granted, or void: each failed save releases the room anew.
func (t *Pods) askForRoom(ctx context.Context, key string, giveUp time.Time, opts []raftstore.WriteOption) error {
	var node string
	_, err := t.store.Update(ctx, func(tx *raftstore.Tx) error {
		return t.raw.UpdateTx(tx, key, func(p *Pod) error {
			node = p.Status.Node
			if p.Status.Room != "" {
				p.Status.Room = schema.RoomWanted
			}
			return nil
		})
	}, opts...)
	if err != nil {
		return fmt.Errorf("asking for room: %w", err)
	}

	waiting, cancel := context.WithDeadline(ctx, giveUp)
	defer cancel()

	err = t.awaitRow(waiting, key, func(p *Pod) (bool, error) { return p.Status.Room != schema.RoomWanted, nil })
	if err != nil && waiting.Err() != nil && ctx.Err() == nil {
		return fmt.Errorf("node %s has its files, and no room for it; save the pod first: %w",
			node, raftstore.ErrConflict)
	}

	return err
}

func (t *Pods) restartTx(tx *raftstore.Tx, p *Pod, expires time.Time) error {
	if err := p.checkKept(); err != nil {
		return err
	}
	if err := p.setExpires(expires); err != nil {
		return err
	}

	before, holdsFiles := p.Status, p.HoldsFiles()
	if !p.Finished() && before.Stop == "" {
		return nil
	}
	if !p.Finished() {
		return errStillStopping
	}

	p.Debug = nil // they would run again
	p.Status = PodStatus{
		Created: before.Created,
		Serial:  tx.Revision(),
		Held:    before.Held,
		Resize:  before.Resize.afterMove(),
		Written: before.Written,
		Taken:   before.Taken,
	}
	if !holdsFiles {
		tx.Delete(placementPrefix + p.Key())
		return nil
	}

	return t.placeOnFilesTx(tx, p, &before)
}

// placeOnFilesTx keeps the Serial, by which the node knows the files. The new Placement fences the earlier life.
func (t *Pods) placeOnFilesTx(tx *raftstore.Tx, p *Pod, before *PodStatus) error {
	switch node, _ := readNodeTx(tx, before.Node); {
	case node.isSilent():
		return fmt.Errorf("node %s has its files, and does not answer: %w", before.Node, raftstore.ErrConflict)
	case node.isDraining():
		return fmt.Errorf("node %s has its files, and is drained; save the pod first: %w",
			before.Node, raftstore.ErrConflict)
	case before.Room != "":
		return errLacksRoom
	}

	s := &p.Status
	s.Serial, s.Node, s.Device = before.Serial, before.Node, before.Device
	s.Placement = tx.Revision()
	s.Waited = max(time.Since(s.Created), 0).Truncate(time.Second)
	s.Restarts = before.Restarts + 1

	for _, name := range p.Claims {
		if err := t.claims.BindTx(tx, p.Namespace+"/"+name, s.Node); err != nil {
			return err
		}
	}

	fence := p.PlacementFence()
	tx.Put(fence.Key, fence.Bytes)
	return nil
}
