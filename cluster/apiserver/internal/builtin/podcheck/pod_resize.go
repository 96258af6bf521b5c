package podcheck

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
)

// checkResize has Kubernetes' words, which clients look for.
func checkResize(at place, before, after *corev1.Pod) {
	forbidForMirror(at, before, after)

	old, now := &before.Spec, &after.Spec
	if class := QoS(old); class != QoS(now) {
		at.invalid(class, "Pod QOS Class may not change as a result of resizing")
	}

	at.forbidIf(valueOf(old.OS).Name == corev1.Windows && !isSame(old, now), "windows pods cannot be resized")
	at.in("volumes").forbidIf(!isSame(old.Volumes, now.Volumes), "volumes are immutable on resize")
	checkResizedAmounts(at.in("resources"), valueOf(old.Resources), valueOf(now.Resources))
	checkResizedContainers(at, "containers", old.Containers, now.Containers)
	checkResizedContainers(at, "initContainers", old.InitContainers, now.InitContainers)
}

func checkResizedContainers(spec place, list string, old, now []corev1.Container) {
	if len(old) != len(now) {
		spec.in(list).forbidIf(true, list+" may not be added or removed on resize")
		return
	}

	restarts := func(p corev1.ContainerResizePolicy) bool { return p.RestartPolicy == corev1.RestartContainer }
	for i, c := range now {
		runsOnce := list == "initContainers" && !isSidecar(&c)
		switch at := spec.in(list).item(i); {
		case c.Name != old[i].Name:
			at.in("name").forbidIf(true, list+" may not be renamed or reordered on resize")
		case runsOnce && slices.ContainsFunc(c.ResizePolicy, restarts):
			at.forbidIf(!isSame(c, old[i]),
				"non-sidecar init containers with a resize policy of RestartContainer cannot be resized")
		default:
			checkResizedAmounts(at.in("resources"), old[i].Resources, c.Resources)
		}
	}
}

func checkResizedAmounts(at place, old, now corev1.ResourceRequirements) {
	for _, name := range computeResources {
		_, had := old.Requests[name]
		_, has := now.Requests[name]
		at.in("requests").forbidIf(had && !has, "resource requests cannot be removed")

		was, had := old.Limits[name]
		limit, has := now.Limits[name]
		isLifted := limit.IsZero() && !was.IsZero() // 0 is no limit
		at.in("limits").forbidIf(had && !has || isLifted, "resource limits cannot be removed")
	}

	at.forbidIf(!isSame(withoutCompute(old), withoutCompute(now)), "only cpu and memory resources are mutable")
}

var computeResources = []corev1.ResourceName{corev1.ResourceCPU, corev1.ResourceMemory}

func withoutCompute(r corev1.ResourceRequirements) *corev1.ResourceRequirements {
	rest := r.DeepCopy()
	for _, name := range computeResources {
		delete(rest.Requests, name)
		delete(rest.Limits, name)
	}
	return rest
}

// QoS returns a pod's class of service.
func QoS(spec *corev1.PodSpec) corev1.PodQOSClass {
	asks, isExact := false, true
	count := func(r *corev1.ResourceRequirements) {
		for _, name := range computeResources {
			request, hasRequest := r.Requests[name]
			limit := r.Limits[name]
			asks = asks || !request.IsZero() || !limit.IsZero()
			isExact = isExact && !limit.IsZero() && (!hasRequest || request.Equal(limit))
		}
	}

	if r := spec.Resources; r != nil && len(r.Limits)+len(r.Requests) > 0 {
		count(r)
	} else {
		for _, list := range [][]corev1.Container{spec.InitContainers, spec.Containers} {
			for i := range list {
				count(&list[i].Resources)
			}
		}
	}

	switch {
	case !asks:
		return corev1.PodQOSBestEffort
	case isExact:
		return corev1.PodQOSGuaranteed
	}
	return corev1.PodQOSBurstable
}
