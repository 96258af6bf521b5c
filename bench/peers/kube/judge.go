package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"

	v1 "k8s.io/api/core/v1"
	policy "k8s.io/api/policy/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apiserver/pkg/util/feature"
	"k8s.io/klog/v2"
	extender "k8s.io/kube-scheduler/extender/v1"
	fwk "k8s.io/kube-scheduler/framework"
	defaults "k8s.io/kubernetes/pkg/apis/core/v1"
	"k8s.io/kubernetes/pkg/scheduler/apis/config"
	"k8s.io/kubernetes/pkg/scheduler/framework"
	"k8s.io/kubernetes/pkg/scheduler/framework/plugins/defaultpreemption"
	features "k8s.io/kubernetes/pkg/scheduler/framework/plugins/feature"
)

// verdict is kube-scheduler's decision for one pending pod, considered in isolation.
type verdict struct {
	Pod      string   `json:"pod"`
	Feasible []string `json:"feasible,omitempty"`
	// The other nodes, each with the plugin that refused it first.
	Refused  map[string]string   `json:"refused,omitempty"`
	Preempts string              `json:"preempts,omitempty"`
	Victims  map[string][]string `json:"victims,omitempty"` // of each node where it could preempt
}

// judge prints the manifests of a seed's cluster, and the verdicts.
func judge(out io.Writer, seed uint64) error {
	written := cluster(seed)
	line := struct {
		Seed     uint64           `json:"seed"`
		Objects  []runtime.Object `json:"objects"`
		Verdicts []verdict        `json:"verdicts"`
	}{Seed: seed, Objects: written}

	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	stored := make([]runtime.Object, len(written))
	for i, o := range written {
		stored[i] = o.DeepCopyObject()
		if p, is := stored[i].(*v1.Pod); is {
			store(p)
		}
	}

	k, err := start(ctx, 100, stored...)
	if err != nil {
		return err
	}

	for _, o := range stored {
		if p, is := o.(*v1.Pod); is && p.Spec.NodeName == "" {
			v, err := k.judge(ctx, p, stored)
			if err != nil {
				return fmt.Errorf("pod %s: %w", p.Name, err)
			}
			line.Verdicts = append(line.Verdicts, v)
		}
	}

	return json.NewEncoder(out).Encode(line)
}

// store modifies a pod as the API server does on creation.
func store(p *v1.Pod) {
	defaults.SetObjectDefaults_Pod(p)
	// Mirrors PrepareForCreate of k8s.io/kubernetes/pkg/registry/core/pod; importing it would pull in the whole API
	// server.
	merge := func(s *metav1.LabelSelector, keys []string, op metav1.LabelSelectorOperator) {
		for _, k := range keys {
			if v, has := p.Labels[k]; has && s != nil {
				s.MatchExpressions = append(s.MatchExpressions, metav1.LabelSelectorRequirement{
					Key:      k,
					Operator: op,
					Values:   []string{v},
				})
			}
		}
	}

	for _, c := range p.Spec.TopologySpreadConstraints {
		merge(c.LabelSelector, c.MatchLabelKeys, metav1.LabelSelectorOpIn)
	}

	var terms []v1.PodAffinityTerm
	if a := p.Spec.Affinity; a != nil && a.PodAffinity != nil {
		terms = append(terms, a.PodAffinity.RequiredDuringSchedulingIgnoredDuringExecution...)
	}
	if a := p.Spec.Affinity; a != nil && a.PodAntiAffinity != nil {
		terms = append(terms, a.PodAntiAffinity.RequiredDuringSchedulingIgnoredDuringExecution...)
	}

	for _, t := range terms {
		merge(t.LabelSelector, t.MatchLabelKeys, metav1.LabelSelectorOpIn)
		merge(t.LabelSelector, t.MismatchLabelKeys, metav1.LabelSelectorOpNotIn)
	}
}

// judge runs the filters on each node and, if none accepts the pod, preemption on each.
func (k *kube) judge(ctx context.Context, p *v1.Pod, objects []runtime.Object) (verdict, error) {
	v := verdict{Pod: p.Namespace + "/" + p.Name, Refused: map[string]string{}}
	if err := k.Cache.UpdateSnapshot(klog.FromContext(ctx), k.snapshot); err != nil {
		return v, err
	}

	all, err := k.snapshot.NodeInfos().List()
	if err != nil {
		return v, err
	}

	f, state := k.Profiles[v1.DefaultSchedulerName], framework.NewCycleState()
	only, status, _ := f.RunPreFilterPlugins(ctx, state, p)
	var may []fwk.NodeInfo // that preemption could help
	for _, n := range all {
		name, s := n.Node().Name, status
		if s.IsSuccess() {
			if !only.AllNodes() && !only.NodeNames.Has(name) {
				v.Refused[name] = "NodeAffinity" // the only plugin that restricts nodes in PreFilter
				continue
			}
			s = f.RunFilterPluginsWithNominatedPods(ctx, state, p, n)
		}

		switch {
		case s.IsSuccess():
			v.Feasible = append(v.Feasible, name)
			continue
		case !s.IsRejected():
			return v, s.AsError()
		case s.Code() == fwk.Unschedulable:
			may = append(may, n)
		}

		v.Refused[name] = s.Plugin()
	}

	slices.Sort(v.Feasible)
	if len(v.Feasible) > 0 || len(may) == 0 {
		return v, nil
	}

	return v, k.preempt(ctx, f, state, p, may, objects, &v)
}

func (k *kube) preempt(
	ctx context.Context,
	f framework.Framework,
	state fwk.CycleState,
	p *v1.Pod,
	may []fwk.NodeInfo,
	objects []runtime.Object,
	v *verdict,
) error {
	pl, err := defaultpreemption.New(ctx, &config.DefaultPreemptionArgs{
		MinCandidateNodesPercentage: 100,
		MinCandidateNodesAbsolute:   100,
	}, f, features.NewSchedulerFeaturesFromGates(feature.DefaultFeatureGate))
	if err != nil {
		return err
	}

	if eligible, _ := pl.PodEligibleToPreemptOthers(ctx, p, nil); !eligible {
		return nil
	}

	var budgets []*policy.PodDisruptionBudget
	for _, o := range objects {
		if b, is := o.(*policy.PodDisruptionBudget); is {
			budgets = append(budgets, b)
		}
	}

	candidates, _, err := pl.Evaluator.DryRunPreemption(ctx, state, p, may, budgets, 0, 1000)
	if err != nil || len(candidates) == 0 {
		return err
	}

	v.Preempts, v.Victims = pl.Evaluator.SelectCandidate(ctx, candidates).Name(), map[string][]string{}
	for _, c := range candidates {
		v.Victims[c.Name()] = names(c.Victims())
	}

	return nil
}

func names(v *extender.Victims) (all []string) {
	for _, p := range v.Pods {
		all = append(all, p.Namespace+"/"+p.Name)
	}
	slices.Sort(all)
	return all
}
