package podview

import (
	"cmp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// In Kubernetes a finished pod has nothing left to lose, so people and tools delete such pods without looking. They
// find them by any phase but Running, by the state of the containers, or by words such as "Completed", "Error",
// "Evicted" and "Failed" in kubectl's table. A pod that keeps files can run again, and its deletion deletes the files
// and the saves. So it is shown like a pod between two runs. Quotas and the scheduler go by the row.

// The reasons of a pod that keeps files and does not run, besides the causes that [findKeptReason] passes on.
const (
	reasonStopped    = "Stopped"
	reasonUnsaved    = "Unsaved"
	reasonRestarting = "Restarting"
)

// showKeptPod keeps a pod with its user's files from looking finished, whatever status a client has written.
func showKeptPod(p *workload.Pod, status *corev1.PodStatus) {
	if !p.KeepFiles || p.Origin.Kind != "" {
		return
	}

	isDeleted := p.Status.Stop == workload.Delete
	if p.Finished() && !isDeleted {
		showStopped(p, status)
	} else if isRestarted(p) && status.Phase == corev1.PodPending {
		status.Phase = corev1.PodRunning
		status.Reason = reasonRestarting
	}

	if reason := findKeptReason(p.Status.Cause); reason != "" {
		status.Reason, status.Message = reason, p.Status.Message
	}
}

// isRestarted reports whether a pod starts on the files of an earlier run, or on a save.
func isRestarted(p *workload.Pod) bool {
	return p.Status.Restarts > 0 || strings.Contains(p.Image, keys.SavedPods)
}

// findKeptReason returns "" unless the cause says more about a pod that keeps files than the state of its container.
func findKeptReason(code string) string {
	switch code {
	case cause.SaveFailed:
		return reasonUnsaved
	case cause.NodeNotReady, cause.Saving, cause.Saved, cause.FilesLost:
		return code
	}
	return ""
}

// showStopped has the containers' exits as their last states.
func showStopped(p *workload.Pod, status *corev1.PodStatus) {
	status.Phase = corev1.PodRunning
	status.Reason = reasonStopped
	status.Message = cmp.Or(status.Message, "it has ended, and keeps its files until it is deleted")
	status.PodIP, status.PodIPs = "", nil // another pod may have them by now

	status.Conditions = slices.Clone(status.Conditions) // it may be a client's, which is shared
	for i := range status.Conditions {
		if c := &status.Conditions[i]; c.Reason == "PodCompleted" || c.Reason == "PodFailed" {
			c.Reason = reasonStopped
		}
	}

	waiting := &corev1.ContainerStateWaiting{Reason: cmp.Or(findKeptReason(p.Status.Cause), reasonStopped)}
	status.ContainerStatuses = slices.Clone(status.ContainerStatuses)
	for i := range status.ContainerStatuses {
		if c := &status.ContainerStatuses[i]; c.State.Terminated != nil {
			c.LastTerminationState = c.State
			c.State = corev1.ContainerState{Waiting: waiting}
		}
	}
}
