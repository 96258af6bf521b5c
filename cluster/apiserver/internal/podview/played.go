package podview

import (
	"cmp"
	"time"

	corev1 "k8s.io/api/core/v1"

	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// BelieveClients makes the sets go by the statuses that clients write to their pods. It is for a cluster without nodes,
// where a test plays the kubelet. Call it before the view is used.
func (p *Pods) BelieveClients(store *raftstore.Store) {
	p.view.played = keys.Unchecked[workload.Pod](store, keys.Pods)
}

// putPlayedStatus reports a client's status to the row, as a node would, and writes the side row.
func (v *view) putPlayedStatus(tx *raftstore.Tx, s *stored, pod *corev1.Pod) error {
	err := v.played.UpdateTx(tx, s.Key(), func(p *workload.Pod) error {
		followPlayedStatus(p, &pod.Status)
		s.written.Status = &pod.Status
		s.written.StatusOf = markStatus(&p.Status)
		return nil
	})
	if err != nil {
		return err
	}

	putSide(tx, pod.ObjectMeta, s.written)
	return nil
}

func followPlayedStatus(p *workload.Pod, written *corev1.PodStatus) {
	if p.Finished() {
		return
	}

	s := &p.Status
	now := time.Now().UTC()
	switch written.Phase {
	case corev1.PodRunning:
		s.Phase = workload.Running
	case corev1.PodSucceeded:
		s.Phase = workload.Succeeded
		s.Exit = &workload.Exit{Time: now}
	case corev1.PodFailed:
		s.Phase = workload.Failed
		s.Exit = &workload.Exit{Time: now, Code: findExitCode(written), Message: written.Message}
	}

	at := indexOfCondition(written.Conditions, corev1.PodReady)
	wasReady := s.Ready
	s.Ready = at >= 0 && written.Conditions[at].Status == corev1.ConditionTrue && !p.Finished()
	if s.Ready && !wasReady {
		s.ReadySince = cmp.Or(written.Conditions[at].LastTransitionTime.Time, now)
	}
}

// findExitCode returns the code of the first container that has failed, or 1.
func findExitCode(written *corev1.PodStatus) int {
	for _, c := range written.ContainerStatuses {
		if end := c.State.Terminated; end != nil && end.ExitCode != 0 {
			return int(end.ExitCode)
		}
	}
	return 1
}
