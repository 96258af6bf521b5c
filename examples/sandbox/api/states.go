package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	stateStarting    = "starting"
	stateRunning     = "running"
	statePaused      = "paused"
	stateUnreachable = "unreachable" // its node is silent
	stateEnded       = "ended"       // its processes are gone, and its files stay on its node
	stateSaving      = "saving"
	stateAsleep      = "asleep" // its files are in the registry, and it has no node
)

// reasonFilesLost is the reason of a sandbox that has ended with its node or its disk.
const reasonFilesLost = "FilesLost"

var (
	withProcesses = []string{stateRunning, statePaused}
	withFiles     = []string{stateRunning, statePaused, stateEnded, stateSaving}
)

// Status is what the API shows of a sandbox.
type Status struct {
	Name    string    `json:"name"`
	Pool    string    `json:"pool"`
	State   string    `json:"state"`            // starting, running, paused, unreachable, ended, saving or asleep
	Reason  string    `json:"reason,omitempty"` // one word for why it does not run, such as Evicted
	Message string    `json:"message,omitempty"`
	Node    string    `json:"node,omitempty"`
	Expires time.Time `json:"expires,omitzero"` // zero while it is asleep
	// Unenforced names the limits and guards that the node waives, or cannot enforce.
	Unenforced []string          `json:"unenforced,omitempty"`
	Labels     map[string]string `json:"labels,omitempty"`
	Sleep      bool              `json:"sleep,omitempty"` // at its expiry it is saved, and not deleted
}

func (b sandbox) state() string {
	switch pod := b.pod; {
	case pod.Saved():
		return stateAsleep
	case pod.Status.Phase == workload.Pending && pod.Status.Restarts == 0 && pod.Status.Stop == "":
		return stateStarting // it has no files on a node yet, so the cluster moves it away from a silent one
	case pod.Status.Node != "" && b.nodeState != state.Up:
		return stateUnreachable
	case pod.Status.Stop == workload.Save:
		return stateSaving
	case pod.Finished(), pod.Status.Stop == workload.Fail:
		return stateEnded
	case pod.Paused():
		return statePaused
	case pod.Status.Phase == workload.Running && !pod.Status.Started.IsZero():
		return stateRunning
	case pod.Status.Phase == workload.Running && pod.Status.Exit != nil:
		return stateRunning // its node has stopped it, and is about to report why; calls say that it has just ended
	}

	return stateStarting
}

func (b sandbox) hasLostFiles() bool {
	exit := b.pod.Status.Exit
	return b.pod.Finished() && exit != nil && exit.Cause == reasonFilesLost
}

func (b sandbox) status() Status {
	pod := b.pod.Status
	s := Status{
		Name:       b.Name,
		Pool:       b.Pool,
		State:      b.state(),
		Node:       pod.Node,
		Expires:    b.pod.Expires,
		Unenforced: pod.Unenforced,
		Labels:     b.Spec.Labels,
		Sleep:      b.pod.SaveAtExpiry,
	}

	switch {
	case s.State == stateUnreachable:
		s.Reason, s.Message = "NodeNotReady", "its node does not answer"
		if b.sleeps() {
			s.Message += "; the sandbox goes to sleep when the node is back"
		}
	case b.hasLostFiles():
		s.Reason, s.Message = reasonFilesLost, pod.Exit.Message
	case s.State == stateEnded && pod.Exit != nil:
		s.Reason, s.Message = cmp.Or(pod.Exit.Reason, pod.Exit.Cause), pod.Exit.Message
	case s.State != stateRunning:
		s.Reason, s.Message = pod.Cause, pod.Message
	}

	return s
}

// stateError says that the state of a sandbox does not allow a request.
type stateError struct{ Status }

func (e *stateError) Error() string {
	text := fmt.Sprintf("sandbox %s is %s", e.Name, e.State)
	if e.State == stateEnded {
		text = fmt.Sprintf("sandbox %s has ended", e.Name)
	}

	if e.Message != "" && e.State != statePaused {
		text += ": " + e.Message
	}

	return text
}

// require returns a *stateError if states are given, and the sandbox is in none of them.
func (b sandbox) require(states ...string) error {
	if len(states) > 0 && !slices.Contains(states, b.state()) {
		return &stateError{b.status()}
	}
	return nil
}

func (b sandbox) requireReachable() error {
	if b.state() == stateUnreachable {
		return &stateError{b.status()}
	}
	return nil
}

// explain replaces the error of a call with what has happened to the sandbox, if that is the cause.
func (b sandbox) explain(ctx context.Context, failure error) error {
	if failure == nil || errors.As(failure, new(*stateError)) {
		return failure
	}

	isRefused := errors.Is(failure, state.ErrNotRunning) || errors.Is(failure, session.ErrPaused)
	isOvertaken := errors.Is(failure, raftstore.ErrNotFound) || errors.Is(failure, raftstore.ErrConflict)
	if !isRefused && !isOvertaken && statusOf(failure) < http.StatusServiceUnavailable {
		return failure
	}

	now, err := b.reread(ctx)
	if err != nil {
		return err
	}

	switch status := now.status(); {
	case status.State != stateRunning && (isRefused || status.State != b.state()):
		return &stateError{status}
	case errors.Is(failure, io.ErrUnexpectedEOF): // the cluster has yet to miss the node
		status.State, status.Message = stateUnreachable, "its node does not answer; the request may have taken effect"
		return &stateError{status}
	case errors.Is(failure, state.ErrNotRunning):
		return fmt.Errorf("sandbox %s has just ended, or its node's program restarts: %w", b.Name, state.ErrNotRunning)
	}

	return failure
}
