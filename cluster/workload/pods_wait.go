package workload

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/raftstore"
)

// PodEndedError means that a pod will not become ready, because the pod has finished or is being stopped for good.
type PodEndedError struct {
	Key    string    // namespace/name
	Status PodStatus // Phase, Stop and Exit say how the pod has ended
}

func (e *PodEndedError) Error() string {
	how := "has failed"
	switch {
	case e.Status.Stop == Delete:
		how = "is being deleted"
	case e.Status.Stop == Save || e.Status.Cause == cause.Saved:
		return "workload: pod " + e.Key + " does not run: " + e.Status.Message
	case e.Status.Phase == Succeeded:
		how = "has succeeded"
	}

	return "workload: pod " + e.Key + " " + how + e.Status.describeCauses()
}

// Wait waits until a pod is ready and is not about to stop, and returns the pod. Wait keeps waiting while the pod has
// no node, is restarted or moves, so give ctx a deadline.
//
// Errors: a *PodEndedError if the pod has finished or is being deleted; raftstore.ErrNotFound if the pod does not exist
// or is removed meanwhile, even if another pod takes its key; the error of ctx, together with what the pod is waiting
// for; the errors of the store. With an error, the pod is the last version that Wait has seen.
func (t *Pods) Wait(ctx context.Context, key string) (Pod, error) {
	first, err := t.store.Get(ctx, podPrefix+key)
	if err != nil {
		return Pod{}, fmt.Errorf("workload: waiting for pod %s: %w", key, err)
	}

	p, err := decodeAwaitedPod(key, first)
	if err != nil || p.isHealthy() {
		return p, err
	}

	exists := false
	for ev, err := range t.store.Watch(ctx, raftstore.Range{From: first.Key, To: first.Key + "\x00"}) {
		switch {
		case err != nil:
			return p, fmt.Errorf("workload: waiting for pod %s (%s): %w", key, p.Status.describeWait(), err)
		case ev.Op == clusterparts.Put && ev.Value.Create == first.Create:
			exists = true
			p, err = decodeAwaitedPod(key, ev.Value)
			if err != nil || p.isHealthy() {
				return p, err
			}
		case ev.Op == clusterparts.Reset:
			exists = false
		case ev.Op == clusterparts.Put || ev.Op == clusterparts.Delete || !exists:
			return p, fmt.Errorf("workload: pod %s was removed: %w", key, raftstore.ErrNotFound)
		}
	}

	return p, clusterparts.ErrWatchEnded
}

// awaitRow gives judge each version of a pod's row, and returns judge's error once the wait is over.
func (t *Pods) awaitRow(ctx context.Context, key string, judge func(*Pod) (isOver bool, _ error)) error {
	exists := false
	for ev, err := range t.store.Watch(ctx, raftstore.Range{From: podPrefix + key, To: podPrefix + key + "\x00"}) {
		switch {
		case err != nil:
			return fmt.Errorf("waiting for its node: %w", err)
		case ev.Op == clusterparts.Put:
			exists = true

			var p Pod
			if err := json.Unmarshal(ev.Value.Value, &p); err != nil {
				return fmt.Errorf("decoding its row: %w", err)
			}
			if isOver, err := judge(&p); isOver {
				return err
			}
		case ev.Op == clusterparts.Reset:
			exists = false
		case ev.Op == clusterparts.Delete || !exists:
			return raftstore.ErrNotFound
		}
	}

	return clusterparts.ErrWatchEnded
}

// decodeAwaitedPod also fails for a pod that cannot become ready.
func decodeAwaitedPod(key string, row raftstore.KV) (p Pod, _ error) {
	if err := json.Unmarshal(row.Value, &p); err != nil {
		return Pod{}, fmt.Errorf("workload: decoding pod %s: %w", key, err)
	}

	runsAgain := p.Status.Stop == Move && p.Origin.Kind == "" // even if it has finished: see Release
	if !p.isActive() && !runsAgain || p.Status.Stop == Save {
		return p, &PodEndedError{Key: key, Status: p.Status}
	}

	return p, nil
}

func (s *PodStatus) describeWait() string {
	switch {
	case s.Node == "":
		return "it has no node" + s.describeCauses()
	case s.Stop == Move:
		return "it is leaving " + s.Node + s.describeCauses()
	}

	return fmt.Sprintf("it is %s on %s, and not ready%s", s.Phase, s.Node, s.describeCauses())
}

// describeCauses returns "", or a text that continues a sentence about the pod.
func (s *PodStatus) describeCauses() (text string) {
	for _, part := range []string{s.Reason, s.Message} {
		if part != "" {
			text += ": " + part
		}
	}

	if s.Exit != nil {
		text += fmt.Sprintf("; its last run ended with code %d", s.Exit.Code)
		if s.Exit.Message != "" {
			text += ": " + s.Exit.Message
		}
	}

	return text
}
