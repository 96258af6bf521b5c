package workload

import (
	"errors"
	"math"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
)

func TestTheContainerOfAMetricIsRead(t *testing.T) {
	text := yamlToJSON(t, autoscalerText(`metrics: [
		{type: ContainerResource, containerResource: {name: cpu, container: app, target: {type: Utilization, averageUtilization: 60}}}]`))

	unread, err := Runtime{Containers: true}.UnreadFields(text)
	if err != nil || len(unread) > 0 {
		t.Fatal(unread, err)
	}

	a, _ := AutoscaleFromManifest(text)
	expectSameJSON(t, "targets", a.Targets, []Target{{Metric: "cpu", Utilization: 60, Container: "app"}})
}

func TestAutoscalersNameForeignTargetsAndAnyMetric(t *testing.T) {
	for ref, want := range map[string]string{
		"apiVersion: apps/v1, kind: StatefulSet":           "StatefulSet/default/web",
		"apiVersion: extensions/v1beta1, kind: Deployment": "Deployment/default/web",
		"apiVersion: apps.kruise.io/v1, kind: StatefulSet": "StatefulSet.apps.kruise.io/default/web",
		"apiVersion: argoproj.io/v1alpha1, kind: Rollout":  "Rollout.argoproj.io/default/web",
	} {
		a, err := decodeAutoscaler(yamlToJSON(t, `{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {name: a},
			spec: {maxReplicas: 2, scaleTargetRef: {name: web, `+ref+`}, metrics: [{type: External, external: {target: {type: Value, value: 1},
			metric: {name: "_pubsub.googleapis.com|subscription|num_unacked_messages_by_region|total"}}}]}}`))
		if err != nil || a.target != want || len(a.unread) > 0 {
			t.Errorf("%s: %s, %v, %v; want %s", ref, a.target, a.unread, err, want)
		}
	}
}

func TestDecideScalesAnything(t *testing.T) {
	newPod := func(name string) *Pod {
		return &Pod{
			Namespace: "a", Name: name, Container: "app", Requests: map[string]int64{"cpu": 500},
			Containers: []Container{{Name: "proxy", Requests: map[string]int64{"cpu": 400}}},
			Status:     PodStatus{Phase: Running, Ready: true},
		}
	}

	parts := &UsageBreakdown{Containers: map[string]ContainerUsage{"app": {CPU: 100}, "proxy": {CPU: 25}}}
	split := []Usage{
		{Pod: "a/x", CPU: 125, Window: time.Second, Breakdown: parts},
		{Pod: "a/y", CPU: 125, Window: time.Second, Breakdown: parts},
		{Pod: "b/x", CPU: 9000, Window: time.Second},
	}
	whole := []Usage{{Pod: "a/x", CPU: 1, Window: time.Second}, {Pod: "a/y", CPU: 1, Window: time.Second}}
	queue := Target{Metric: "queue", PerPod: 10}
	total := func(n float64) Readings { return Readings{Set: &n} }

	for name, c := range map[string]struct {
		targets  []Target
		readings []Readings
		usage    []Usage
		want     ScalingDecision
	}{
		"a total":           {[]Target{queue}, []Readings{total(30)}, nil, ScalingDecision{2, 3, 3, 3, 0, []int{0}}},
		"within tolerance":  {[]Target{queue}, []Readings{total(21)}, nil, ScalingDecision{2, 2, 2, 2, 0, []int{0}}},
		"beyond the rate":   {[]Target{queue}, []Readings{total(500)}, nil, ScalingDecision{2, 50, 50, 6, 0, []int{0}}},
		"below the minimum": {[]Target{queue}, []Readings{total(0)}, nil, ScalingDecision{2, 0, 0, 1, 0, []int{0}}},
		"one name twice":    {[]Target{queue, queue}, []Readings{total(10), total(40)}, nil, ScalingDecision{2, 4, 4, 4, 1, []int{0, 1}}},
		"missing, and low":  {[]Target{queue, queue}, []Readings{total(1)}, nil, ScalingDecision{2, 2, 2, 2, -1, []int{0}}},
		"missing, and high": {[]Target{queue, queue}, []Readings{{}, total(40)}, nil, ScalingDecision{2, 4, 4, 4, 1, []int{1}}},
		"not a number":      {[]Target{queue}, []Readings{total(math.NaN())}, nil, ScalingDecision{2, 2, 2, 2, -1, nil}},
		"the whole pod":     {[]Target{{Metric: "cpu", Utilization: 50}}, nil, split, ScalingDecision{2, 1, 1, 1, 0, []int{0}}},
		"one container":     {[]Target{{Metric: "cpu", Utilization: 50, Container: "app"}}, nil, split, ScalingDecision{2, 4, 4, 4, 0, []int{0}}},
		"no breakdown":      {[]Target{{Metric: "cpu", Utilization: 50, Container: "app"}}, nil, whole, ScalingDecision{2, 2, 2, 2, -1, nil}},
		"no request":        {[]Target{{Metric: "memory", Utilization: 50}}, []Readings{total(0)}, split, ScalingDecision{2, 2, 2, 2, -1, nil}},
	} {
		a := Autoscale{Min: 1, Max: 99, Targets: c.targets, Down: ScalingRules{Window: -1}}
		replicas, memory, err := a.Decide(ScalingInput{
			Now:      time.Unix(1e9, 0),
			Replicas: 2,
			Pods:     []*Pod{newPod("x"), newPod("y")},
			Usage:    c.usage,
			Readings: c.readings,
		})
		if err != nil || replicas != c.want.To {
			t.Errorf("%s: %d, %v; want %d", name, replicas, err, c.want.To)
		}

		expectSameJSON(t, name, memory.Decision, c.want)
	}
}

func TestDecideRemembersItsWindow(t *testing.T) {
	a := Autoscale{Min: 1, Max: 9, Targets: []Target{{Metric: "queue", PerPod: 10}}}
	began := time.Unix(1e9, 0)
	in := ScalingInput{Now: began, Replicas: 5, Readings: []Readings{{Set: new(20.0)}}}
	for in.Replicas == 5 && in.Now.Sub(began) < time.Hour {
		var err error
		in.Replicas, in.Memory, err = a.Decide(in)
		if err != nil {
			t.Fatal(err)
		}

		in.Now = in.Now.Add(15 * time.Second)
	}

	if after := in.Memory.Evaluated.Sub(began); in.Replicas != 2 || after != 5*time.Minute {
		t.Errorf("%d replicas after %v; want 2 after the window of 5 min", in.Replicas, after)
	}

	replicas, _, err := new(Autoscale).Decide(in)
	if _, isTyped := errors.AsType[*clusterparts.FieldError](err); !isTyped || replicas != 2 {
		t.Errorf("without Max and Targets: %d, %v", replicas, err)
	}
}
