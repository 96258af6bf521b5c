package main

import (
	"encoding/json"
	"fmt"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/examples/internal/manifests"
	"github.com/clusterparts/clusterparts/scheduler"
)

// maxReplicas is the number of pods that a Kubernetes cluster is designed for.
const maxReplicas = 150_000

// workload is a Deployment, ReplicaSet, StatefulSet, DaemonSet or Job.
type workload struct {
	kind, source string

	Metadata objectMeta
	Spec     struct {
		Replicas, Parallelism, Completions *int
		Suspend                            bool
		Selector                           *clusterparts.Selector
		Template                           struct {
			Metadata objectMeta
			Spec     json.RawMessage
		}
		VolumeClaimTemplates, Scheduling any
	}
	Status struct {
		Succeeded  int
		Conditions []struct{ Type, Status string }
	}
}

func (w *workload) String() string { return w.kind + " " + w.Metadata.namespacedName() }

func (c *cluster) addWorkload(obj manifests.Object) error {
	return decodeAndApply(obj, func(w workload) error {
		w.kind, w.source = obj.Kind, obj.Source
		if n := w.desiredPods(); n < 0 || n > maxReplicas {
			return fmt.Errorf("%v: %d replicas is not between 0 and %d", &w, n, maxReplicas)
		}
		if w.Spec.Template.Spec == nil {
			return fmt.Errorf("%v: spec.template.spec: required", &w)
		}
		c.workloads = appendOrReplace(c, c.workloads, w.String(), w)
		return nil
	})
}

// desiredPods returns how many pods should run at once. It does not apply to a DaemonSet.
func (w *workload) desiredPods() int {
	for _, c := range w.Status.Conditions {
		if c.Status == "True" && (c.Type == "Complete" || c.Type == "Failed") {
			return 0
		}
	}
	n := 1
	switch s := &w.Spec; {
	case s.Suspend || s.Completions == nil && w.Status.Succeeded > 0:
		return 0
	case s.Replicas != nil:
		n = *s.Replicas
	case s.Parallelism != nil:
		n = *s.Parallelism
	}
	if w.Spec.Completions != nil {
		n = min(n, max(*w.Spec.Completions-w.Status.Succeeded, 0))
	}
	return n
}

func (w *workload) selectsPod(p *scheduler.Pod) bool {
	if w.Spec.Selector == nil { // the API server generates that of a Job
		return w.kind == "Job" && p.Labels["job-name"] == w.Metadata.Name
	}
	return w.Spec.Selector.Matches(p.Labels)
}

// expandWorkloads adds the pods that the workloads' controllers would create, beside those in the manifests.
func (c *cluster) expandWorkloads() {
	active := map[string][]*scheduler.Pod{} // by namespace
	for i := range c.pods {
		if p := &c.pods[i]; !p.Finished && !p.Terminating {
			active[p.Namespace] = append(active[p.Namespace], p)
		}
	}
	for i := range c.workloads {
		w := &c.workloads[i]
		if c.hasOwnerOf(w) {
			continue
		}
		existing := slices.DeleteFunc(slices.Clone(active[w.Metadata.namespaceOrDefault()]), func(p *scheduler.Pod) bool { return !w.selectsPod(p) })
		c.reportRejection(c.addMissingPods(w, existing))
	}
}

// hasOwnerOf reports whether another workload accounts for the pods of w, as a Deployment does for its ReplicaSets.
func (c *cluster) hasOwnerOf(w *workload) bool {
	for _, owner := range w.Metadata.OwnerReferences {
		if _, ok := c.positions[owner.Kind+" "+w.Metadata.namespaceOrDefault()+"/"+owner.Name]; ok {
			return true
		}
	}
	return false
}

func (c *cluster) addMissingPods(w *workload, existing []*scheduler.Pod) error {
	template, err := c.decodeTemplate(w)
	if err != nil {
		return err
	}
	var missing []scheduler.Pod
	if w.kind == "DaemonSet" {
		missing = c.missingDaemonPods(template, existing)
	} else {
		missing = c.newReplicas(template, w.desiredPods()-len(existing))
	}
	for _, p := range missing {
		if err := c.addPod(p); err != nil {
			return fmt.Errorf("%s: %v: %w", w.source, w, err)
		}
	}
	return nil
}

func (c *cluster) decodeTemplate(w *workload) (scheduler.Pod, error) {
	t := &w.Spec.Template
	data, err := json.Marshal(map[string]any{"spec": t.Spec,
		"metadata": map[string]any{"namespace": w.Metadata.Namespace, "name": w.Metadata.Name, "labels": t.Metadata.Labels}})
	if err != nil {
		return scheduler.Pod{}, err
	}
	p, err := c.decodePod(manifests.Object{Source: fmt.Sprintf("%s: template of %v", w.source, w), Data: data})
	if w.Spec.VolumeClaimTemplates != nil {
		p.Unread = append(p.Unread, "volumeClaimTemplates of its "+w.kind)
	}
	if w.Spec.Scheduling != nil {
		p.Unread = append(p.Unread, "scheduling of its "+w.kind)
	}
	return p, err
}

// newReplicas returns copies of the template, numbered from 0 around the names in use.
func (c *cluster) newReplicas(template scheduler.Pod, count int) (pods []scheduler.Pod) {
	for i := 0; len(pods) < count; i++ {
		p := template
		p.Name = fmt.Sprintf("%s-%d", template.Name, i)
		if _, taken := c.positions["Pod "+p.Key()]; !taken {
			pods = append(pods, p)
		}
	}
	return pods
}

func (c *cluster) missingDaemonPods(template scheduler.Pod, existing []*scheduler.Pod) []scheduler.Pod {
	served := map[string]bool{}
	for _, p := range existing {
		served[daemonNode(p)] = true
	}
	return slices.DeleteFunc(c.state.DaemonSetPods(template), func(p scheduler.Pod) bool { return served[daemonNode(&p)] })
}

// daemonNode returns the node that a pod is bound or pinned to, or "".
func daemonNode(p *scheduler.Pod) string {
	if p.Node != "" || len(p.NodeAffinity) == 0 || len(p.NodeAffinity[0].Names) == 0 {
		return p.Node
	}
	names := p.NodeAffinity[0].Names
	return names[len(names)-1].Values[0]
}
