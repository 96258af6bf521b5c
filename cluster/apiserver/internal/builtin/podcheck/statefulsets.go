package podcheck

import (
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
)

func checkStatefulSet(root place, s *appsv1.StatefulSet) {
	at, spec := root.in("spec"), &s.Spec
	atLeastIfSet(at.in("replicas"), spec.Replicas, 0)
	atLeast(at.in("minReadySeconds"), spec.MinReadySeconds, 0)
	atLeast(at.in("ordinals.start"), valueOf(spec.Ordinals).Start, 0)
	at.in("serviceName").optional(spec.ServiceName, dnsLabel)

	invalidUnlessOneOf(at.in("podManagementPolicy"), spec.PodManagementPolicy, "OrderedReady", "Parallel")
	checkOrderedStrategy(at.in("updateStrategy"), spec.UpdateStrategy)
	checkSelected(at, spec.Selector, completeTemplate(spec))

	if policy := spec.PersistentVolumeClaimRetentionPolicy; policy != nil {
		oneOf(at.in("persistentVolumeClaimRetentionPolicy.whenDeleted"), policy.WhenDeleted, "Retain", "Delete")
		oneOf(at.in("persistentVolumeClaimRetentionPolicy.whenScaled"), policy.WhenScaled, "Retain", "Delete")
	}

	each(at.in("volumeClaimTemplates"), spec.VolumeClaimTemplates, func(at place, c *corev1.PersistentVolumeClaim) {
		checkClaimSpec(at.in("spec"), &c.Spec)
	})
}

// completeTemplate returns the template with the volumes of the claims, and without the names that the set replaces.
func completeTemplate(spec *appsv1.StatefulSetSpec) *corev1.PodTemplateSpec {
	t := spec.Template
	t.Spec.Hostname, t.Spec.Subdomain, t.Spec.Volumes = "", "", nil

	claims := names{}
	for _, claim := range spec.VolumeClaimTemplates {
		if !claims[claim.Name] {
			v := corev1.Volume{Name: claim.Name}
			v.PersistentVolumeClaim = &corev1.PersistentVolumeClaimVolumeSource{ClaimName: claim.Name}
			t.Spec.Volumes = append(t.Spec.Volumes, v)
		}
		claims[claim.Name] = true
	}

	for _, v := range spec.Template.Spec.Volumes {
		if !claims[v.Name] {
			t.Spec.Volumes = append(t.Spec.Volumes, v)
		}
	}

	return &t
}

func checkOrderedStrategy(at place, strategy appsv1.StatefulSetUpdateStrategy) {
	invalidUnlessOneOf(at, strategy.Type, "RollingUpdate", "OnDelete")
	ifSet(at.in("rollingUpdate"), strategy.RollingUpdate, func(at place, r *appsv1.RollingUpdateStatefulSetStrategy) {
		at.invalidIf(strategy.Type == "OnDelete", "cannot be set with the type OnDelete")
		atLeastIfSet(at.in("partition"), r.Partition, 0)
		if r.MaxUnavailable != nil {
			checkShare(at.in("maxUnavailable"), r.MaxUnavailable)
			at.in("maxUnavailable").invalidIf(numberOf(r.MaxUnavailable) == 0, "must not be 0")
		}
	})
}

func checkStatefulSetUpdate(at place, old, now *appsv1.StatefulSet) {
	at.in("spec.selector").immutable(old.Spec.Selector, now.Spec.Selector)
	at.in("spec.serviceName").immutable(old.Spec.ServiceName, now.Spec.ServiceName)
	at.in("spec.podManagementPolicy").immutable(old.Spec.PodManagementPolicy, now.Spec.PodManagementPolicy)
	at.in("spec.volumeClaimTemplates").immutable(old.Spec.VolumeClaimTemplates, now.Spec.VolumeClaimTemplates)
}
