package main

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler"
)

func yamlObject(apiVersion, kind, metadata, rest string) string {
	return fmt.Sprintf("---\n{apiVersion: %s, kind: %s, metadata: {name: %s}, %s}\n", apiVersion, kind, metadata, rest)
}

func yamlPodSpec(cpu int, more string) string {
	return fmt.Sprintf("spec: {containers: [{name: c, resources: {requests: {cpu: %d}}}], %s}", cpu, more)
}

func TestEveryObjectIsUsedOrNamed(t *testing.T) {
	pod := func(name string, cpu int, more string) string {
		return yamlObject("v1", "Pod", name, yamlPodSpec(cpu, more))
	}

	app := func(kind, name, more string) string {
		return yamlObject("apps/v1", kind, name,
			"spec: {selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}}, "+yamlPodSpec(1, "")+"}, "+
				more+"}")
	}

	job := func(name, status string) string {
		return yamlObject("batch/v1", "Job", name,
			"spec: {parallelism: 3, completions: 5, template: {"+yamlPodSpec(1, "")+"}}, status: {"+status+"}")
	}

	class := func(more string) string {
		return yamlObject("scheduling.k8s.io/v1", "PriorityClass", "high", "value: 9, "+more)
	}

	const member, labeled = "schedulingGroup: {podGroupName: g}", ", labels: {" + labelPodGroup + ": g}"
	group := yamlObject("scheduling.k8s.io/v1beta1", "PodGroup", "g", "spec: {schedulingPolicy: {gang: {minCount: 2}}}")

	later := strings.Replace(app("Deployment", "w", ""), "containers:", "later: 1, containers:", 1)
	running := pod("w-0, labels: {a: b}", 1, "nodeName: n1")
	for name, c := range map[string]struct {
		input, placed, says string
		status              int
	}{
		"invalid, bound":   {pod("a", 4, "nodeName: n1, later: 1") + pod("b", 4, ""), "", "ignored: spec.later", exitPending},
		"invalid, pending": {pod("a", -1, "") + pod("b", 4, ""), "b", "must not be negative", exitFailed},
		"invalid node":     {yamlObject("v1", "Node", "n2", "status: {later: 1, allocatable: {cpu: 8}}") + pod("a", 8, ""), "a", "Node n2: ignored: status.later", exitOK},
		"quota": {
			pod("a", 2, "") + pod("b", 1, "") +
				yamlObject("v1", "ResourceQuota", "q", "spec: {hard: {requests.cpu: 1, limits.cpu: 9}}"),
			"b",
			"ignored: spec.hard[limits.cpu]",
			exitPending,
		},
		"scoped quota":    {pod("a", 2, "") + yamlObject("v1", "ResourceQuota", "q", "spec: {hard: {pods: 0}, scopes: [BestEffort]}"), "a", "it has scopes", exitOK},
		"class":           {pod("a", 4, "") + pod("b", 4, "priorityClassName: high") + class(""), "b", "placed\n", exitPending},
		"default class":   {pod("a", 4, "priority: 0") + pod("b", 4, "") + class("globalDefault: true"), "b", "", exitPending},
		"missing class":   {pod("a", 4, "priorityClassName: high"), "a", "ignored: spec.priorityClassName", exitOK},
		"gang":            {pod("a", 2, member) + pod("b", 2, member) + group, "a b", "", exitOK},
		"gang too large":  {pod("a", 3, member) + pod("b", 3, member) + group, "", "no room together", exitPending},
		"gang by label":   {pod("a"+labeled, 1, "") + yamlObject("scheduling.x-k8s.io/v1alpha1", "PodGroup", "g", "spec: {minMember: 2}"), "", "too few pods", exitPending},
		"deployment":      {app("Deployment", "w", "replicas: 3") + app("ReplicaSet", "r, ownerReferences: [{kind: Deployment, name: w}]", "replicas: 3") + running, "w-1 w-2", "", exitOK},
		"later, running":  {later + running, "", "already bound", exitOK},
		"later, missing":  {later, "", "spec.later", exitFailed},
		"misspelt":        {app("Deployment", "w", "replica: 3"), "", "spec.replica: unknown field", exitFailed},
		"later, stored":   {app("Deployment", "w, uid: u", "later: 3"), "w-0", "ignored: spec.later", exitOK},
		"wrong selector":  {strings.Replace(app("Deployment", "w", ""), "a: b", "a: c", 1), "", "spec.selector: does not match", exitFailed},
		"job with a pod":  {job("j", "") + pod("x, labels: {job-name: j}", 1, "nodeName: n1"), "j-0 j-1", "", exitOK},
		"stateful set":    {app("StatefulSet", "w", "volumeClaimTemplates: [{}]"), "w-0", "ignored: volumeClaimTemplates", exitOK},
		"daemon set":      {app("DaemonSet", "w", "") + running + yamlObject("v1", "Node", "n2", "status: {allocatable: {cpu: 1}}"), "w-n2", "", exitOK},
		"jobs":            {job("j", "succeeded: 3") + job("k", `conditions: [{type: Failed, status: "True"}]`), "j-0 j-1", "", exitOK},
		"other scheduler": {pod("a", 1, "schedulerName: volcano"), "a", "ignored: schedulerName volcano", exitOK},
		"repeated":        {pod("a", 9, "") + pod("a", 1, ""), "a", "Pod default/a is repeated", exitOK},
		"other kinds":     {yamlObject("batch/v1", "CronJob", "c", "") + yamlObject("longhorn.io/v1", "Node", "n1", ""), "", "not used: 1 CronJob.batch, 1 Node.longhorn.io", exitOK},
	} {
		status, out, errs := runPlace(t, yamlObject("v1", "Node", "n1", "status: {allocatable: {cpu: 4}}")+c.input,
			"explain")
		var placed []string
		for line := range strings.Lines(out) {
			if strings.Contains(line, " placed") {
				placed = append(placed, strings.TrimPrefix(strings.Fields(line)[0], "default/"))
			}
		}

		if status != c.status || strings.Join(placed, " ") != c.placed || !strings.Contains(out+errs, c.says) {
			t.Errorf("%s: status %d\n%s%s", name, status, out, errs)
		}
	}
}

func TestQuotaIsGivenAsTheReason(t *testing.T) {
	input := yamlObject("v1", "Node", "n1", "") + yamlObject("v1", "Pod", "a", yamlPodSpec(0, "")) +
		yamlObject("v1", "ResourceQuota", "q", "spec: {hard: {pods: 0}}")
	for _, args := range []string{
		"feasible", "feasible -o text", "explain -pod default/a", "explain -pod default/a -o json",
	} {
		status, out, errs := runPlace(t, input, strings.Fields(args)...)
		if status != exitPending || !strings.Contains(out, "quota") {
			t.Errorf("%s: status %d, %s%s", args, status, out, errs)
		}
	}
}

// Allocations stand for time, which depends on the machine's load.
func TestExplainIsLinearInPods(t *testing.T) {
	allocations := func(pods int) float64 {
		var input strings.Builder
		input.WriteString(`{"apiVersion":"v1","kind":"Node","metadata":{"name":"n"}}`)
		for i := range pods {
			fmt.Fprintf(&input, `{"apiVersion":"v1","kind":"Pod","metadata":{"name":"p%040d"}}`, i)
		}

		return testing.AllocsPerRun(1, func() {
			status := run(t.Context(), []string{"explain"}, strings.NewReader(input.String()), io.Discard, io.Discard)
			if status != exitOK {
				t.Errorf("status %d", status)
			}
		})
	}

	if few, many := allocations(100), allocations(400); many > 5*few {
		t.Errorf("%.0f allocations for 100 pods, %.0f for 400", few, many)
	}
}

// Matching each workload against its whole namespace would be quadratic.
func TestWorkloadIsMatchedAgainstFewPods(t *testing.T) {
	var pods []scheduler.Pod
	for i := range 100 {
		pods = append(pods, scheduler.Pod{
			Namespace: fmt.Sprint(i % 2),
			Labels:    clusterparts.Labels{"all": "", "app": fmt.Sprint(i / 10)},
		})
	}

	index := indexActivePods(pods)
	for text, want := range map[string]int{"all=,app=3": 5, "app=none": 0, "app!=3": 50, "app in (1,2)": 50} {
		selector, err := clusterparts.ParseSelector(text)
		if got := len(index.candidatesFor("0", selector)); err != nil || got != want {
			t.Errorf("%s: %d candidates, want %d; %v", text, got, want, err)
		}
	}
}
