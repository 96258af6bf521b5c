package podview

import (
	"path"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// Expiry, protection and pauses are shown as conditions, and cannot be written. They are the terms on which a program
// has handed a pod out, and a protected pod holds up the drains and the preemption of other tenants.

var poolConditions = []corev1.PodConditionType{
	kube.ConditionTaken, kube.ConditionExpires, kube.ConditionProtected, kube.ConditionPaused,
	kube.ConditionHostAddress, kube.ConditionKeepsFiles,
}

// takerOf returns the controller of a taken pod, without which kubectl drain would ask for --force. The kind is not
// served, so the garbage collector leaves the pod alone, whatever becomes of its set.
func takerOf(p *workload.Pod) metav1.OwnerReference {
	return metav1.OwnerReference{
		APIVersion: kube.UnservedOwner.GroupVersion().String(),
		Kind:       "Pool",
		Name:       path.Base(p.Status.Taken.Set),
		UID:        kube.UID(p.Status.Taken.Set, 0, "taken"),
		Controller: new(true),
	}
}

// showPoolConditions replaces any that a client has written back.
func showPoolConditions(p *workload.Pod, status *corev1.PodStatus) {
	status.Conditions = slices.DeleteFunc(status.Conditions, func(c corev1.PodCondition) bool {
		return slices.Contains(poolConditions, c.Type)
	})

	show := func(kind corev1.PodConditionType, since time.Time, value string) {
		c := newCondition(kind, true, since)
		c.Message = value
		status.Conditions = append(status.Conditions, c)
	}

	if taken := p.Status.Taken; taken != nil {
		show(kube.ConditionTaken, taken.Time, path.Base(taken.Set))
	}
	if !p.Expires.IsZero() {
		show(kube.ConditionExpires, time.Time{}, p.Expires.UTC().Format(time.RFC3339))
	}
	if p.Protected {
		show(kube.ConditionProtected, time.Time{}, "")
	}

	if p.Paused() {
		show(kube.ConditionPaused, time.Time{}, "")
		status.Reason = "Paused"
	}
	if addrs := listHostAddrs(p); len(addrs) > 0 {
		show(kube.ConditionHostAddress, time.Time{}, strings.Join(addrs, ","))
	}

	if p.KeepFiles && p.Origin.Kind == "" {
		show(kube.ConditionKeepsFiles, time.Time{}, "")
	}
}

// listHostAddrs leaves out the fixed ports of a pod that is not taken, so that such a pod looks as in Kubernetes.
func listHostAddrs(p *workload.Pod) (addrs []string) {
	if len(p.Status.Addrs) == 0 || p.Finished() {
		return nil
	}

	for i, addr := range p.Status.HostAddrs {
		isChosen := i < len(p.HostPorts) && p.HostPorts[i].Port == 0
		if addr.IsValid() && (isChosen || p.Status.Taken != nil) {
			addrs = append(addrs, addr.String())
		}
	}

	return addrs
}
