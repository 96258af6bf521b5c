package quota

import (
	"cmp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// plainlyCounted are also counted under their name alone, without "count/".
var plainlyCounted = []string{
	"configmaps", "persistentvolumeclaims", "replicationcontrollers", "resourcequotas", "secrets", "services",
}

const ofClass = ".storageclass.storage.k8s.io/"

// resourceOf returns the one whose objects use what a quota limits.
func resourceOf(limit corev1.ResourceName) string {
	switch name := string(limit); {
	case strings.HasPrefix(name, "count/"), slices.Contains(plainlyCounted, name):
		return strings.TrimPrefix(name, "count/")
	case strings.HasPrefix(name, "services."):
		return "services"
	case limit == corev1.ResourceRequestsStorage, strings.Contains(name, ofClass):
		return "persistentvolumeclaims"
	}
	return "pods"
}

// usage is what one object counts for.
type usage struct {
	amounts corev1.ResourceList
	scopes  map[corev1.ResourceQuotaScope]string // that it is in, with its value there
	unsaid  []corev1.ResourceName                // CPU and memory that one of its containers does not state
}

func count(n int) resource.Quantity { return *resource.NewQuantity(int64(n), resource.DecimalSI) }

func measureObject(plural string, decode func() *kube.Object) usage {
	u := usage{amounts: corev1.ResourceList{corev1.ResourceName("count/" + plural): count(1)}}
	if slices.Contains(plainlyCounted, plural) {
		u.amounts[corev1.ResourceName(plural)] = count(1)
	}

	switch plural {
	case "pods":
		return measurePod(kube.As[corev1.Pod](decode()))
	case "services":
		u.addService(&kube.As[corev1.Service](decode()).Spec)
	case "persistentvolumeclaims":
		spec := kube.As[corev1.PersistentVolumeClaim](decode()).Spec
		size := *spec.Resources.Requests.Storage()
		class := corev1.ResourceName(*cmp.Or(spec.StorageClassName, new("")) + ofClass)
		u.amounts[corev1.ResourceRequestsStorage] = size
		u.amounts[class+corev1.ResourceRequestsStorage] = size
		u.amounts[class+corev1.ResourcePersistentVolumeClaims] = count(1)
	}

	return u
}

func measurePod(p *corev1.Pod) usage {
	u := usage{amounts: corev1.ResourceList{"count/pods": count(1)}}
	u.addPod(p)
	return u
}

func (u *usage) addService(spec *corev1.ServiceSpec) {
	ports := 0
	isBalanced := spec.Type == corev1.ServiceTypeLoadBalancer
	allocates := spec.AllocateLoadBalancerNodePorts == nil || *spec.AllocateLoadBalancerNodePorts
	for _, p := range spec.Ports {
		if spec.Type == corev1.ServiceTypeNodePort || isBalanced && (p.NodePort != 0 || allocates) {
			ports++
		}
	}

	u.amounts[corev1.ResourceServicesNodePorts] = count(ports)
	if spec.Type == corev1.ServiceTypeLoadBalancer {
		u.amounts[corev1.ResourceServicesLoadBalancers] = count(1)
	}
}

func (u *usage) addPod(p *corev1.Pod) {
	lasting := corev1.ResourceList{corev1.ResourcePods: count(1)}
	peak := corev1.ResourceList{}
	quality := corev1.ResourceQuotaScopeBestEffort
	life := corev1.ResourceQuotaScopeNotTerminating

	for i, c := range slices.Concat(p.Spec.InitContainers, p.Spec.Containers) {
		own := corev1.ResourceList{}
		for name, amount := range c.Resources.Requests {
			own[name], own["requests."+name] = amount, amount
		}

		for name, amount := range c.Resources.Limits {
			own["limits."+name] = amount
		}

		for _, name := range []corev1.ResourceName{
			"cpu", "memory", "requests.cpu", "requests.memory", "limits.cpu", "limits.memory",
		} {
			if amount, isSaid := own[name]; !isSaid {
				u.unsaid = append(u.unsaid, name)
			} else if !amount.IsZero() {
				quality = corev1.ResourceQuotaScopeNotBestEffort
			}
		}

		addAmounts(own, lasting)
		isSidecar := c.RestartPolicy != nil && *c.RestartPolicy == corev1.ContainerRestartPolicyAlways
		if i >= len(p.Spec.InitContainers) || isSidecar {
			lasting = own
		}

		for name, amount := range own {
			if amount.Cmp(peak[name]) > 0 {
				peak[name] = amount
			}
		}
	}

	if p.Spec.ActiveDeadlineSeconds != nil {
		life = corev1.ResourceQuotaScopeTerminating
	}

	u.scopes = map[corev1.ResourceQuotaScope]string{quality: "", life: ""}
	if p.Spec.PriorityClassName != "" {
		u.scopes[corev1.ResourceQuotaScopePriorityClass] = p.Spec.PriorityClassName
	}
	if p.Status.Phase != corev1.PodSucceeded && p.Status.Phase != corev1.PodFailed {
		addAmounts(u.amounts, peak)
	}
}

func addAmounts(into, amounts corev1.ResourceList) {
	for name, amount := range amounts {
		sum := into[name].DeepCopy()
		sum.Add(amount)
		into[name] = sum
	}
}

var knownScopes = []corev1.ResourceQuotaScope{
	"BestEffort", "NotBestEffort", "Terminating", "NotTerminating", "PriorityClass",
}

func scopesOf(q *corev1.ResourceQuota) (all []corev1.ScopedResourceSelectorRequirement) {
	for _, scope := range q.Spec.Scopes {
		all = append(all, corev1.ScopedResourceSelectorRequirement{
			ScopeName: scope,
			Operator:  corev1.ScopeSelectorOpExists,
		})
	}
	return append(all, cmp.Or(q.Spec.ScopeSelector, &corev1.ScopeSelector{}).MatchExpressions...)
}

// under returns what a quota counts of it.
func (u usage) under(q *corev1.ResourceQuota) usage {
	for _, term := range scopesOf(q) {
		value, holds := u.scopes[term.ScopeName]
		if term.Operator == corev1.ScopeSelectorOpIn || term.Operator == corev1.ScopeSelectorOpNotIn {
			holds = holds && slices.Contains(term.Values, value)
		}
		isNegated := term.Operator == corev1.ScopeSelectorOpNotIn || term.Operator == corev1.ScopeSelectorOpDoesNotExist
		if holds == isNegated {
			return usage{}
		}
	}

	return u
}
