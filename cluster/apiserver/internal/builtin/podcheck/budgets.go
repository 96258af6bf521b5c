package podcheck

import (
	policyv1 "k8s.io/api/policy/v1"
	metavalidation "k8s.io/apimachinery/pkg/apis/meta/v1/validation"
)

func checkBudget(root place, b *policyv1.PodDisruptionBudget) {
	at, spec := root.in("spec"), &b.Spec
	at.invalidIf(spec.MinAvailable != nil && spec.MaxUnavailable != nil,
		"must have only one of minAvailable and maxUnavailable")
	ifSet(at.in("minAvailable"), spec.MinAvailable, checkShare)
	ifSet(at.in("maxUnavailable"), spec.MaxUnavailable, checkShare)

	checkSelector(at.in("selector"), spec.Selector)
	oneOfIfSet(at.in("unhealthyPodEvictionPolicy"), spec.UnhealthyPodEvictionPolicy, "AlwaysAllow", "IfHealthyBudget")
}

func checkBudgetStatus(at place, _, now *policyv1.PodDisruptionBudget) {
	s := &now.Status
	at.add(metavalidation.ValidateConditions(s.Conditions, at.in("conditions").path())...)
	atLeast(at.in("disruptionsAllowed"), s.DisruptionsAllowed, 0)
	atLeast(at.in("currentHealthy"), s.CurrentHealthy, 0)
	atLeast(at.in("desiredHealthy"), s.DesiredHealthy, 0)
	atLeast(at.in("expectedPods"), s.ExpectedPods, 0)
}
