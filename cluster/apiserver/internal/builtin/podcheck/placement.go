package podcheck

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/validate/content"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/validation/field"
)

// checkPlacement checks what the scheduler reads.
func checkPlacement(at place, spec *corev1.PodSpec) {
	at.in("nodeName").optional(spec.NodeName, subdomain)
	at.in("priorityClassName").optional(spec.PriorityClassName, subdomain)
	if policy := spec.PreemptionPolicy; policy != nil {
		requireOneOf(at.in("preemptionPolicy"), *policy, "PreemptLowerPriority", "Never")
	}

	checkLabels(at.in("nodeSelector"), spec.NodeSelector)
	each(at.in("tolerations"), spec.Tolerations, checkToleration)
	checkSpread(at.in("topologySpreadConstraints"), spec.TopologySpreadConstraints)
	if a := spec.Affinity; a != nil {
		ifSet(at.in("affinity.nodeAffinity"), a.NodeAffinity, checkNodeAffinity)
		ifSet(at.in("affinity.podAffinity"), a.PodAffinity, checkPodAffinity)
		ifSet(at.in("affinity.podAntiAffinity"), (*corev1.PodAffinity)(a.PodAntiAffinity), checkPodAffinity)
	}

	gates := names{}
	each(at.in("schedulingGates"), spec.SchedulingGates, func(at place, gate *corev1.PodSchedulingGate) {
		at.matches(gate.Name, labelKey)
		gates.addUnique(at, gate.Name)
	})
}

func checkToleration(at place, t *corev1.Toleration) {
	at.in("key").optional(t.Key, labelKey)

	operator := at.in("operator")
	operator.invalidIf(t.Key == "" && t.Operator != corev1.TolerationOpExists, "must be Exists without a key")
	switch t.Operator {
	case "", corev1.TolerationOpEqual:
		operator.matches(t.Value, content.IsLabelValue)
	case corev1.TolerationOpExists:
		operator.invalidIf(t.Value != "", "Exists takes no value")
	case corev1.TolerationOpGt, corev1.TolerationOpLt:
		at.add(field.NotSupported(operator.path(), t.Operator, []string{"Equal", "Exists"}).WithOrigin(gated))
	default:
		oneOf(operator, t.Operator, "Equal", "Exists")
	}

	at.in("effect").invalidIf(t.TolerationSeconds != nil && t.Effect != corev1.TaintEffectNoExecute,
		"must be NoExecute with tolerationSeconds")
	if t.Effect != "" {
		oneOf(at.in("effect"), t.Effect, "NoSchedule", "PreferNoSchedule", "NoExecute")
	}
}

const (
	requiredTerms  = "requiredDuringSchedulingIgnoredDuringExecution"
	preferredTerms = "preferredDuringSchedulingIgnoredDuringExecution"
)

func checkNodeAffinity(at place, a *corev1.NodeAffinity) {
	ifSet(at.in(requiredTerms), a.RequiredDuringSchedulingIgnoredDuringExecution, checkNodeSelector)
	for i, term := range a.PreferredDuringSchedulingIgnoredDuringExecution {
		at := at.in(preferredTerms).item(i)
		between(at.in("weight"), term.Weight, 1, 100)
		checkNodeTerm(at.in("preference"), &term.Preference)
	}
}

func checkNodeSelector(at place, selector *corev1.NodeSelector) {
	at = at.in("nodeSelectorTerms")
	at.requireIf(len(selector.NodeSelectorTerms) == 0, "")
	each(at, selector.NodeSelectorTerms, func(at place, term *corev1.NodeSelectorTerm) {
		checkNodeTerm(at, term)
		for i, r := range term.MatchExpressions { // a mere preference may have any value
			eachMatches(at.in("matchExpressions").item(i).in("values"), r.Values, content.IsLabelValue)
		}
	})
}

func checkNodeTerm(at place, term *corev1.NodeSelectorTerm) {
	each(at.in("matchExpressions"), term.MatchExpressions, func(at place, r *corev1.NodeSelectorRequirement) {
		at.in("key").matches(r.Key, labelKey)
		invalidUnlessOneOf(at.in("operator"), r.Operator, "In", "NotIn", "Exists", "DoesNotExist", "Gt", "Lt")

		switch values := at.in("values"); r.Operator {
		case "In", "NotIn":
			values.requireIf(len(r.Values) == 0, "with In and NotIn")
		case "Exists", "DoesNotExist":
			values.forbidIf(len(r.Values) > 0, "with Exists and DoesNotExist")
		case "Gt", "Lt":
			values.requireIf(len(r.Values) != 1, "Gt and Lt take exactly one value")
		}
	})

	each(at.in("matchFields"), term.MatchFields, func(at place, r *corev1.NodeSelectorRequirement) {
		invalidUnlessOneOf(at.in("key"), r.Key, metav1.ObjectNameField)
		invalidUnlessOneOf(at.in("operator"), r.Operator, "In", "NotIn")

		takesValue := r.Operator == "In" || r.Operator == "NotIn"
		at.in("values").requireIf(takesValue && len(r.Values) != 1, "a field takes exactly one value")
		eachMatches(at.in("values"), r.Values, subdomain)
	})
}

func checkPodAffinity(at place, a *corev1.PodAffinity) {
	each(at.in(requiredTerms), a.RequiredDuringSchedulingIgnoredDuringExecution, checkPodTerm)
	for i, term := range a.PreferredDuringSchedulingIgnoredDuringExecution {
		at := at.in(preferredTerms).item(i)
		between(at.in("weight"), term.Weight, 1, 100)
		checkPodTerm(at.in("podAffinityTerm"), &term.PodAffinityTerm)
	}
}

func checkPodTerm(at place, term *corev1.PodAffinityTerm) {
	checkSelector(at.in("labelSelector"), term.LabelSelector)
	checkSelector(at.in("namespaceSelector"), term.NamespaceSelector)
	for _, name := range term.Namespaces {
		at.in("namespace").matches(name, dnsLabel)
	}

	at.in("topologyKey").required(term.TopologyKey)
	at.in("topologyKey").matches(term.TopologyKey, labelKey)

	checkLabelKeys(at.in("matchLabelKeys"), term.MatchLabelKeys, term.LabelSelector)
	checkLabelKeys(at.in("mismatchLabelKeys"), term.MismatchLabelKeys, term.LabelSelector)
	checkMergedKeys(at, term.MatchLabelKeys, term.LabelSelector)

	mismatched := names{}
	for _, key := range term.MismatchLabelKeys {
		mismatched[key] = true
	}
	for i, key := range term.MatchLabelKeys {
		at.in("matchLabelKeys").item(i).invalidIf(mismatched[key], "is in mismatchLabelKeys too")
	}
}

func checkLabelKeys(at place, keys []string, selector *metav1.LabelSelector) {
	at.forbidIf(len(keys) > 0 && selector == nil, "needs a labelSelector")
	eachMatches(at, keys, labelKey)
}

// checkMergedKeys lets a selector have each of matchLabelKeys once, since the server adds the keys to a pod's selector.
func checkMergedKeys(at place, keys []string, selector *metav1.LabelSelector) {
	uses := map[string]int{}
	for key := range valueOf(selector).MatchLabels {
		uses[key]++
	}
	for _, r := range valueOf(selector).MatchExpressions {
		uses[r.Key]++
	}

	for i, key := range slices.Backward(keys) {
		at.item(i).invalidIf(uses[key] > 1, "is both in matchLabelKeys and in labelSelector")
		delete(uses, key)
	}
}

func checkSpread(at place, all []corev1.TopologySpreadConstraint) {
	later := names{}
	for i, c := range slices.Backward(all) { // of two alike, the first has the fault
		pair := "{" + c.TopologyKey + ", " + string(c.WhenUnsatisfiable) + "}"
		later.addUnique(at.item(i).in("{topologyKey, whenUnsatisfiable}"), pair)
	}

	each(at, all, func(at place, c *corev1.TopologySpreadConstraint) {
		atLeast(at.in("maxSkew"), c.MaxSkew, 1)
		at.in("topologyKey").required(c.TopologyKey)
		oneOf(at.in("whenUnsatisfiable"), c.WhenUnsatisfiable, "DoNotSchedule", "ScheduleAnyway")
		atLeastIfSet(at.in("minDomains"), c.MinDomains, 1)
		at.in("minDomains").invalidIf(c.MinDomains != nil && c.WhenUnsatisfiable != corev1.DoNotSchedule,
			"needs whenUnsatisfiable to be DoNotSchedule")

		oneOfIfSet(at.in("nodeAffinityPolicy"), c.NodeAffinityPolicy, "Honor", "Ignore")
		oneOfIfSet(at.in("nodeTaintsPolicy"), c.NodeTaintsPolicy, "Honor", "Ignore")
		checkSelector(at.in("labelSelector"), c.LabelSelector)
		checkLabelKeys(at.in("matchLabelKeys"), c.MatchLabelKeys, c.LabelSelector)
		checkMergedKeys(at, c.MatchLabelKeys, c.LabelSelector)
	})
}
