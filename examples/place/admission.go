package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/examples/internal/manifests"
	"github.com/clusterparts/clusterparts/scheduler"
)

// The objects that decide whether, and in which order, pods are admitted to nodes.
type (
	priorityClass struct {
		Metadata         objectMeta
		Value            int32
		GlobalDefault    bool
		PreemptionPolicy string
	}

	resourceQuota struct {
		Metadata objectMeta
		Spec     struct {
			Hard          map[string]json.RawMessage
			Scopes        []string
			ScopeSelector any
		}
	}

	podGroup struct {
		Metadata objectMeta
		Spec     map[string]json.RawMessage
	}
)

// labelPodGroup names a pod's group for the coscheduling plugin.
const labelPodGroup = "scheduling.x-k8s.io/pod-group"

func systemPriorityClasses() map[string]priorityClass {
	return map[string]priorityClass{
		"system-cluster-critical": {Value: 2_000_000_000},
		"system-node-critical":    {Value: 2_000_001_000},
	}
}

// addPriorityClass lets the lowest of several global defaults count, as Kubernetes does.
func (c *cluster) addPriorityClass(k priorityClass) error {
	if k.Metadata.Name == "" {
		return fmt.Errorf("the PriorityClass of value %d has no metadata.name", k.Value)
	}
	c.priorityClasses[k.Metadata.Name] = k
	if old, ok := c.priorityClasses[""]; k.GlobalDefault && (!ok || k.Value < old.Value) {
		c.priorityClasses[""] = k
	}
	return nil
}

// decodePod decodes a pod, and resolves its priority class and its group's label.
func (c *cluster) decodePod(obj manifests.Object) (p scheduler.Pod, err error) {
	if err := obj.Decode(&p); err != nil {
		return p, err
	}
	if group := p.Labels[labelPodGroup]; c.labeledGangs[p.Namespace+"/"+group] {
		p.Gang = cmp.Or(p.Gang, group)
	}

	var k struct {
		Spec struct {
			Priority          *int32
			PriorityClassName string
		}
	}

	unresolved := obj.Decode(&k) == nil && k.Spec.Priority == nil
	if class, ok := c.priorityClasses[k.Spec.PriorityClassName]; ok && unresolved {
		p.Priority, p.NoPreemption = class.Value, p.NoPreemption || class.PreemptionPolicy == "Never"
		p.Unread = slices.DeleteFunc(p.Unread, func(path string) bool { return path == "spec.priorityClassName" })
	}

	return p, nil
}

func (c *cluster) addQuota(k resourceQuota) error {
	q := scheduler.Quota{Namespace: k.Metadata.namespaceOrDefault(), Name: k.Metadata.Name, Hard: scheduler.Resources{}}
	object := "ResourceQuota " + q.Key()
	if len(k.Spec.Scopes) > 0 || k.Spec.ScopeSelector != nil {
		c.warnOfIgnoredFields(object, []string{"all of it, because it has scopes"})
		return nil
	}

	var ignored []string
	for name, quantity := range k.Spec.Hard {
		resource, ok := requestLimitedBy(name)
		if !ok {
			ignored = append(ignored, "spec.hard["+name+"]")
			continue
		}

		amount, err := scheduler.ParseQuantity(resource, strings.Trim(string(quantity), `"`))
		if err != nil {
			return fmt.Errorf("%s: spec.hard[%s]: %w", object, name, err)
		}

		if other, ok := q.Hard[resource]; !ok || amount < other {
			q.Hard[resource] = amount
		}
	}

	c.warnOfIgnoredFields(object, ignored)
	return c.state.SetQuota(q)
}

// requestLimitedBy returns the resource of pods that an entry of a quota limits, if any.
func requestLimitedBy(name string) (resource string, ok bool) {
	if name == "pods" || name == "count/pods" {
		return scheduler.ResourcePods, true
	}
	resource, prefixed := strings.CutPrefix(name, "requests.")
	return resource, prefixed && strings.Contains(resource, "/") || strings.HasPrefix(resource, "hugepages-") ||
		slices.Contains([]string{"cpu", "memory", "ephemeral-storage"}, resource)
}

// addPodGroup reads Kubernetes' PodGroup, and that of the coscheduling plugin, which has minMember.
func (c *cluster) addPodGroup(k podGroup) error {
	g := scheduler.Gang{Namespace: k.Metadata.namespaceOrDefault(), Name: k.Metadata.Name}
	var policy struct {
		Basic *struct{}
		Gang  struct{ MinCount int }
	}
	var constraints struct{ Topology []struct{ Key string } }
	var ignored []string

	object := "PodGroup " + g.Key()
	fields := map[string]any{"schedulingPolicy": &policy, "schedulingConstraints": &constraints, "minMember": &g.Min}
	for name, value := range k.Spec {
		if fields[name] == nil {
			ignored = append(ignored, "spec."+name)
		} else if err := json.Unmarshal(value, fields[name]); err != nil {
			return fmt.Errorf("%s: spec.%s: %w", object, name, err)
		}
	}

	c.warnOfIgnoredFields(object, ignored)
	c.labeledGangs[g.Key()] = g.Min > 0

	g.Min = cmp.Or(g.Min, policy.Gang.MinCount)
	if policy.Basic != nil {
		g.Min = 1
	}

	for _, t := range constraints.Topology {
		g.Within, g.Required = append(g.Within, t.Key), true
	}

	return c.state.SetGang(g)
}
