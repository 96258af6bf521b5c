package podcheck

import (
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
)

// checkReplicaCounts has what the statuses of all sets with replicas share.
func checkReplicaCounts(at place, generation int64, replicas, ready, available int32) {
	atLeast(at.in("observedGeneration"), generation, 0)
	atLeast(at.in("replicas"), replicas, 0)
	checkPart(at.in("readyReplicas"), ready, replicas)
	checkPart(at.in("availableReplicas"), available, replicas)
	notAbove(at.in("availableReplicas"), available, ready, "readyReplicas")
}

func checkPart(at place, part, replicas int32) {
	atLeast(at, part, 0)
	notAbove(at, part, replicas, "status.replicas")
}

func checkCollisions(status place, old, now *int32) {
	at := status.in("collisionCount")
	atLeastIfSet(at, now, 0)
	at.invalidIf(old != nil && valueOf(now) < *old, "cannot be decremented")
}

func checkControllerStatus(at place, _, now *corev1.ReplicationController) {
	s := &now.Status
	checkReplicaCounts(at, s.ObservedGeneration, s.Replicas, s.ReadyReplicas, s.AvailableReplicas)
	checkPart(at.in("fullyLabeledReplicas"), s.FullyLabeledReplicas, s.Replicas)
}

func checkReplicaSetStatus(at place, _, now *appsv1.ReplicaSet) {
	s := &now.Status
	checkReplicaCounts(at, s.ObservedGeneration, s.Replicas, s.ReadyReplicas, s.AvailableReplicas)
	checkPart(at.in("fullyLabeledReplicas"), s.FullyLabeledReplicas, s.Replicas)
	atLeastIfSet(at.in("terminatingReplicas"), s.TerminatingReplicas, 0)
}

func checkDeploymentStatus(at place, old, now *appsv1.Deployment) {
	s := &now.Status
	checkReplicaCounts(at, s.ObservedGeneration, s.Replicas, s.ReadyReplicas, s.AvailableReplicas)
	checkPart(at.in("updatedReplicas"), s.UpdatedReplicas, s.Replicas)
	atLeast(at.in("unavailableReplicas"), s.UnavailableReplicas, 0)
	atLeastIfSet(at.in("terminatingReplicas"), s.TerminatingReplicas, 0)
	checkCollisions(at, old.Status.CollisionCount, s.CollisionCount)
}

func checkStatefulSetStatus(at place, old, now *appsv1.StatefulSet) {
	s := &now.Status
	checkReplicaCounts(at, s.ObservedGeneration, s.Replicas, s.ReadyReplicas, s.AvailableReplicas)
	checkPart(at.in("currentReplicas"), s.CurrentReplicas, s.Replicas)
	checkPart(at.in("updatedReplicas"), s.UpdatedReplicas, s.Replicas)
	checkCollisions(at, old.Status.CollisionCount, s.CollisionCount)
}

func checkDaemonSetStatus(at place, old, now *appsv1.DaemonSet) {
	s := &now.Status
	atLeast(at.in("observedGeneration"), s.ObservedGeneration, 0)
	checkCollisions(at, old.Status.CollisionCount, s.CollisionCount)

	atLeast(at.in("currentNumberScheduled"), s.CurrentNumberScheduled, 0)
	atLeast(at.in("desiredNumberScheduled"), s.DesiredNumberScheduled, 0)
	atLeast(at.in("updatedNumberScheduled"), s.UpdatedNumberScheduled, 0)
	atLeast(at.in("numberMisscheduled"), s.NumberMisscheduled, 0)
	atLeast(at.in("numberReady"), s.NumberReady, 0)
	atLeast(at.in("numberAvailable"), s.NumberAvailable, 0)
	atLeast(at.in("numberUnavailable"), s.NumberUnavailable, 0)
}
