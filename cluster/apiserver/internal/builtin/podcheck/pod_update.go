package podcheck

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
)

// checkPodUpdate gives a copy of the old spec all that may change. Then nothing may differ.
func checkPodUpdate(at place, old, now *corev1.PodSpec) {
	if len(old.Containers) != len(now.Containers) || len(old.InitContainers) != len(now.InitContainers) {
		const why = "pod updates may not add or remove containers"
		at.in("containers").forbidIf(len(old.Containers) != len(now.Containers), why)
		at.in("initContainers").forbidIf(len(old.InitContainers) != len(now.InitContainers), why)
		return
	}

	allowed := old.DeepCopy()
	for i, c := range now.Containers {
		allowed.Containers[i].Image = c.Image
	}
	for i, c := range now.InitContainers {
		allowed.InitContainers[i].Image = c.Image
	}

	was, is := old.ActiveDeadlineSeconds, now.ActiveDeadlineSeconds
	at.in("activeDeadlineSeconds").invalidIf(was != nil && (is == nil || *is > *was), "can only be set or lowered")
	allowed.ActiveDeadlineSeconds = is

	checkTolerationUpdate(at.in("tolerations"), old.Tolerations, now.Tolerations)
	allowed.Tolerations = now.Tolerations

	checkGateUpdate(at.in("schedulingGates"), old.SchedulingGates, now.SchedulingGates)
	allowed.SchedulingGates = now.SchedulingGates
	if len(old.SchedulingGates) > 0 {
		checkNarrowing(at, old, now)
		takeNodeChoice(allowed, now)
	}

	at.forbidIf(!isSame(allowed, now),
		"pod updates may not change fields other than the images, activeDeadlineSeconds, tolerations and schedulingGates")
}

func checkTolerationUpdate(at place, old, now []corev1.Toleration) {
	kept := map[corev1.Toleration]bool{}
	for _, t := range now {
		t.TolerationSeconds = nil
		kept[t] = true
	}

	isLost := func(t corev1.Toleration) bool {
		t.TolerationSeconds = nil
		return !kept[t]
	}
	at.forbidIf(slices.ContainsFunc(old, isLost), "can only be added, or get other tolerationSeconds")
}

func checkGateUpdate(at place, old, now []corev1.PodSchedulingGate) {
	had := names{}
	for _, gate := range old {
		had[gate.Name] = true
	}
	for i, gate := range now {
		at.item(i).in("name").forbidIf(!had[gate.Name], "gates can only be removed")
	}
}

// checkNarrowing lets a gated pod choose among the nodes that it could have before.
func checkNarrowing(at place, old, now *corev1.PodSpec) {
	at.in("nodeSelector").invalidIf(!labels.Equals(labels.Merge(now.NodeSelector, old.NodeSelector), now.NodeSelector),
		"can only gain labels")

	at = at.in("affinity.nodeAffinity").in(requiredTerms).in("nodeSelectorTerms")
	before, after := nodeTermsOf(old), nodeTermsOf(now)
	if len(before) != len(after) {
		at.invalidIf(len(before) > 0, "terms cannot be added or removed")
		return
	}

	for i, term := range before {
		selectsNone := len(term.MatchExpressions)+len(term.MatchFields) == 0
		isNarrower := beginsWith(after[i].MatchExpressions, term.MatchExpressions) &&
			beginsWith(after[i].MatchFields, term.MatchFields)
		at.item(i).invalidIf(!isNarrower || selectsNone && !isSame(term, after[i]), "can only gain requirements")
	}
}

func beginsWith(all, first []corev1.NodeSelectorRequirement) bool {
	return len(all) >= len(first) && isSame(all[:len(first)], first)
}

func nodeTermsOf(spec *corev1.PodSpec) []corev1.NodeSelectorTerm {
	affinity := valueOf(valueOf(spec.Affinity).NodeAffinity)
	return valueOf(affinity.RequiredDuringSchedulingIgnoredDuringExecution).NodeSelectorTerms
}

// takeNodeChoice copies the node selector, and the affinity unless that differs in what it says of other pods.
func takeNodeChoice(into, from *corev1.PodSpec) {
	into.NodeSelector = from.NodeSelector

	a, b := valueOf(into.Affinity), valueOf(from.Affinity)
	if isSame(a.PodAffinity, b.PodAffinity) && isSame(a.PodAntiAffinity, b.PodAntiAffinity) {
		into.Affinity = from.Affinity
	}
}

func forbidForMirror(at place, old, now *corev1.Pod) {
	_, isMirror := old.Annotations[corev1.MirrorPodAnnotationKey]
	at.forbidIf(isMirror && !isSame(old.Spec, now.Spec), "a static pod cannot be changed")
}

func checkDebugUpdate(at place, old, now *corev1.Pod) {
	forbidForMirror(at, old, now)

	byName := map[string]corev1.EphemeralContainer{}
	for _, c := range now.Spec.EphemeralContainers {
		byName[c.Name] = c
	}
	for _, c := range old.Spec.EphemeralContainers {
		at.forbidIf(!isSame(c, byName[c.Name]), "can only be added; "+c.Name+" is changed or removed")
	}
}
