package builtin

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/duration"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

const containerStatuses, initStatuses = "status.containerStatuses.*", "status.initContainerStatuses.*"

func sidecarsOf(pod *kube.Object) (names []any) {
	for _, c := range itemsAt(pod, "spec.initContainers.*", "restartPolicy", "Always") {
		names = append(names, c.Object["name"])
	}
	return names
}

func readyContainers(pod *kube.Object) string {
	ready := len(itemsAt(pod, containerStatuses, "ready", true))
	sidecars := sidecarsOf(pod)
	for _, c := range itemsAt(pod, initStatuses, "ready", true) {
		if slices.Contains(sidecars, c.Object["name"]) {
			ready++
		}
	}
	return fmt.Sprintf("%d/%d", ready, lengthAt(pod, "spec.containers")+int64(len(sidecars)))
}

// whyNotRunning takes a container's status.
func whyNotRunning(c *kube.Object) string {
	reason := firstAt(c, "state.waiting.reason state.terminated.reason")
	if code := valueAt(c, "state.terminated.exitCode"); reason == "" && code != nil {
		return fmt.Sprint("ExitCode:", code)
	}
	return reason
}

// podStatus is the one word that says most of why the pod does not simply run.
func podStatus(pod *kube.Object) string {
	phase := firstAt(pod, "status.phase")
	if pod.GetDeletionTimestamp() != nil && phase != "Succeeded" && phase != "Failed" {
		return "Terminating"
	}
	if len(itemsAt(pod, "status.conditions.*", "reason", "SchedulingGated")) > 0 {
		return "SchedulingGated"
	}
	if valueAt(pod, "status.reason") != nil && conditionOf(pod, kube.ConditionKeepsFiles) == "True" {
		return firstAt(pod, "status.reason")
	}

	if step := initStep(pod); step != "" && conditionOf(pod, "Initialized") != "True" {
		return "Init:" + step
	}

	for _, c := range itemsAt(pod, containerStatuses, "", nil) {
		if reason := whyNotRunning(c); reason != "" && (reason != "Completed" || phase == "Succeeded") {
			return reason
		}
	}

	return firstAt(pod, "status.reason status.phase")
}

func initStep(pod *kube.Object) string {
	for i, c := range itemsAt(pod, initStatuses, "", nil) {
		if valueAt(c, "state.terminated.exitCode") == int64(0) ||
			c.Object["started"] == true && slices.Contains(sidecarsOf(pod), c.Object["name"]) {
			continue
		} else if reason := whyNotRunning(c); reason != "" && reason != "PodInitializing" {
			return reason
		}
		return fmt.Sprintf("%d/%d", i, lengthAt(pod, "spec.initContainers"))
	}

	return ""
}

func podRestarts(pod *kube.Object) string {
	restarts := int64(0)
	last := time.Time{}
	for _, c := range itemsAt(pod, initStatuses+" "+containerStatuses, "", nil) {
		restarts += numberAt(c, "restartCount")
		if ended := timeAt(c, "lastState.terminated.finishedAt"); ended.After(last) {
			last = ended
		}
	}

	if restarts == 0 || last.IsZero() {
		return fmt.Sprint(restarts)
	}

	return fmt.Sprintf("%d (%s ago)", restarts, duration.HumanDuration(time.Since(last)))
}

func readinessGates(pod *kube.Object) string {
	gates := textsAt(pod, "spec.readinessGates.*.conditionType")
	if len(gates) == 0 {
		return none
	}
	return fmt.Sprintf("%d/%d", len(trueConditions(pod, gates...)), len(gates))
}

func trueConditions(o *kube.Object, of ...string) []string {
	return slices.DeleteFunc(slices.Clone(of), func(name string) bool { return conditionOf(o, name) != "True" })
}

func readyReplicas(o *kube.Object) string {
	return fmt.Sprintf("%d/%d", numberAt(o, "status.readyReplicas"), numberAt(o, "spec.replicas"))
}

func controllerOf(o *kube.Object) string {
	if owner := metav1.GetControllerOf(o); owner != nil {
		return strings.ToLower(schema.FromAPIVersionAndKind(owner.APIVersion, owner.Kind).GroupKind().String()) + "/" +
			owner.Name
	}
	return none
}

func jobStatus(job *kube.Object) string {
	if job.GetDeletionTimestamp() != nil {
		return append(trueConditions(job, "Complete", "Failed"), "Terminating")[0]
	}
	return append(trueConditions(job, "Complete", "Failed", "Suspended", "FailureTarget", "SuccessCriteriaMet"),
		"Running")[0]
}

func jobCompletions(job *kube.Object) string {
	wanted := firstAt(job, "spec.completions")
	if n := numberAt(job, "spec.parallelism"); wanted == "" && n > 1 {
		wanted = fmt.Sprint("1 of ", n)
	}
	return fmt.Sprintf("%d/%s", numberAt(job, "status.succeeded"), cmp.Or(wanted, "1"))
}

func jobDuration(job *kube.Object) string {
	if began := timeAt(job, "status.startTime"); !began.IsZero() {
		return duration.HumanDuration(cmp.Or(timeAt(job, "status.completionTime"), time.Now()).Sub(began))
	}
	return ""
}

func suspension(o *kube.Object) string {
	if valueAt(o, "spec.suspend") == true {
		return "True"
	}
	return "False"
}

func scalingTargets(o *kube.Object) string {
	var targets []string
	measured := itemsAt(o, "status.currentMetrics.*", "", nil)
	for i, metric := range itemsAt(o, "spec.metrics.*", "", nil) {
		member := "averageUtilization"
		unit := "%"
		current := unknown
		source := metricSource(metric)
		for _, other := range []string{"value", "averageValue"} {
			if valueAt(source, "target."+other) != nil {
				member, unit = other, ""
			}
		}

		if i < len(measured) {
			if value := firstAt(metricSource(measured[i]), "current."+member); value != "" {
				current = value + unit
			}
		}

		if member == "averageValue" && firstAt(metric, "object external") != "" {
			unit = " (avg)"
		}

		targets = append(targets,
			strings.Join(append(textsAt(source, "name"), current+"/"+firstAt(source, "target."+member)+unit), ": "))
	}

	const shown = 2
	if len(targets) > shown {
		return fmt.Sprintf("%s + %d more...", strings.Join(targets[:shown], ", "), len(targets)-shown)
	}

	return strings.Join(targets, ", ")
}

func metricSource(metric *kube.Object) *kube.Object {
	return append(itemsAt(metric, "resource containerResource pods object external", "", nil), &kube.Object{})[0]
}
