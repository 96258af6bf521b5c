package podview

import (
	"cmp"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

// A pod's reference to its set follows from the row. All other references are in the side row, and the row has what
// they mean for sets: Pod.Adoptable and Pod.SurvivesSet.

// withoutSet returns the references other than that to the pod's set, or to the pool that the pod was taken from.
func (s *stored) withoutSet(owners []metav1.OwnerReference) []metav1.OwnerReference {
	var set metav1.OwnerReference
	switch {
	case s.template != nil:
		set = s.template.meta.OwnerReferences[0]
	case s.Status.Taken != nil:
		set = takerOf(s.Pod)
	default:
		return owners
	}

	return slices.DeleteFunc(slices.Clone(owners), func(o metav1.OwnerReference) bool { return o.UID == set.UID })
}

// leavesSet reports whether a client takes the pod out of its set. A set with a selector releases a pod with other
// labels by itself. A set from Go usually has no selector, and is shown as selecting by workload.LabelSet.
func (s *stored) leavesSet(meta *metav1.ObjectMeta) bool {
	if s.template == nil {
		return false
	}

	dropsOwner := len(s.withoutSet(meta.OwnerReferences)) == len(meta.OwnerReferences)
	dropsLabel := meta.Labels[workload.LabelSet] != s.Labels[workload.LabelSet]
	return dropsOwner || dropsLabel && !strings.HasPrefix(s.Owner, manifestPrefix) || s.leavesReplicaSet(meta)
}

// leavesReplicaSet reports whether a Deployment's pod loses the hash that its ReplicaSet is shown as selecting.
func (s *stored) leavesReplicaSet(meta *metav1.ObjectMeta) bool {
	const label = appsv1.DefaultDeploymentUniqueLabelKey
	ofSet := &s.template.meta
	if ofSet.OwnerReferences[0].Kind != "ReplicaSet" || ofSet.Labels[label] == "" {
		return false
	}

	before := cmp.Or(s.Labels[label], s.metaOfSet().Labels[label])
	return meta.Labels[label] != before && meta.Labels[label] != ofSet.Labels[label]
}

// followOwners gives a row what the references of its side row mean. before are the references that the side row had.
func followOwners(p *workload.Pod, before, owners []metav1.OwnerReference) {
	hasController := slices.ContainsFunc(owners, func(o metav1.OwnerReference) bool {
		return o.Controller != nil && *o.Controller
	})

	// A pod that Go has put belongs to its program, unless the program says otherwise.
	isOfAPI := p.Adoptable || p.DeleteOnEviction && p.Status.Taken == nil
	p.Adoptable = p.Origin.Kind == "" && isOfAPI && !hasController

	if len(before)+len(owners) > 0 {
		p.SurvivesSet = len(owners) > 0 && !hasController
	}
}
