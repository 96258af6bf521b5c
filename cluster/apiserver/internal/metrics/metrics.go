// Package metrics serves the group metrics.k8s.io, which kubectl top reads. Nodes measure when they are asked, and
// nothing is stored.
package metrics

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// Sources are what the metrics are made of.
type Sources struct {
	Store       *storage.Store
	Pods, Nodes *kube.Type
	Usage       func(ctx context.Context, prefix string) ([]workload.Usage, error)
	// Machines returns those of the nodes that measure their machine, by name.
	Machines func(ctx context.Context, nodes []string) (map[string]Machine, error)
}

// Machine is the use of a node, in the units of workload.Usage.
type Machine struct {
	Memory, CPU int64
	Window      time.Duration
}

var version = schema.GroupVersion{Group: "metrics.k8s.io", Version: "v1beta1"}

const (
	usageSchema      = `"usage":{"type":"object","additionalProperties":{"type":"string"}}`
	containersSchema = `"containers":{"type":"array","items":{"type":"object","properties":{"name":{"type":"string"},` +
		usageSchema + `}}}`
)

// Types returns PodMetrics and NodeMetrics.
func (s Sources) Types() []*kube.Type {
	pods := newType("PodMetrics", "pods", containersSchema)
	nodes := newType("NodeMetrics", "nodes", usageSchema)
	pods.Namespaced = true
	pods.Compute = s.measurePods
	nodes.Compute = s.measureNodes
	return []*kube.Type{pods, nodes}
}

func newType(kind, plural, property string) *kube.Type {
	return &kube.Type{
		GroupVersionKind: version.WithKind(kind), Plural: plural, ListKind: kind + "List",
		Schema: json.RawMessage(
			`{"type":"object","properties":{"timestamp":{"type":"string","format":"date-time"},"window":{"type":"string"},` +
				property + `}}`,
		),
		Normalize: func(*kube.Object) ([]string, error) { return nil, nil }, // none is ever written
	}
}

type measurement struct {
	metav1.TypeMeta
	Timestamp  metav1.Time         `json:"timestamp"`
	Window     metav1.Duration     `json:"window"`
	Usage      corev1.ResourceList `json:"usage,omitempty"`
	Containers []container         `json:"containers,omitempty"`
}

type container struct {
	Name  string              `json:"name"`
	Usage corev1.ResourceList `json:"usage"`
}

func (m measurement) entry(kind string, of *kube.Entry, window time.Duration) *kube.Entry {
	m.APIVersion = version.String()
	m.Kind = kind
	m.Timestamp = metav1.Now()
	m.Window.Duration = window.Round(time.Millisecond)
	meta := &metav1.ObjectMeta{
		Namespace:         of.Meta.Namespace,
		Name:              of.Meta.Name,
		Labels:            of.Meta.Labels,
		CreationTimestamp: m.Timestamp,
	}

	return kube.NewEntry(meta, 0, kube.Encode(m))
}

func quantitiesOf(cpu, memory int64) corev1.ResourceList {
	return corev1.ResourceList{
		corev1.ResourceCPU:    *resource.NewMilliQuantity(cpu, resource.DecimalSI),
		corev1.ResourceMemory: *resource.NewQuantity(memory, resource.BinarySI),
	}
}

// containersOf gives all of a pod's use to its first container if the node tells only the sum.
func containersOf(pod *corev1.Pod, u workload.Usage) (all []container) {
	if u.Breakdown == nil {
		return []container{{pod.Spec.Containers[0].Name, quantitiesOf(u.CPU, u.Memory)}}
	}

	for _, c := range slices.Concat(pod.Spec.InitContainers, pod.Spec.Containers) {
		if used, isRunning := u.Breakdown.Containers[c.Name]; isRunning {
			all = append(all, container{c.Name, quantitiesOf(used.CPU, used.Memory)})
		}
	}

	return all
}

func (s Sources) measurePods(ctx context.Context, q *kube.Request) (all []*kube.Entry, _ error) {
	prefix := ""
	if q.Namespace != "" {
		prefix = q.Namespace + "/" + q.Name
	}

	usage, err := s.Usage(ctx, prefix)
	for _, u := range usage {
		name := kube.ParseName(u.Pod)
		if u.Window == 0 || q.Name != "" && q.Name != name.Name {
			continue
		}

		e, err := s.Store.Read(ctx, s.Pods.View, name)
		if err != nil {
			return nil, err
		}

		if pod := kube.Typed[corev1.Pod](e); pod != nil && len(pod.Spec.Containers) > 0 {
			all = append(all, measurement{Containers: containersOf(pod, u)}.entry("PodMetrics", e, u.Window))
		}
	}

	return all, err
}

// measureNodes shows the nodes that are ready, and have given figures.
func (s Sources) measureNodes(ctx context.Context, q *kube.Request) (all []*kube.Entry, _ error) {
	isReady := func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue
	}

	nodes, err := s.Store.List(ctx, s.Nodes.View, "")
	nodes = slices.DeleteFunc(nodes, func(e *kube.Entry) bool {
		return q.Name != "" && q.Name != e.Meta.Name ||
			!slices.ContainsFunc(kube.Typed[corev1.Node](e).Status.Conditions, isReady)
	})
	if err != nil || len(nodes) == 0 {
		return nil, err
	}

	usage, err := s.measureMachines(ctx, nodes)
	if err != nil {
		return nil, err
	}

	for _, e := range nodes {
		if u, hasAnswered := usage[e.Meta.Name]; hasAnswered {
			all = append(all, measurement{Usage: quantitiesOf(u.CPU, u.Memory)}.entry("NodeMetrics", e, u.Window))
		}
	}

	return all, nil
}

// measureMachines adds up the pods of a node that does not measure its machine.
func (s Sources) measureMachines(ctx context.Context, nodes []*kube.Entry) (map[string]Machine, error) {
	var names []string
	for _, e := range nodes {
		names = append(names, e.Meta.Name)
	}

	machines, err := s.Machines(ctx, names)
	if err != nil || len(machines) == len(names) {
		return machines, err
	}

	pods, err := s.Usage(ctx, "")
	sums := map[string]Machine{}
	for _, u := range pods {
		sum := sums[u.Node]
		sums[u.Node] = Machine{CPU: sum.CPU + u.CPU, Memory: sum.Memory + u.Memory, Window: max(sum.Window, u.Window)}
	}

	maps.Copy(sums, machines)
	return sums, err
}
