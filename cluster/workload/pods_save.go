package workload

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Save stops a pod with KeepFiles, makes an image of its main container's files, and frees its node. Save returns when
// the pod is [Pod.Saved]; saving such a pod does nothing. Neither memory nor volumes are saved. All servers need the
// registry's addon.
//
// A saved pod has that image as its Image, and keeps its key, its labels, and all that it owns. The pod does not
// expire, and [Pods.Restart] starts it on any node. The image is removed after the pod.
//
// Errors: raftstore.ErrNotFound; a *clusterparts.FieldError for a pod that could not have SaveAtExpiry;
// raftstore.ErrConflict if the pod is being deleted, has lost its files, or is restarted meanwhile; the errors of the
// store. If the node is silent or an attempt fails, the error says why. Then, and if ctx ends first, the files stay on
// the node, and the leader keeps trying until Restart or Delete.
func (t *Pods) Save(ctx context.Context, key string) error {
	_, err := t.raw.Update(ctx, key, func(p *Pod) error {
		if err := p.checkKept(); err != nil {
			return err
		}

		v := newValidator("Pod", key)
		v.checkSavable("", p)
		p.askToSave("it is being saved")
		return v.Err()
	})
	if err == nil {
		err = t.awaitRow(ctx, key, (*Pod).judgeSave)
	}
	if err != nil {
		return fmt.Errorf("workload: saving pod %s: %w", key, err)
	}

	return nil
}

// checkKept says why a pod can be neither saved nor restarted.
func (p *Pod) checkKept() error {
	switch {
	case p.Status.Stop == Delete:
		return fmt.Errorf("it is being deleted: %w", raftstore.ErrConflict)
	case !p.isKept():
		return fieldError("Pod", p.Key(), "keepFiles", "must be set, in a pod without a set")
	}
	return nil
}

// askToSave leaves the work to the pod's node, which stops the pod, and then to the leader. After a failed
// attempt, the leader makes the next at once.
func (p *Pod) askToSave(why string) {
	p.Expires = time.Time{}

	isUnderWay := p.Status.Stop == Save && p.Status.Cause != cause.SaveFailed
	if !isUnderWay && !p.hasLeftNode() {
		p.Status.askToStop(Save)
		p.Status.Cause, p.Status.Message = cause.Saving, why
	}
}

// judgeSave returns the outcome of a call of Save, if the call has one yet.
func (p *Pod) judgeSave() (isOver bool, _ error) {
	switch s := &p.Status; {
	case p.Saved():
		return true, nil
	case p.hasLeftNode():
		return true, fmt.Errorf("%s: %w", s.Message, raftstore.ErrConflict)
	case s.Stop != Save:
		return true, fmt.Errorf("it was restarted or deleted meanwhile: %w", raftstore.ErrConflict)
	case s.Cause == cause.SaveFailed || s.Cause == cause.NodeNotReady:
		return true, errors.New(s.Message)
	}

	return false, nil
}
