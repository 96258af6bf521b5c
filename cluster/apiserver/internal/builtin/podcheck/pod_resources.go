package podcheck

import (
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
)

// checkPodResources checks what the pod has as a whole.
func (p *pod) checkPodResources(spec place) {
	checkAmounts(spec.in("overhead.limits"), p.Overhead)
	r := p.Resources
	if r == nil {
		return
	}

	if !p.isTemplate {
		r = PodResources(p.PodSpec)
	}

	requested := sumAmounts(p.PodSpec, requestsOf)
	at := spec.in("resources")
	at.in("claims").forbidIf(len(r.Claims) > 0, "only containers use claims")
	p.checkResources(at, &corev1.ResourceRequirements{Limits: r.Limits, Requests: r.Requests})

	for name, request := range r.Requests {
		at := at.in("requests").key(string(name))
		checkPodResourceName(at, name)
		if request.Cmp(requested[name]) < 0 {
			at.invalid(request.String(), "must be at least what the containers request together")
		}
	}

	for name := range r.Limits {
		checkPodResourceName(at.in("limits").key(string(name)), name)
	}

	each(at.in("containers"), p.Containers, func(at place, c *corev1.Container) {
		for name, limit := range c.Resources.Limits {
			if ofPod, has := r.Limits[name]; has && limit.Cmp(ofPod) > 0 {
				at.key(string(name)).in("limits").invalid(limit.String(), "must not be above the pod's limit")
			}
		}
	})
}

// checkPodResourceName refuses the resources that only containers can have.
func checkPodResourceName(at place, name corev1.ResourceName) {
	if name == corev1.ResourceEphemeralStorage || strings.Contains(string(name), "/") {
		oneOf(at, name, "cpu", "hugepages-", "memory")
	}
}

// PodResources returns spec.Resources with the defaults that Kubernetes derives from the containers after admission.
func PodResources(spec *corev1.PodSpec) *corev1.ResourceRequirements {
	written := spec.Resources
	if written == nil || len(written.Requests)+len(written.Limits) == 0 {
		return written
	}

	limited := sumAmounts(spec, limitsOf)
	limits := corev1.ResourceList{}
	for name, sum := range limited {
		if _, isAsked := written.Requests[name]; isHugePages(name) && !isAsked {
			limits[name] = sum
		}
	}
	maps.Copy(limits, written.Limits)

	requests := maps.Clone(limits)
	maps.DeleteFunc(requests, func(name corev1.ResourceName, _ resource.Quantity) bool {
		return !isCompute(name) && !isHugePages(name)
	})

	for name, sum := range sumAmounts(spec, requestsOf) {
		if isCompute(name) {
			requests[name] = sum
		}
	}
	maps.Copy(requests, written.Requests)

	containers := slices.Concat(spec.InitContainers, spec.Containers)
	for name, request := range requests {
		isUnlimited := func(c corev1.Container) bool { return c.Resources.Limits.Name(name, "").IsZero() }
		if _, has := limits[name]; !has && !slices.ContainsFunc(containers, isUnlimited) {
			limits[name] = larger(request, limited[name])
		}
	}

	return &corev1.ResourceRequirements{Requests: requests, Limits: limits, Claims: written.Claims}
}

func requestsOf(c *corev1.Container) corev1.ResourceList { return c.Resources.Requests }

func limitsOf(c *corev1.Container) corev1.ResourceList { return c.Resources.Limits }

func larger(a, b resource.Quantity) resource.Quantity {
	if a.Cmp(b) >= 0 {
		return a
	}
	return b
}

// sumAmounts returns the most that the containers which run at one time have together.
func sumAmounts(spec *corev1.PodSpec, amountsOf func(*corev1.Container) corev1.ResourceList) corev1.ResourceList {
	running, peak := corev1.ResourceList{}, corev1.ResourceList{}
	for i, c := range slices.Concat(spec.InitContainers, spec.Containers) {
		for name, amount := range amountsOf(&c) {
			sum := amount.DeepCopy()
			sum.Add(running[name])

			peak[name] = larger(sum, peak[name])
			if i >= len(spec.InitContainers) || isSidecar(&c) {
				running[name] = sum
			}
		}
	}

	return peak
}
