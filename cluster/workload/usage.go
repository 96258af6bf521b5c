package workload

import (
	"context"
	"fmt"
	"math"
	"path"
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
}

func (v *validator) checkRequestsForTargets(s *Set) {
	for i, t := range s.Autoscale.Targets {
		if t.Utilization > 0 && s.Pod.Requests[t.Metric] <= 0 {
			v.Addf(fmt.Sprintf("autoscale.targets[%d].utilization", i), "needs a request for %.70s in pod.requests",
				t.Metric)
		}
	}
}

// addMeasurements gives the pods that have reported nothing their usage, for the measured targets.
func (c *ownerController) addMeasurements(ctx context.Context, m *managedSet, a *Autoscale, all map[string]Readings) {
	if c.Usage == nil || !slices.ContainsFunc(a.Targets, Target.isMeasured) {
		return
	}

	var pods []*Pod
	for _, p := range m.planner.pods.byName {
		if p.isActive() {
			pods = append(pods, p.Pod)
		}
	}

	usage := c.Usage(ctx, pods)
	for _, t := range a.Targets {
		if !t.isMeasured() {
			continue
		}

		readings := all[t.Metric]
		if readings.Pods == nil {
			readings.Pods = map[string]float64{}
		}

		for _, u := range usage {
			switch _, reported := readings.Pods[path.Base(u.Pod)]; {
			case reported:
			case t.Metric == "memory":
				readings.Pods[path.Base(u.Pod)] = float64(u.Memory)
			case u.Window > 0:
				readings.Pods[path.Base(u.Pod)] = float64(u.CPU)
			}
		}

		all[t.Metric] = readings
	}
}
