package podcheck

import (
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
)

// checkSelected checks the selector and the template of a set of apps/v1.
func checkSelected(spec place, selector *metav1.LabelSelector, t *corev1.PodTemplateSpec) {
	at := spec.in("selector")
	at.requireIf(selector == nil, "")
	at.invalidIf(selector != nil && len(selector.MatchLabels)+len(selector.MatchExpressions) == 0, "must not be empty")
	checkSelector(at, selector)

	_, err := metav1.LabelSelectorAsSelector(selector)
	at.invalidIf(err != nil, "must be a label selector")

	checkSelects(spec, selector, t.Labels)
	checkLastingTemplate(spec.in("template"), t)
}

// misses is false for a malformed selector, whose fault is another.
func misses(selector *metav1.LabelSelector, has labels.Set) bool {
	parsed, err := metav1.LabelSelectorAsSelector(selector)
	return err == nil && !parsed.Matches(has)
}

const notSelected = "`selector` does not match template `labels`"

func checkSelects(spec place, selector *metav1.LabelSelector, has map[string]string) {
	if misses(selector, has) {
		spec.in("template.metadata.labels").invalid(has, notSelected)
	}
}

// checkLastingTemplate is for pods that are not meant to end.
func checkLastingTemplate(at place, t *corev1.PodTemplateSpec) {
	checkTemplate(at, t)
	oneOf(at.in("spec.restartPolicy"), t.Spec.RestartPolicy, "Always")
	at.in("spec.activeDeadlineSeconds").forbidIf(t.Spec.ActiveDeadlineSeconds != nil, "is only for pods that end")
}

func checkController(at place, c *corev1.ReplicationController) {
	at = at.in("spec")
	atLeastIfSet(at.in("replicas"), c.Spec.Replicas, 0)
	atLeast(at.in("minReadySeconds"), c.Spec.MinReadySeconds, 0)
	at.in("selector").requireIf(len(c.Spec.Selector) == 0, "")

	at.in("template").requireIf(c.Spec.Template == nil, "")
	if t := c.Spec.Template; t != nil {
		isSelected := labels.SelectorFromValidatedSet(c.Spec.Selector).Matches(labels.Set(t.Labels))
		at.in("template.metadata.labels").invalidIf(!isSelected, notSelected)
		checkLastingTemplate(at.in("template"), t)
	}
}

func checkReplicaSet(at place, s *appsv1.ReplicaSet) {
	atLeastIfSet(at.in("spec.replicas"), s.Spec.Replicas, 0)
	atLeast(at.in("spec.minReadySeconds"), s.Spec.MinReadySeconds, 0)
	checkSelected(at.in("spec"), s.Spec.Selector, &s.Spec.Template)
}

func checkReplicaSetUpdate(at place, old, now *appsv1.ReplicaSet) {
	at.in("spec.selector").immutable(old.Spec.Selector, now.Spec.Selector)
}

func checkDeployment(root place, d *appsv1.Deployment) {
	at, spec := root.in("spec"), &d.Spec
	atLeastIfSet(at.in("replicas"), spec.Replicas, 0)
	atLeast(at.in("minReadySeconds"), spec.MinReadySeconds, 0)
	atLeastIfSet(at.in("revisionHistoryLimit"), spec.RevisionHistoryLimit, 0)
	checkSelected(at, spec.Selector, &spec.Template)

	if seconds := valueOf(spec.ProgressDeadlineSeconds); seconds <= spec.MinReadySeconds {
		at.in("progressDeadlineSeconds").invalid(seconds, "must be greater than minReadySeconds")
	}

	at = at.in("strategy")
	oneOf(at, spec.Strategy.Type, "Recreate", "RollingUpdate")
	ifSet(at.in("rollingUpdate"), spec.Strategy.RollingUpdate, func(at place, r *appsv1.RollingUpdateDeployment) {
		at.forbidIf(spec.Strategy.Type == "Recreate", "cannot be set with the type Recreate")
		if spec.Strategy.Type == "RollingUpdate" {
			ifSet(at.in("maxUnavailable"), r.MaxUnavailable, checkShare)
			ifSet(at.in("maxSurge"), r.MaxSurge, checkCount)
			at.in("maxUnavailable").invalidIf(numberOf(r.MaxUnavailable) == 0 && numberOf(r.MaxSurge) == 0, noProgress)
		}
	})
}

const noProgress = "must not be 0 when maxSurge is 0"

func checkDeploymentUpdate(at place, old, now *appsv1.Deployment) {
	at.in("spec.selector").immutable(old.Spec.Selector, now.Spec.Selector)
}

func checkDaemonSet(root place, s *appsv1.DaemonSet) {
	at, spec := root.in("spec"), &s.Spec
	atLeast(at.in("minReadySeconds"), spec.MinReadySeconds, 0)
	atLeastIfSet(at.in("revisionHistoryLimit"), spec.RevisionHistoryLimit, 0)
	checkSelected(at, spec.Selector, &spec.Template)

	oneOf(at.in("updateStrategy"), spec.UpdateStrategy.Type, "RollingUpdate", "OnDelete")
	if r := spec.UpdateStrategy.RollingUpdate; r != nil && spec.UpdateStrategy.Type == "RollingUpdate" {
		at := at.in("updateStrategy.rollingUpdate")
		ifSet(at.in("maxUnavailable"), r.MaxUnavailable, checkShare)
		ifSet(at.in("maxSurge"), r.MaxSurge, checkShare)

		ways := countTrue(numberOf(r.MaxUnavailable) != 0, numberOf(r.MaxSurge) != 0)
		at.in("maxUnavailable").requireIf(ways == 0, noProgress)
		at.in("maxSurge").invalidIf(ways == 2, "must be 0 unless maxUnavailable is 0")
	}
}

func checkDaemonSetUpdate(at place, old, now *appsv1.DaemonSet) {
	at.in("spec.selector").immutable(old.Spec.Selector, now.Spec.Selector)
}

func checkRevision(at place, r *appsv1.ControllerRevision) {
	atLeast(at.in("revision"), r.Revision, 0)
	at.in("data").requireIf(len(r.Data.Raw) == 0, "")
	at.in("data").invalidIf(len(r.Data.Raw) > 0 && r.Data.Raw[0] != '{', "must be a JSON object")
}

func checkRevisionUpdate(at place, old, now *appsv1.ControllerRevision) {
	at.in("data").immutable(old.Data, now.Data)
}
