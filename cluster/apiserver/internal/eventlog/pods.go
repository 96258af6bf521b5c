package eventlog

import (
	"context"
	"encoding/json"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/podevents"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/raftstore"
)

// The events of a pod's containers come from the pod's node. The others follow from the pod's row.

// maxOfContainers bounds the events of containers that wait for a write with room.
const maxOfContainers = 10 * maxPerWrite

// Programs select events by the names of Kubernetes' own components.
var (
	fromScheduler      = corev1.EventSource{Component: corev1.DefaultSchedulerName}
	fromNodeController = corev1.EventSource{Component: "node-controller"}
)

func fromKubelet(node string) corev1.EventSource {
	return corev1.EventSource{Component: "kubelet", Host: node}
}

func referToPod(key, uid string) corev1.ObjectReference {
	name := kube.ParseName(key)
	return corev1.ObjectReference{
		APIVersion: "v1", Kind: "Pod", Namespace: name.Namespace, Name: name.Name, UID: types.UID(uid),
	}
}

// followContainers takes the batches that the servers write for their own pods and their workers'.
func (w *recorder) followContainers(ctx context.Context) error {
	for batch, err := range w.Store.History(ctx, raftstore.Range{Prefix: schema.PodEvents}, w.Store.Revision()+1) {
		if err != nil {
			return err
		}

		for _, change := range batch.Changes {
			var told []podevents.Event
			if json.Unmarshal(change.KV.Value, &told) == nil {
				w.queueOfContainers(told)
			}
		}
	}

	return clusterparts.ErrWatchEnded
}

func (w *recorder) queueOfContainers(told []podevents.Event) {
	w.mu.Lock()
	defer w.mu.Unlock()

	for _, e := range told {
		if e.Warning && len(w.due.containerWarnings) < maxPerWrite {
			w.due.containerWarnings = append(w.due.containerWarnings, e)
		} else if len(w.ofContainers) < maxOfContainers {
			w.ofContainers = append(w.ofContainers, e)
		}
	}

	chans.Signal(w.wake)
}

// takeOfContainers returns the oldest events that wait, and asks for another write if some are left.
func (w *recorder) takeOfContainers(limit int) (taken []podevents.Event) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if len(w.ofContainers) <= limit {
		taken, w.ofContainers = w.ofContainers, nil
		return taken
	}

	taken, w.ofContainers = w.ofContainers[:limit], w.ofContainers[limit:]
	chans.Signal(w.wake)
	return taken
}

func translateContainerEvent(told podevents.Event) record {
	about := referToPod(told.Pod, told.UID)
	about.FieldPath = told.FieldPath

	return record{
		About:   about,
		Time:    told.Time,
		Reason:  told.Reason,
		Message: told.Message,
		Warning: told.Warning,
		Source:  fromKubelet(told.Node),
		Repeats: max(told.Count-1, 0),
	}
}

// isWorthStoring is false for the changes of a row that Kubernetes has no event for, or that the pod's node tells.
func isWorthStoring(seen state.Event) bool {
	switch seen.Reason {
	case "Deleted", "Ready", "Started", "Succeeded":
		return false
	case "Placed": // another scheduler writes its own
		return seen.Cause != cause.OtherScheduler
	case "Failed":
		return slices.Contains([]string{"", cause.Rejected, cause.DeadlineExceeded}, seen.Cause)
	case "Stopping": // the node does not know why
		return slices.Contains([]string{cause.Preempted, cause.Evicted, cause.Changed, cause.Expired}, seen.Cause)
	case "Restarted", events.ImagePullBackOff, events.FailedMount:
		return false
	case "NotReady":
		return seen.Cause == cause.NodeNotReady
	}

	return seen.Object != ""
}

func translatePodEvent(key string, seen state.Event) record {
	e := record{
		About:   referToPod(key, seen.UID),
		Time:    seen.Time,
		Reason:  seen.Reason,
		Warning: seen.Warning,
		Source:  fromKubelet(seen.Node),
	}

	if seen.Reason == "Placed" { // programs look for these words
		e.Source, e.Reason = fromScheduler, "Scheduled"
		e.Message = "Successfully assigned " + key + " to " + seen.Node
		return e
	}

	e.Message = events.Shorten(seen.Message)

	switch code := cause.OrEarlier(seen.Cause, seen.Message); {
	case seen.Reason == "Unschedulable":
		e.Source, e.Reason = fromScheduler, "FailedScheduling"
	case seen.Reason == "Stopping" && code == cause.Preempted:
		e.Source, e.Reason = fromScheduler, "Preempted"
	case seen.Reason == "Stopping":
		e.Source = corev1.EventSource{}
	case seen.Reason == "Failed" && code == cause.DeadlineExceeded:
		e.Reason, e.Warning = "DeadlineExceeded", false
	case seen.Reason == "NotReady" && code == cause.NodeNotReady:
		e.Source, e.Reason = fromNodeController, "NodeNotReady"
	}

	return e
}
