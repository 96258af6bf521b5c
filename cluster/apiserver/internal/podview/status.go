package podview

import (
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/clientstatus"
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// describeStatus returns what follows from the row alone.
func describeStatus(p *workload.Pod) *corev1.PodStatus {
	if p.Status.Outcome != "" && isGoing(p) {
		p = new(*p)
		p.Status.Phase = p.Status.Outcome
	}

	if len(p.ReadinessGates) > 0 {
		return describeGatedStatus(p)
	}
	return describeNodeReport(p)
}

// describeNodeReport takes the pod's readiness for that of its containers.
func describeNodeReport(p *workload.Pod) *corev1.PodStatus {
	s := &p.Status
	out := &corev1.PodStatus{Phase: corev1.PodPending}
	if s.Node == "" {
		describeUnplaced(p, out)
		return out
	}

	placed := s.Created.Add(s.Waited)
	out.StartTime = &metav1.Time{Time: placed}
	for _, addr := range s.Addrs {
		out.PodIPs = append(out.PodIPs, corev1.PodIP{IP: addr.String()})
		out.PodIP = out.PodIPs[0].IP
	}

	incomplete, unready := describeContainers(p, out)
	hasNotRun := func(c corev1.ContainerStatus) bool {
		return c.State.Waiting != nil && c.LastTerminationState.Terminated == nil
	}

	if p.Finished() {
		out.Phase = corev1.PodPhase(s.Phase)
	} else if !slices.ContainsFunc(out.ContainerStatuses, hasNotRun) {
		out.Phase = corev1.PodRunning
	}

	if s.Phase == workload.Failed && isNodesDecision(s.Exit) {
		out.Reason, out.Message = s.Exit.Reason, s.Exit.Message
	} else if len(s.Unenforced) > 0 {
		out.Message = "it runs without " + strings.Join(s.Unenforced, ", ")
	}

	initialized := newCondition(corev1.PodInitialized, incomplete == nil, placed)
	ready := describeReadiness(p, unready, placed)
	if incomplete != nil {
		initialized.Reason = "ContainersNotInitialized"
		initialized.Message = fmt.Sprint("containers with incomplete status: ", incomplete)
	} else if s.Phase == workload.Succeeded {
		initialized.Reason = "PodCompleted"
	}

	containersReady := ready
	containersReady.Type = corev1.ContainersReady

	out.Conditions = []corev1.PodCondition{
		newCondition(corev1.PodReadyToStartContainers, len(s.Addrs) > 0 && !p.Finished(), placed),
		initialized, ready, containersReady, newCondition(corev1.PodScheduled, true, placed),
	}
	if s.Evicted {
		out.Conditions = append(out.Conditions, describeDisruption(s))
	}

	return out
}

// isNodesDecision reports whether the reason and the message of an exit are about the pod, and not about a container.
func isNodesDecision(exit *workload.Exit) bool {
	if exit == nil {
		return false
	}
	return exit.Reason == "DeadlineExceeded" || exit.Reason == "Evicted" ||
		exit.Cause == cause.Evicted || exit.Cause == cause.Rejected
}

func describeDisruption(s *workload.PodStatus) corev1.PodCondition {
	c := newCondition(corev1.DisruptionTarget, true, s.Stopping)
	c.Reason, c.Message = "Evicted", s.Message

	switch code := cause.OrEarlier(s.Cause, s.Message); {
	case code == cause.EvictedByAPI:
		c.Reason = "EvictionByEvictionAPI"
	case code == cause.Preempted:
		c.Reason = corev1.PodReasonPreemptionByScheduler
	case s.Exit != nil && s.Exit.Cause == cause.Evicted:
		c.Reason, c.Message = corev1.PodReasonTerminationByKubelet, s.Exit.Message
		c.LastTransitionTime.Time = s.Exit.Time
	}

	return c
}

func describeUnplaced(p *workload.Pod, out *corev1.PodStatus) {
	c := newCondition(corev1.PodScheduled, false, p.Status.Created)
	c.Reason = corev1.PodReasonUnschedulable
	c.Message = p.Status.Message
	if len(p.Gates) > 0 {
		c.Reason = corev1.PodReasonSchedulingGated
		c.Message = "it waits for its gates: " + strings.Join(p.Gates, ", ")
	}

	out.NominatedNodeName = p.Status.Nomination.Node
	if c.Message != "" && out.NominatedNodeName == "" && !p.Finished() { // or autoscalers would add a node for the pod
		out.Conditions = []corev1.PodCondition{c}
	}

	if p.Finished() {
		out.Phase = corev1.PodPhase(p.Status.Phase)
	}
}

func describeReadiness(p *workload.Pod, unready []string, placed time.Time) corev1.PodCondition {
	s := &p.Status
	if s.Ready {
		return newCondition(corev1.PodReady, true, s.ReadySince)
	}

	c := newCondition(corev1.PodReady, false, placed)
	if s.Exit != nil {
		c.LastTransitionTime.Time = s.Exit.Time
	}

	switch {
	case s.Phase == workload.Succeeded:
		c.Reason = "PodCompleted"
	case s.Phase == workload.Failed:
		c.Reason = "PodFailed"
	case unready == nil: // its node is down
		c.Message = s.Message
	default:
		c.Reason = "ContainersNotReady"
		c.Message = fmt.Sprint("containers with unready status: ", unready)
	}

	return c
}

func newCondition(kind corev1.PodConditionType, holds bool, since time.Time) corev1.PodCondition {
	c := corev1.PodCondition{Type: kind, Status: corev1.ConditionFalse, LastTransitionTime: metav1.Time{Time: since}}
	if holds {
		c.Status = corev1.ConditionTrue
	}
	return c
}

var ownConditions = []corev1.PodConditionType{
	corev1.PodReadyToStartContainers, corev1.PodInitialized, corev1.PodReady, corev1.ContainersReady,
	corev1.PodScheduled,
}

// markStatus changes when the cluster has news of a pod. Another message is none.
func markStatus(s *workload.PodStatus) string {
	mark := fmt.Sprintln(s.Serial, s.Placement, s.Phase, s.Ready, s.ReadySince.Unix(), s.Restarts, s.Stop)
	if s.AwaitsGates || len(s.Conditions) > 0 {
		mark += fmt.Sprintln(s.AwaitsGates, hashConditions(s.Conditions))
	}
	return mark + string(s.Outcome)
}

var statusRule = clientstatus.Rule[corev1.PodStatus, corev1.PodCondition]{
	Conditions:    func(s *corev1.PodStatus) []corev1.PodCondition { return s.Conditions },
	SetConditions: func(s *corev1.PodStatus, all []corev1.PodCondition) { s.Conditions = all },
	Type:          func(c corev1.PodCondition) string { return string(c.Type) },
	IsReserved:    func(c corev1.PodCondition) bool { return slices.Contains(ownConditions, c.Type) },
}

// overlayStatus adds to the cluster's status what a client has written.
func (s *stored) overlayStatus(status *corev1.PodStatus) {
	if s.written.Status != nil { // marking the status allocates, and most pods have no client's status
		statusRule.Overlay(status, s.written.Status, s.written.StatusOf == markStatus(&s.Status))
	}
	if len(s.ReadinessGates) > 0 {
		showGateConditions(s.Pod, status)
	}
}
