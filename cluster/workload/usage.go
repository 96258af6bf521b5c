package workload

import (
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"
)

// Usage is a running pod's use of CPU and memory, over all its containers, as the pod's runner measures it. Usage is
// never stored.
type Usage struct {
	Pod       string `json:"pod"` // namespace/name
	Node      string `json:"node"`
	Placement uint64 `json:"placement"` // as in PodStatus
	// Memory is the number of bytes that the kernel cannot reclaim, so it excludes cached files.
	Memory int64 `json:"memory"`
	// CPU is the average use in millicores over Window. Window is at least half a second, and about 15 s for a pod
	// whose usage is read regularly. If Window is 0, CPU is not known, because a container has just started or exited.
	CPU    int64         `json:"cpu"`
	Window time.Duration `json:"window"`
	// Breakdown is nil if the pod has one container, or if the pod's node does not tell its containers apart. The
	// Breakdown is shared, and must not be modified.
	Breakdown *UsageBreakdown `json:"breakdown,omitempty"`
}

// UsageBreakdown divides a [Usage] among the running containers of the pod.
type UsageBreakdown struct {
	Containers map[string]ContainerUsage `json:"containers"` // by name
}

// ContainerUsage is one container's part of a [Usage], in the same units and over the same Window.
type ContainerUsage struct {
	Memory int64 `json:"memory"`
	CPU    int64 `json:"cpu"`
}

func isMeasurable(metric string) bool { return metric == "cpu" || metric == "memory" }

func (t Target) isMeasured() bool { return (t.Measured || t.Utilization > 0) && isMeasurable(t.Metric) }

func (v *validator) checkTarget(path string, t Target) {
	given := slices.DeleteFunc([]float64{t.PerPod, t.Value, float64(t.Utilization)}, func(x float64) bool {
		return x == 0
	})

	if len(given) != 1 || !(given[0] > 0) {
		v.Add(path, "must have one of perPod, value and utilization, above 0")
	}

	checkRange(v, path+".utilization", max(t.Utilization, 0), 0, math.MaxInt32)
	if t.Measured && (!isMeasurable(t.Metric) || t.Value != 0) {
		v.Add(path+".measured", `applies only to the metrics "cpu" and "memory", and not with value`)
	}
	if t.Container != "" && !t.Measured && t.Utilization == 0 {
		v.Add(path+".container", "applies only with measured or utilization")
	}
}

func (v *validator) checkRequestsForTargets(s *Set) {
	for i, t := range s.Autoscale.Targets {
		if _, exists := s.Pod.FindContainer(t.Container); !exists {
			v.Addf(fmt.Sprintf("autoscale.targets[%d].container", i), "is %.70q; the pod has no such container",
				t.Container)
		} else if t.Utilization > 0 && t.requestOf(&s.Pod) <= 0 {
			v.Addf(fmt.Sprintf("autoscale.targets[%d].utilization", i), "needs a request for %.70s in pod.requests",
				t.Metric)
		}
	}
}

// addMeasurements adds to the reported numbers those that the API server has fetched, and those that the nodes measure.
// Reported numbers take precedence.
func (c *ownerController) addMeasurements(ctx context.Context, m *managedSet, a *Autoscale, all map[string]Readings) {
	var pods []*Pod
	var usage []Usage
	if c.Usage != nil && slices.ContainsFunc(a.Targets, Target.isMeasured) {
		for _, p := range m.planner.pods.byName {
			if p.isActive() {
				pods = append(pods, p.Pod)
			}
		}
		usage = c.Usage(ctx, pods)
	}

	fetched := loadFetched(ctx, c.Store, a.manifestKey, a.manifestRevision)
	for _, t := range a.Targets {
		reported, isReported := all[t.Metric]
		switch {
		case t.isMeasured():
			all[t.ownReadingsKey()] = t.addUsage(reported, pods, usage)
		case t.isFetched && !isReported:
			all[t.ownReadingsKey()] = t.fetchedReadings(fetched, time.Now())
		}
	}
}

// addUsage returns a copy of the readings in which the pods without a number have their usage.
func (t Target) addUsage(readings Readings, pods []*Pod, usage []Usage) Readings {
	byKey := make(map[string]*Pod, len(pods))
	for _, p := range pods {
		byKey[p.Key()] = p
	}

	values := make(map[string]float64, len(usage))
	for _, u := range usage {
		p := byKey[u.Pod]
		if p == nil {
			continue
		}

		switch used, isKnown := u.ofContainer(p, t.Container); {
		case !isKnown:
		case t.Metric == "memory":
			values[p.Name] = float64(used.Memory)
		case u.Window > 0:
			values[p.Name] = float64(used.CPU)
		}
	}

	maps.Copy(values, readings.Pods)
	return Readings{Set: readings.Set, Pods: values}
}

// ofContainer takes the name "" for the whole pod.
func (u Usage) ofContainer(p *Pod, name string) (used ContainerUsage, isKnown bool) {
	if name != "" && u.Breakdown != nil {
		used, isKnown = u.Breakdown.Containers[name]
		return used, isKnown
	}

	hasSidecar := slices.ContainsFunc(p.Init, func(c Container) bool { return c.Sidecar })
	runsAlone := name == p.MainName() && len(p.Containers) == 0 && !hasSidecar
	return ContainerUsage{Memory: u.Memory, CPU: u.CPU}, name == "" || runsAlone
}
