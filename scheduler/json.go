package scheduler

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	shared "github.com/clusterparts/clusterparts/internal/kube"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/scheduler/internal/kube"
)

// UnmarshalJSON decodes a v1 Node. If status.allocatable is missing, status.capacity is used. Unknown and invalid
// fields are treated as in [State.SetNode]. The error joins a [*clusterparts.FieldError] for each invalid field.
func (n *Node) UnmarshalJSON(data []byte) error {
	var k kube.Node
	l := manifest.Decode(data, &k)
	l = append(l, k.Check("v1", "Node")...)
	v := Node{Name: k.Metadata.Name, Labels: labelsOrNil(k.Metadata.Labels), Unschedulable: k.Spec.Unschedulable}

	v.Allocatable = k.Status.Allocatable.Parse("status.allocatable", &l)
	if c := k.Status.Capacity.Parse("status.capacity", &l); v.Allocatable == nil {
		v.Allocatable = c
	}

	for _, t := range k.Spec.Taints {
		v.Taints = append(v.Taints, Taint{Key: t.Key, Value: t.Value, Effect: Effect(t.Effect), Added: t.TimeAdded})
	}

	if err := v.validateOrSalvage(l); err != nil {
		return err
	}

	*n = v
	return nil
}

// MarshalJSON encodes a v1 Node.
func (n Node) MarshalJSON() ([]byte, error) {
	k := kube.Node{
		TypeMeta: manifest.TypeMeta{APIVersion: "v1", Kind: "Node"},
		Metadata: manifest.Meta{Name: n.Name, Labels: n.Labels},
		Spec:     kube.NodeSpec{Unschedulable: n.Unschedulable},
		Status:   kube.NodeStatus{Allocatable: kube.FormatQuantities(n.Allocatable)},
	}

	for _, t := range n.Taints {
		taint := kube.Taint{Key: t.Key, Value: t.Value, Effect: string(t.Effect), TimeAdded: t.Added}
		k.Spec.Taints = append(k.Spec.Taints, taint)
	}

	return json.Marshal(k)
}

// UnmarshalJSON decodes a v1 Pod. Requests become the effective requests, as in kube-scheduler: the sum over containers
// and sidecars, or the peak during initialization if the peak is higher; pod-level requests override that value, and
// the overhead is added. A missing request defaults to the limit. During an in-place resize the larger of spec and
// status counts, or the status alone if the resize is infeasible. Unsupported constraints are listed in Unread.
//
// Unknown and invalid fields are treated as in [State.SetPod]: outside the status, such fields are errors for a pod
// that waits for a node. The error joins a [*clusterparts.FieldError] for each invalid field.
func (p *Pod) UnmarshalJSON(data []byte) error {
	var k kube.Pod
	l := manifest.Decode(data, &k)
	l = append(l, k.Check("v1", "Pod")...)

	v := Pod{
		Namespace: k.Metadata.Namespace, Name: k.Metadata.Name, Labels: labelsOrNil(k.Metadata.Labels),
		Node: k.Spec.NodeName, NodeSelector: labelsOrNil(k.Spec.NodeSelector), Profile: k.Spec.SchedulerName,
		Terminating: k.Metadata.DeletionTimestamp != nil,
		Finished:    k.Status.Finished(),
		Started:     k.Status.StartTime,
	}
	v.Namespace = cmp.Or(v.Namespace, "default")

	if p := k.Spec.PreemptionPolicy; p != "" {
		v.NoPreemption = kube.ParseEither("spec.preemptionPolicy", p, "Never", "PreemptLowerPriority", &l)
	}

	if k.Spec.SchedulingGroup != nil {
		v.Gang = k.Spec.SchedulingGroup.PodGroupName
	}
	if v.Node == "" {
		v.Nominated = k.Status.NominatedNodeName
	}

	if names := k.Metadata.Annotations[annotationReplaces]; names != "" {
		v.Replaces = strings.Split(names, ",")
	}
	if k.Spec.Priority != nil {
		v.Priority = *k.Spec.Priority
	}

	for _, t := range k.Spec.Tolerations {
		v.Tolerations = append(v.Tolerations, Toleration{
			t.Key, Operator(t.Operator), t.Value, Effect(t.Effect), t.TolerationSeconds,
		})
	}

	resource, milli := cutAnnotatedShare(&k)
	v.Requests, v.DaemonSet = k.EffectiveRequests(&l), k.OwningDaemonSet(&l)
	if milli == 0 {
		resource, milli = k.Spec.DeviceShare(&l)
	}

	if milli > 0 {
		v.Share = Share{Resource: resource, Milli: int32(min(milli, math.MaxInt32))}
		if n, ok := k.Metadata.Annotations[annotationDevice]; ok && v.Node != "" {
			device, err := strconv.ParseInt(n, 10, 32)
			if err != nil {
				l = append(l, manifest.Fault{
					Path:   "metadata.annotations[" + annotationDevice + "]",
					Reason: fmt.Sprintf("%q is not a number", n),
				})
			}
			v.Share.Device = int32(device)
		}
	}

	decodeConstraints(&k.Spec, &v, &l)
	v.Unread, v.Claims = k.Spec.UnreadConstraints(), k.Spec.ClaimNames(v.Name, &l)
	if err := v.validateOrSalvage(l); err != nil {
		return err
	}

	*p = v
	return nil
}

// MarshalJSON encodes a v1 Pod. A container named "pod" has the Requests, and one named "share" has the Share, if any.
func (p Pod) MarshalJSON() ([]byte, error) {
	k := kube.Pod{
		TypeMeta: manifest.TypeMeta{APIVersion: "v1", Kind: "Pod"},
		Metadata: manifest.Meta{Namespace: p.Namespace, Name: p.Name, Labels: p.Labels},
		Spec: kube.PodSpec{
			PodSpec:       shared.PodSpec{NodeName: p.Node},
			NodeSelector:  p.NodeSelector,
			Priority:      &p.Priority,
			SchedulerName: p.Profile,
			Containers: []kube.Container{
				{
					Container: shared.Container{Name: "pod"},
					Resources: kube.Resources{Requests: kube.FormatQuantities(p.Requests)},
				},
			},
		},
		Status: kube.PodStatus{PodStatus: shared.PodStatus{Phase: "Pending"}, NominatedNodeName: p.Nominated},
	}

	if p.Gang != "" {
		k.Spec.SchedulingGroup = &kube.SchedulingGroup{PodGroupName: p.Gang}
	}
	if err := k.SetOwningDaemonSet(p.DaemonSet); err != nil {
		return nil, err
	}

	if p.NoPreemption {
		k.Spec.PreemptionPolicy = "Never"
	}
	k.Status.StartTime = p.Started

	for _, t := range p.Tolerations {
		k.Spec.Tolerations = append(k.Spec.Tolerations, kube.Toleration{
			Key:               t.Key,
			Operator:          string(t.Operator),
			Value:             t.Value,
			Effect:            string(t.Effect),
			TolerationSeconds: t.Seconds,
		})
	}

	k.Metadata.Annotations = map[string]string{}
	if len(p.Replaces) > 0 {
		k.Metadata.Annotations[annotationReplaces] = strings.Join(p.Replaces, ",")
	}
	encodeShare(&k, p.Share)
	encodeConstraints(&k.Spec, &p)
	k.Spec.SetClaims(p.Claims)

	if p.Terminating {
		k.Metadata.DeletionTimestamp = &time.Time{}
	}
	switch {
	case p.Finished:
		k.Status.Phase = "Succeeded"
	case p.Node != "":
		k.Status.Phase = "Running"
	}

	return json.Marshal(k)
}

// annotationReplaces holds Pod.Replaces, for which Kubernetes has no field.
const annotationReplaces = "clusterparts/replaces"

// encodeShare adds a container that requests the fraction of a device, and an annotation with the chosen device.
func encodeShare(k *kube.Pod, sh Share) {
	if sh.Milli <= 0 {
		return
	}

	fraction := json.RawMessage(`"` + kube.FormatQuantity("cpu", int64(sh.Milli)) + `"`) // thousandths, as for CPU
	k.Spec.Containers = append(k.Spec.Containers, kube.Container{
		Container: shared.Container{Name: "share"},
		Resources: kube.Resources{Requests: kube.Quantities{sh.Resource: fraction}},
	})

	if sh.Device > 0 {
		k.Metadata.Annotations[annotationDevice] = strconv.Itoa(int(sh.Device))
	}
	if !strings.Contains(sh.Resource, "/") {
		k.Metadata.Annotations[annotationShare] = sh.Resource
	}
}

// cutAnnotatedShare removes the container that encodeShare has added together with annotationShare, and returns the
// container's request. Any other pod stays as it is.
func cutAnnotatedShare(k *kube.Pod) (resource string, milli int64) {
	resource, containers := k.Metadata.Annotations[annotationShare], k.Spec.Containers
	if resource == "" || len(containers) != 2 || containers[1].Name != "share" {
		return "", 0
	}

	requests := containers[1].Resources.Requests
	milli, err := ParseQuantity("cpu", strings.Trim(string(requests[resource]), `"`))
	if err != nil || milli <= 0 || len(requests) > 1 {
		return "", 0
	}

	k.Spec.Containers = containers[:1]
	return resource, milli
}

const (
	// annotationDevice holds Share.Device of a bound pod.
	annotationDevice = "clusterparts/device"
	// annotationShare holds a Share.Resource without a domain, such as "gpu", whose request would be rounded up.
	annotationShare = "clusterparts/share"
)

// labelsOrNil returns m, or nil if it is empty.
func labelsOrNil(m map[string]string) clusterparts.Labels {
	if len(m) == 0 {
		return nil
	}
	return m
}

// UnmarshalJSON strictly decodes a policy/v1 PodDisruptionBudget. Allowed comes from the status, so a budget without a
// status allows no disruption.
func (b *Budget) UnmarshalJSON(data []byte) error {
	var k kube.Budget
	l := manifest.Decode(data, &k)
	l = append(l, k.Check("policy/v1", "PodDisruptionBudget")...)

	v := Budget{Namespace: cmp.Or(k.Metadata.Namespace, "default"), Name: k.Metadata.Name, Selector: k.Spec.Selector,
		Allowed: k.Status.DisruptionsAllowed, Disrupted: keysInOrder(k.Status.DisruptedPods)}
	if err := errors.Join(decodingError("PodDisruptionBudget "+v.Key(), l), v.Validate()); err != nil {
		return err
	}

	*b = v
	return nil
}

// MarshalJSON encodes a policy/v1 PodDisruptionBudget with its status. The times in disruptedPods are meaningless.
func (b Budget) MarshalJSON() ([]byte, error) {
	k := kube.Budget{
		TypeMeta: manifest.TypeMeta{APIVersion: "policy/v1", Kind: "PodDisruptionBudget"},
		Metadata: manifest.Meta{Namespace: b.Namespace, Name: b.Name},
		Spec:     kube.BudgetSpec{Selector: b.Selector},
		Status:   kube.BudgetStatus{DisruptionsAllowed: b.Allowed, DisruptedPods: map[string]time.Time{}},
	}
	for _, name := range b.Disrupted {
		k.Status.DisruptedPods[name] = time.Time{}
	}

	return json.Marshal(k)
}

// objectionJSON has no embedded Refusal, whose text would stand for the whole value.
type objectionJSON struct {
	Refusal    Refusal
	Need, Have int64
}

// MarshalJSON encodes an object with the three fields, or only the text of the Refusal if there are no amounts.
func (o Objection) MarshalJSON() ([]byte, error) {
	if o.Need == 0 && o.Have == 0 {
		return json.Marshal(o.Refusal)
	}
	return json.Marshal(objectionJSON{o.Refusal, o.Need, o.Have})
}

// UnmarshalJSON is the inverse of MarshalJSON.
func (o *Objection) UnmarshalJSON(data []byte) error {
	var j objectionJSON
	if json.Unmarshal(data, &j.Refusal) != nil {
		if err := json.Unmarshal(data, &j); err != nil {
			return err
		}
	}

	*o = Objection{j.Refusal, j.Need, j.Have}
	return nil
}
