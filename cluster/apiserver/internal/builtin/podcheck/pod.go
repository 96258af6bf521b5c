package podcheck

import (
	"context"
	"math"
	"reflect"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

func validatePod(_ context.Context, c *kube.Change) field.ErrorList {
	switch {
	case c.Old == nil:
		return kube.Remember(c, creationStep{}, func() field.ErrorList { return validateNewPod(c) })
	case c.Subresource != "status" && keepsField(c, "spec") && keepsField(c, "metadata", "annotations"):
		return nil
	}

	// A stored pod lacks the defaults that its version did not know, and getting those is no change.
	decode := func(o *kube.Object) *corev1.Pod {
		p := kube.As[corev1.Pod](o)
		c.Type.SetDefaults(p)
		return p
	}

	old := decode(c.Old)
	return findNewFaults(c, func(at place, o *kube.Object) {
		now := decode(o)
		checkPod(at, now.Annotations, &now.Spec)
		checkAnnotationUpdate(at.in("metadata.annotations"), old.Annotations, now.Annotations)

		switch c.Subresource {
		case "status":
			checkPodStatus(at.in("status"), old, now)
		case "resize":
			checkResize(at.in("spec"), old, now)
		case "ephemeralcontainers":
			checkDebugUpdate(at.in("spec.ephemeralContainers"), old, now)
		default:
			checkPodUpdate(at.in("spec"), &old.Spec, &now.Spec)
		}
	})
}

type creationStep struct{}

func keepsField(c *kube.Change, members ...string) bool {
	return reflect.DeepEqual(kube.Field[any](c.Old, members...), kube.Field[any](c.New, members...))
}

func validateNewPod(c *kube.Change) field.ErrorList {
	return findNewFaults(c, func(at place, o *kube.Object) {
		spec := kube.NewSpec[corev1.PodSpec](c)
		if o != c.New {
			spec = &kube.As[corev1.Pod](o).Spec
		}

		checkPod(at, o.GetAnnotations(), spec)
		at.in("spec.ephemeralContainers").forbidIf(len(spec.EphemeralContainers) > 0,
			"are added to a pod that exists, through its subresource")
		at.in("spec.nodeName").forbidIf(spec.NodeName != "" && len(spec.SchedulingGates) > 0,
			"cannot be set while the pod has schedulingGates")
	})
}

func checkPod(at place, annotations map[string]string, spec *corev1.PodSpec) {
	checkPodAnnotations(at.in("metadata.annotations"), annotations, spec)
	checkPodSpec(at.in("spec"), spec, false)
}

func checkPodTemplate(at place, t *corev1.PodTemplate) { checkTemplate(at.in("template"), &t.Template) }

func checkTemplate(at place, t *corev1.PodTemplateSpec) {
	checkTemplateMeta(at, &t.ObjectMeta)
	checkPodAnnotations(at.in("annotations"), t.Annotations, &t.Spec)
	checkPodSpec(at.in("spec"), &t.Spec, true)
	at.in("spec.ephemeralContainers").forbidIf(len(t.Spec.EphemeralContainers) > 0, "are not allowed in a template")
}

// pod is a spec, with what its parts can refer to.
type pod struct {
	*corev1.PodSpec
	isTemplate bool                            // admission may still complete the pods
	volumes    map[string]*corev1.VolumeSource // only the valid volumes
	claims     names
}

func checkPodSpec(at place, spec *corev1.PodSpec, isTemplate bool) {
	p := &pod{PodSpec: spec, isTemplate: isTemplate, volumes: map[string]*corev1.VolumeSource{}, claims: names{}}
	each(at.in("volumes"), p.Volumes, p.checkVolume)
	each(at.in("resourceClaims"), p.ResourceClaims, p.checkResourceClaim)

	p.checkContainers(at)
	p.checkPodResources(at)
	p.checkPodSecurity(at)
	p.checkSystem(at)
	checkPlacement(at, spec)
	checkNames(at, spec)

	requireOneOf(at.in("restartPolicy"), p.RestartPolicy, "Always", "OnFailure", "Never")
	at.in("serviceAccountName").optional(p.ServiceAccountName, subdomain)
	at.in("runtimeClassName").matchesIfSet(p.RuntimeClassName, subdomain)
	if seconds := p.ActiveDeadlineSeconds; seconds != nil {
		between(at.in("activeDeadlineSeconds"), *seconds, 1, math.MaxInt32)
	}

	for i, gate := range p.ReadinessGates {
		at.in("readinessGates").item(i).in("conditionType").matches(string(gate.ConditionType), labelKey)
	}
}
