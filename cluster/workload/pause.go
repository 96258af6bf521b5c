package workload

import (
	"context"
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

// PauseStatus is the state of a pod that [Pods.Pause] has been called for. Most programs need only [Pod.Paused].
type PauseStatus struct {
	// Placement is the PodStatus.Placement that the request is for. The request means nothing for another.
	Placement uint64 `json:"placement,omitempty"`
	// Generation counts the requests. Wanted is true if the last was Pause, and false if the last was Resume.
	Generation uint64 `json:"generation,omitempty"`
	Wanted     bool   `json:"wanted,omitempty"`

	// Report is written by the pod's node.
	Report PauseReport `json:"report,omitzero"`
}

// PauseReport is what a node says of a pod's pause.
type PauseReport struct {
	// Seen is the Generation of the last request that the node has carried out, or has failed at.
	Seen uint64 `json:"seen,omitempty"`
	// Paused means that the pod's containers are frozen. WouldBeReady means that only the pause keeps the containers
	// from being ready.
	Paused       bool `json:"paused,omitempty"`
	WouldBeReady bool `json:"wouldBeReady,omitempty"`
	// Failure says why the request has failed. Unsupported means that the pod's runner cannot pause the pod.
	Failure     string `json:"failure,omitempty"`
	Unsupported bool   `json:"unsupported,omitempty"`
}

// Paused reports whether the pod is paused, or its node has yet to answer a call of [Pods.Pause]. A pod that stops or
// has finished is not paused.
func (p Pod) Paused() bool {
	s := p.Status.currentPause()
	isAsked := s.Wanted && s.Report.Seen != s.Generation
	return (isAsked || s.Report.Paused) && p.Status.Stop == "" && !p.Finished()
}

// currentPause ignores what a server of an earlier version leaves in the row when the pod moves.
func (s *PodStatus) currentPause() PauseStatus {
	// stored: v0.3.0
	if s.Pause == nil || s.Pause.Placement != s.Placement {
		return PauseStatus{Placement: s.Placement}
	}
	return *s.Pause
}

// Pause freezes all containers of a running pod, and returns when the pod's node has done so. Pausing a paused pod does
// nothing.
//
// A paused pod uses no CPU, and keeps its memory, its connections and its room on the node. The pod is not probed and
// is not ready, so it gets no new traffic from services, and its set counts it as a copy that is not ready. Deadlines
// and expiry go on. A pod that is to stop is resumed for its grace period, and a pod that moves starts unpaused.
//
// Errors: raftstore.ErrNotFound; state.ErrNotRunning; errors.ErrUnsupported if the pod's runner cannot pause, and any
// other failure of the runner, after which the pod runs on;
// raftstore.ErrConflict if a Resume has overtaken the call; the errors of the store. If ctx ends first, the request
// stands until Resume withdraws it.
func (t *Pods) Pause(ctx context.Context, key string) error {
	if err := t.setPaused(ctx, key, true); err != nil {
		return fmt.Errorf("workload: pausing pod %s: %w", key, err)
	}
	return nil
}

// Resume lets a paused pod go on, and returns when the pod's node has done so. A pod that was ready before the pause is
// then ready again. Resuming a pod that is not paused does nothing.
//
// Errors: raftstore.ErrNotFound; state.ErrNotRunning if the pod has no node, stops or has finished; a failure of the
// runner, after which the node keeps trying; raftstore.ErrConflict if a Pause has overtaken the call; the errors of the
// store.
func (t *Pods) Resume(ctx context.Context, key string) error {
	if err := t.setPaused(ctx, key, false); err != nil {
		return fmt.Errorf("workload: resuming pod %s: %w", key, err)
	}
	return nil
}

func (t *Pods) setPaused(ctx context.Context, key string, wanted bool) error {
	var request PauseStatus
	_, err := t.store.Update(ctx, func(tx *raftstore.Tx) error {
		return t.raw.UpdateTx(tx, key, func(p *Pod) (err error) {
			request, err = p.requestPause(wanted)
			return err
		})
	})
	if err != nil || request.Report.Seen == request.Generation {
		return err
	}

	return t.awaitRow(ctx, key, func(p *Pod) (bool, error) { return p.judgePause(request) })
}

// requestPause returns the request to wait for, which may be an earlier one.
func (p *Pod) requestPause(wanted bool) (PauseStatus, error) {
	s := p.Status.currentPause()
	hasStarted := p.Status.Phase == Running || p.Paused()
	if !p.staysOnNode() || wanted && !hasStarted {
		return s, schema.ErrNotRunning
	}

	hasFailed := s.Report.Seen == s.Generation && s.Report.Paused != s.Wanted
	if s.Wanted != wanted || hasFailed {
		s.Generation++
		s.Wanted = wanted
		p.Status.Pause = &s
	}

	return s, nil
}

func (p *Pod) staysOnNode() bool { return p.Status.Node != "" && p.Status.Stop == "" && !p.Finished() }

// judgePause returns the outcome of a request, if the request has one yet.
func (p *Pod) judgePause(request PauseStatus) (isOver bool, _ error) {
	s := p.Status.currentPause()
	isAnswered := s.Report.Seen >= request.Generation

	switch {
	case !p.staysOnNode() || s.Placement != request.Placement:
		return true, schema.ErrNotRunning
	case isAnswered && s.Report.Paused == request.Wanted:
		return true, nil
	case s.Wanted != request.Wanted:
		return true, fmt.Errorf("a later call has asked for the opposite: %w", raftstore.ErrConflict)
	case s.Report.Seen != s.Generation:
		return false, nil
	case s.Report.Unsupported:
		return true, fmt.Errorf("%s: %w", s.Report.Failure, errors.ErrUnsupported)
	}

	return true, fmt.Errorf("node %s: %s", p.Status.Node, s.Report.Failure)
}
