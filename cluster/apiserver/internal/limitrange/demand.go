package limitrange

import (
	"maps"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// demand is what a container, a pod or a claim asks for.
type demand struct{ requests, limits corev1.ResourceList }

// demandAt reads the requests and limits at a path of a normalized object.
func demandAt(o *kube.Object, path ...string) demand {
	resources := kube.Field[map[string]any](o, path...)
	return demand{parseAmounts(resources["requests"]), parseAmounts(resources["limits"])}
}

func parseAmounts(list any) corev1.ResourceList {
	members, _ := list.(map[string]any)
	amounts := make(corev1.ResourceList, len(members))
	for name, value := range members {
		text, _ := value.(string)
		amounts[corev1.ResourceName(name)], _ = resource.ParseQuantity(text) // Normalize has refused other texts
	}

	return amounts
}

// demandOfPod returns the most that a pod's containers ask for at one time. The CPU and the memory that the pod states
// for itself take the place of that.
func demandOfPod(pod *kube.Object) demand {
	// An init container runs beside the sidecars before it, and the regular containers run beside all sidecars.
	var running, peak demand
	for _, container := range containersOf(pod, "initContainers") {
		atOnce := running.combine(demandAt(container, "resources"), sum)
		peak = peak.combine(atOnce, larger)
		if container.Object["restartPolicy"] == string(corev1.ContainerRestartPolicyAlways) {
			running = atOnce
		}
	}

	for _, container := range containersOf(pod, "containers") {
		running = running.combine(demandAt(container, "resources"), sum)
	}

	peak = peak.combine(running, larger)

	own := demandAt(pod, "spec", "resources")
	for _, name := range []corev1.ResourceName{corev1.ResourceCPU, corev1.ResourceMemory} {
		if amount, isStated := own.requests[name]; isStated {
			peak.requests[name] = amount
		}
		if amount, isStated := own.limits[name]; isStated {
			peak.limits[name] = amount
		}
	}

	return peak
}

// combiner makes one amount of two, and modifies neither.
type combiner func(a, b resource.Quantity) resource.Quantity

func sum(a, b resource.Quantity) resource.Quantity {
	total := a.DeepCopy()
	total.Add(b)
	return total
}

func larger(a, b resource.Quantity) resource.Quantity {
	if a.Cmp(b) < 0 {
		return b
	}
	return a
}

// combine returns a new demand, with the resources of both.
func (d demand) combine(other demand, by combiner) demand {
	return demand{by.combineLists(d.requests, other.requests), by.combineLists(d.limits, other.limits)}
}

func (by combiner) combineLists(a, b corev1.ResourceList) corev1.ResourceList {
	all := make(corev1.ResourceList, len(a))
	maps.Copy(all, a)
	for name, amount := range b {
		if first, isInBoth := a[name]; isInBoth {
			amount = by(first, amount)
		}
		all[name] = amount
	}

	return all
}
