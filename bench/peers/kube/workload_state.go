package main

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	apps "k8s.io/api/apps/v1"
	batch "k8s.io/api/batch/v1"
	v1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	podutil "k8s.io/kubernetes/pkg/api/v1/pod"
	daemonutil "k8s.io/kubernetes/pkg/controller/daemon/util"
	deploymentutil "k8s.io/kubernetes/pkg/controller/deployment/util"
)

func isReady(p *v1.Pod) bool { return podutil.IsPodReady(p) }

// nodeOf returns the node that a DaemonSet's pod is for. All others share one, so that none is deleted for its
// neighbours.
func nodeOf(p *v1.Pod) string {
	node, _ := daemonutil.GetTargetNodeName(p)
	return cmp.Or(node, "n0")
}

// describePod leaves out what tells interchangeable pods apart.
func (s *scenario) describePod(p *v1.Pod) string {
	place := cmp.Or(p.Labels[apps.PodIndexLabel], p.Annotations[batch.JobCompletionIndexAnnotation], "-")
	switch s.kind {
	case "DaemonSet":
		place = nodeOf(p)
	case "CronJob":
		place = p.OwnerReferences[0].Name
	}

	minReady, _ := s.spec["minReadySeconds"].(int)
	state := "running"
	switch {
	case p.DeletionTimestamp != nil:
		return place + " " + p.Spec.Containers[0].Image + " stopping"
	case p.Status.Phase == v1.PodPending:
		state = "pending"
	case podutil.IsPodAvailable(p, int32(minReady), metav1.Now()):
		state = "available"
	case isReady(p):
		state = "ready"
	}

	for _, c := range p.Status.ContainerStatuses {
		state += strings.Repeat("+", int(c.RestartCount))
	}

	return place + " " + p.Spec.Containers[0].Image + " " + state
}

func (s *scenario) observeState() {
	client, get, step := s.api.client, metav1.GetOptions{}, s.step
	stopping := map[string]bool{}
	step.Pods = []string{}
	for _, p := range s.listPods() {
		if p.Status.Phase == v1.PodRunning || p.Status.Phase == v1.PodPending && p.DeletionTimestamp == nil {
			step.Pods, stopping[p.Name] = append(step.Pods, s.describePod(&p)), p.DeletionTimestamp != nil
		}
	}

	slices.Sort(step.Pods)
	note := func(format string, args ...any) { step.Status = append(step.Status, fmt.Sprintf(format, args...)) }
	const counts = "replicas %d, active %d, updated %d, ready %d, available %d"
	switch s.kind {
	case "Deployment":
		d := mustGet(client.AppsV1().Deployments(metav1.NamespaceDefault).Get(s.ctx, workloadName, get))
		note(counts, *d.Spec.Replicas, d.Status.Replicas, d.Status.UpdatedReplicas, d.Status.ReadyReplicas,
			d.Status.AvailableReplicas)
		state := describeRollout(d)
		note("%s", state)
		sets := mustGet(client.AppsV1().ReplicaSets("").List(s.ctx, metav1.ListOptions{})).Items

		revision := func(r apps.ReplicaSet) int {
			return mustGet(strconv.Atoi(r.Annotations[deploymentutil.RevisionAnnotation]))
		}

		slices.SortFunc(sets, func(a, b apps.ReplicaSet) int { return revision(a) - revision(b) })
		for _, r := range sets {
			// With Recreate, a template gets its revision only when the old pods are gone.
			if d.Spec.Strategy.RollingUpdate != nil && (*r.Spec.Replicas > 0 ||
				state == "Complete" && !slices.Contains(slices.Collect(maps.Values(stopping)), true)) {
				note("revision %d: %d of %s", revision(r), *r.Spec.Replicas, r.Spec.Template.Spec.Containers[0].Image)
			}
		}
	case "StatefulSet":
		set := mustGet(client.AppsV1().StatefulSets(metav1.NamespaceDefault).Get(s.ctx, workloadName, get))
		note("replicas %d, ready %d, available %d",
			*set.Spec.Replicas, set.Status.ReadyReplicas, set.Status.AvailableReplicas)

		for _, c := range mustGet(client.CoreV1().PersistentVolumeClaims("").List(s.ctx, metav1.ListOptions{})).Items {
			// Kubernetes deletes a claim only with its pod, and keeps one whose pod was missing at the time.
			_, hasPod := stopping[strings.TrimPrefix(c.Name, "data-")]
			if hasPod ||
				set.Spec.PersistentVolumeClaimRetentionPolicy.WhenScaled ==
					apps.RetainPersistentVolumeClaimRetentionPolicyType {
				note("claim %s", c.Name)
			}
		}
	case "DaemonSet":
		note("replicas %d", mustGet(client.AppsV1().DaemonSets(metav1.NamespaceDefault).Get(s.ctx, workloadName,
			get)).Status.DesiredNumberScheduled)
	}

	for _, j := range mustGet(client.BatchV1().Jobs("").List(s.ctx, metav1.ListOptions{})).Items {
		note("job %s: %s", j.Name, describeJob(&j))
	}

	for _, b := range mustGet(client.PolicyV1().PodDisruptionBudgets("").List(s.ctx, metav1.ListOptions{})).Items {
		note("disruptions %d", b.Status.DisruptionsAllowed)
	}

	slices.Sort(step.Status)
}

func describeRollout(d *apps.Deployment) string {
	switch progress := deploymentutil.GetDeploymentCondition(d.Status, apps.DeploymentProgressing); {
	case d.Spec.Paused:
		return "Paused"
	case deploymentutil.DeploymentComplete(d, &d.Status):
		return "Complete"
	case progress != nil && progress.Reason == deploymentutil.TimedOutReason:
		return "Stalled"
	}
	return "Progressing"
}

// overlooksRollout reports whether a Deployment with a short deadline still reports the success of an earlier template.
// That happens when all old pods go at once, and then the deadline never runs.
func (s *scenario) overlooksRollout() bool {
	if s.spec["progressDeadlineSeconds"] != 100 {
		return false
	}

	client := s.api.client.AppsV1()
	d := mustGet(client.Deployments(metav1.NamespaceDefault).Get(s.ctx, workloadName, metav1.GetOptions{}))

	progress := deploymentutil.GetDeploymentCondition(d.Status, apps.DeploymentProgressing)
	return progress != nil && progress.Reason == deploymentutil.NewRSAvailableReason &&
		slices.ContainsFunc(mustGet(client.ReplicaSets("").List(s.ctx, metav1.ListOptions{})).Items,
			func(r apps.ReplicaSet) bool {
				return *r.Spec.Replicas > 0 && !strings.Contains(progress.Message, r.Name)
			})
}

// settlesEarly reports whether a StatefulSet has just taken a template as rolled out while it has too many pods.
// Kubernetes then also counts those that it is about to remove.
func (s *scenario) settlesEarly() bool {
	set, err := s.api.client.AppsV1().StatefulSets(metav1.NamespaceDefault).Get(s.ctx, workloadName,
		metav1.GetOptions{})
	if err != nil {
		return false
	}
	before := s.settled
	s.settled = set.Status.CurrentRevision
	return before != s.settled && len(s.listPods()) > int(*set.Spec.Replicas)
}

func describeJob(j *batch.Job) string {
	holds := func(t batch.JobConditionType) bool {
		return slices.ContainsFunc(j.Status.Conditions, func(c batch.JobCondition) bool {
			return c.Type == t && c.Status == v1.ConditionTrue
		})
	}

	state := "Progressing"
	switch {
	case holds(batch.JobFailed):
		return "JobFailed" // without numbers: Kubernetes counts the pods that it then deletes
	case holds(batch.JobFailureTarget):
		return "failing"
	case holds(batch.JobComplete):
		state = "Complete"
	case holds(batch.JobSuspended):
		state = "Paused"
	}

	return fmt.Sprintf("%s, succeeded %d, failed %d", state, j.Status.Succeeded, j.Status.Failed)
}
