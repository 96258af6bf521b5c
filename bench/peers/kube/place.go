package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand"
	"strconv"
	"time"

	"github.com/clusterparts/clusterparts/bench/contender"
	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/klog/v2"
	"k8s.io/kubernetes/pkg/scheduler/framework"
)

const nodes = 5000

// place measures only kube-scheduler's decisions: queue, snapshot, filters, scores and assuming the pod in the cache.
// There is no API server and no binding call.
func place(ctx context.Context, args []string) (contender.Figures, error) {
	if len(args) != 4 {
		return contender.Figures{}, errors.New("want KIND PERCENT DURATION DIR")
	}

	kind := args[0]
	percent, err1 := strconv.ParseInt(args[1], 10, 32)

	d, err2 := time.ParseDuration(args[2])
	if err := errors.Join(err1, err2); err != nil {
		return contender.Figures{}, err
	}

	k, err := start(ctx, int32(percent))
	if err != nil {
		return contender.Figures{}, err
	}

	log := klog.FromContext(ctx)
	for i := range nodes {
		k.Cache.AddNode(log, node(i, 0))
	}

	next, r := 0, rand.New(rand.NewSource(1))
	var placed []*v1.Pod
	return contender.Figures{}, contender.Turns(func() (float64, error) {
		done, from, apart := 0, time.Now(), time.Duration(0)
		for ; time.Since(from) < d; done++ {
			away := time.Now()
			if kind == "mixed" && next%10 == 0 { // a node changes, and a pod ends
				i := r.Intn(nodes)
				k.Cache.UpdateNode(log, node(i, 1), node(i, next))
				if len(placed) > 100 {
					p := r.Intn(len(placed))
					if err := k.Cache.RemovePod(log, placed[p]); err != nil {
						return 0, err
					}
					placed[p] = placed[len(placed)-1]
					placed = placed[:len(placed)-1]
				}
			}

			k.SchedulingQueue.Add(ctx, pod(contender.PlacePodOf(kind, next)))
			next++
			apart += time.Since(away)

			p, err := k.one(ctx)
			if err != nil {
				return 0, err
			}

			placed = append(placed, p)
		}

		return float64(done) / (time.Since(from) - apart).Seconds(), nil
	})
}

// one places the next pod of the queue.
func (k *kube) one(ctx context.Context) (*v1.Pod, error) {
	log := klog.FromContext(ctx)
	e, err := k.SchedulingQueue.Pop(log)
	if err != nil {
		return nil, err
	}

	info, ok := e.(*framework.QueuedPodInfo)
	if !ok {
		return nil, fmt.Errorf("the queue has a %T", e)
	}

	if err := k.Cache.UpdateSnapshot(log, k.snapshot); err != nil {
		return nil, err
	}

	res, err := k.SchedulePod(ctx, k.Profiles[v1.DefaultSchedulerName], framework.NewCycleState(), info)
	k.SchedulingQueue.Done(info.Pod.UID)
	if err != nil {
		return nil, err
	}

	info.Pod.Spec.NodeName = res.SuggestedHost
	return info.Pod, k.Cache.AssumePod(log, info.Pod)
}

// node returns the i-th node, with a label that depends on version.
func node(i, version int) *v1.Node {
	n := contender.PlaceNodeOf(i)
	all := v1.ResourceList{
		v1.ResourceCPU:    *resource.NewMilliQuantity(n.CPU, resource.DecimalSI),
		v1.ResourceMemory: *resource.NewQuantity(n.Memory, resource.BinarySI),
		v1.ResourcePods:   *resource.NewQuantity(110, resource.DecimalSI),
	}

	node := &v1.Node{ObjectMeta: metav1.ObjectMeta{Name: n.Name, UID: types.UID(n.Name),
		Labels: map[string]string{
			v1.LabelHostname:     n.Name,
			v1.LabelTopologyZone: n.Zone,
			"disk":               n.Disk,
			"version":            strconv.Itoa(version),
		}},
		Status: v1.NodeStatus{Capacity: all, Allocatable: all}}
	if n.Taint {
		node.Spec.Taints = []v1.Taint{{Key: "dedicated", Value: "x", Effect: v1.TaintEffectNoSchedule}}
	}

	return node
}

func pod(p contender.PlacePod) *v1.Pod {
	all := v1.ResourceList{
		v1.ResourceCPU:    *resource.NewMilliQuantity(p.CPU, resource.DecimalSI),
		v1.ResourceMemory: *resource.NewQuantity(p.Memory, resource.BinarySI),
	}
	same := &metav1.LabelSelector{MatchLabels: map[string]string{"app": p.App}}
	pod := &v1.Pod{
		ObjectMeta: metav1.ObjectMeta{
			Namespace: "default",
			Name:      p.Name,
			UID:       types.UID(p.Name),
			Labels:    same.MatchLabels,
		},
		Spec: v1.PodSpec{
			SchedulerName: v1.DefaultSchedulerName,
			Containers: []v1.Container{
				{Name: "c", Image: "registry.example/pause:1", Resources: v1.ResourceRequirements{Requests: all}},
			},
		},
	}

	pod.Spec.Affinity = &v1.Affinity{}
	if p.Disk != "" {
		pod.Spec.Affinity.NodeAffinity = &v1.NodeAffinity{
			RequiredDuringSchedulingIgnoredDuringExecution: &v1.NodeSelector{NodeSelectorTerms: []v1.NodeSelectorTerm{{
				MatchExpressions: []v1.NodeSelectorRequirement{
					{Key: "disk", Operator: v1.NodeSelectorOpIn, Values: []string{p.Disk}},
				}}}},
		}
	}

	if p.Tolerates {
		pod.Spec.Tolerations = []v1.Toleration{{Key: "dedicated", Operator: v1.TolerationOpExists}}
	}
	if p.Spread {
		pod.Spec.TopologySpreadConstraints = []v1.TopologySpreadConstraint{
			{MaxSkew: 5, TopologyKey: v1.LabelTopologyZone, WhenUnsatisfiable: v1.DoNotSchedule, LabelSelector: same},
		}
	}

	if p.Apart {
		pod.Spec.Affinity.PodAntiAffinity = &v1.PodAntiAffinity{
			RequiredDuringSchedulingIgnoredDuringExecution: []v1.PodAffinityTerm{
				{LabelSelector: same, TopologyKey: v1.LabelHostname},
			},
		}
	}

	return pod
}
