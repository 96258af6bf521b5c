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

// workload is a Deployment, ReplicaSet, StatefulSet, DaemonSet or Job. It is not read by cluster/workload.FromManifest,
// which refuses a workload for fields that do not affect placement, and drops what does: the status, the selector, the
// priority class and ephemeral claims.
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

// existingPods returns the active pods that the workload selects.
func (w *workload) existingPods(active podIndex) []*scheduler.Pod {
	namespace, selector := w.Metadata.namespaceOrDefault(), w.Spec.Selector
	if selector == nil && w.kind == "Job" { // the API server generates it
		return active[namespacedLabel{namespace, "job-name", w.Metadata.Name}]
	}
	return slices.DeleteFunc(active.candidatesFor(namespace, selector), func(p *scheduler.Pod) bool {
		return !selector.Matches(p.Labels)
	})
}

// podIndex lists pods under each of their labels, and under the empty label of their namespace.
type podIndex map[namespacedLabel][]*scheduler.Pod

type namespacedLabel struct{ namespace, key, value string }

func indexActivePods(pods []scheduler.Pod) podIndex {
	index := podIndex{}
	for i := range pods {
		p := &pods[i]
		if p.Finished || p.Terminating {
			continue
		}
		label := namespacedLabel{namespace: p.Namespace}
		index[label] = append(index[label], p)
		for label.key, label.value = range p.Labels {
			index[label] = append(index[label], p)
		}
	}

	return index
}

// candidatesFor returns a new list of the pods that have the rarest label that the selector requires.
func (index podIndex) candidatesFor(namespace string, selector *clusterparts.Selector) []*scheduler.Pod {
	fewest := index[namespacedLabel{namespace: namespace}]
	for _, r := range selector.Requirements() {
		if r.Operator != clusterparts.OpIn || len(r.Values) != 1 {
			continue
		}
		if pods := index[namespacedLabel{namespace, r.Key, r.Values[0]}]; len(pods) < len(fewest) {
			fewest = pods
		}
	}

	return slices.Clone(fewest)
}

// expandWorkloads adds the pods that the workloads' controllers would create, beside those in the manifests.
func (c *cluster) expandWorkloads() {
	active := indexActivePods(c.pods)
	for i := range c.workloads {
		if w := &c.workloads[i]; !c.hasOwnerOf(w) {
			c.reportRejection(c.addMissingPods(w, w.existingPods(active)))
		}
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
	if w.kind != "DaemonSet" && len(existing) >= w.desiredPods() {
		return nil // it runs, whether or not its template can be read
	}

	template, err := c.decodeTemplate(w)
	if err != nil {
		return err
	}

	if s := w.Spec.Selector; s != nil && !s.Matches(template.Labels) {
		return fmt.Errorf("%s: %v: spec.selector: does not match spec.template.metadata.labels", w.source, w)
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
		"metadata": map[string]any{
			"namespace": w.Metadata.Namespace,
			"name":      w.Metadata.Name,
			"labels":    t.Metadata.Labels,
		}})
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
	return slices.DeleteFunc(c.state.DaemonSetPods(template), func(p scheduler.Pod) bool {
		return served[daemonNode(&p)]
	})
}

// daemonNode returns the node that a pod is bound or pinned to, or "".
func daemonNode(p *scheduler.Pod) string {
	if p.Node != "" || len(p.NodeAffinity) == 0 || len(p.NodeAffinity[0].Names) == 0 {
		return p.Node
	}
	names := p.NodeAffinity[0].Names
	return names[len(names)-1].Values[0]
}
