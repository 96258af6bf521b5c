package scenarios

import (
	"context"
	"encoding/json"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/scheduler"
)

// sharedLoad is spread evenly over the pods that run.
type sharedLoad struct{ millicores, bytes, pods, measurements atomic.Int64 }

func (l *sharedLoad) run(ctx context.Context, r cluster.Running) error {
	if r.Image == "unmeasured" {
		<-ctx.Done()
		return nil
	}

	l.pods.Add(1)
	defer l.pods.Add(-1)

	var used atomic.Int64
	r.MeasureWith(func() runner.Usage {
		l.measurements.Add(1)
		return runner.Usage{CPU: time.Duration(used.Load()), Memory: 1 + l.bytes.Load()/max(l.pods.Load(), 1)}
	})

	const step = 50 * time.Millisecond
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(step):
			used.Add(int64(step) * l.millicores.Load() / l.pods.Load() / 1000)
		}
	}
}

func TestUsageComesFromTheNodesWithoutAWrite(t *testing.T) {
	scale.Gate(t)

	var load sharedLoad
	load.millicores.Store(900)
	load.bytes.Store(3 << 20)

	simulate(t, cluster.LocalConfig{Node: cluster.Config{Run: load.run}}, func(s *simulation) {
		n := s.Node(s.makeOneNodeLeadAll())
		s.rollOut(n, "a/web", workload.Set{Replicas: 3})
		s.rollOut(n, "a/other", workload.Set{Replicas: 1, Pod: workload.Pod{Image: "unmeasured"}})
		time.Sleep(10 * time.Second)
		if load.measurements.Load() > 0 {
			t.Error("pods are measured although nobody asks")
		}

		revision := n.Store.Revision()
		expect := func(pods int, millicores int64, window time.Duration) {
			t.Helper()
			all := must(n.Usage(s.ctx, "a/"))(t)
			for _, u := range all {
				if u.CPU < millicores*9/10 || u.CPU > millicores*11/10 || u.Memory != 1<<20+1 || u.Window < window ||
					u.Window > 2*window ||
					u.Node != s.pod(n, u.Pod).Status.Node {
					t.Errorf("%+v", u)
				}
			}

			if len(all) != pods {
				t.Fatalf("%+v", all)
			}
		}

		expect(3, 300, 500*time.Millisecond)
		load.millicores.Store(1800)
		for range 30 {
			time.Sleep(time.Second)
			must(n.Usage(s.ctx, ""))(t)
		}

		expect(3, 600, 15*time.Second)
		if load.measurements.Load() > 3*9 || len(must(n.Usage(s.ctx, "b/"))(t)) > 0 {
			t.Errorf("%d measurements", load.measurements.Load())
		}

		viewer := s.otherThan(n.Name())
		askHandler(viewer.Handler(), "GET", "/state.json")
		time.Sleep(2 * time.Second)
		var page struct {
			Pods struct {
				Items []struct{ Usage *struct{ CPU, Memory int } }
			}
		}

		check(t, json.Unmarshal(askHandler(viewer.Handler(), "GET", "/state.json").Body.Bytes(), &page))
		items := page.Pods.Items
		if len(items) != 4 || items[0].Usage != nil || items[1].Usage == nil || items[1].Usage.CPU < 540 ||
			items[1].Usage.Memory != 1<<20+1 {
			t.Errorf("the page has %+v", items)
		}
		if n.Store.Revision() != revision {
			t.Errorf("%d writes", n.Store.Revision()-revision)
		}

		time.Sleep(6 * time.Second)
		s.Partition(viewer.Name())
		expect(2, 600, 15*time.Second)
	})
}

func TestAutoscalingByUsage(t *testing.T) {
	scale.Gate(t)

	const deployment = `{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {selector: {matchLabels: {a: b}}, template: {
  metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: i, resources: {requests: {cpu: 200m, memory: 2Mi}}}]}}}}
---
{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {name: web}, spec: {scaleTargetRef: {kind: Deployment, name: web},
  maxReplicas: 9, behavior: {scaleDown: {stabilizationWindowSeconds: 0}}, metrics: [{type: Resource, resource: %s}]}}`

	fromGo := func(target workload.Target) func(*simulation, *cluster.Node) {
		return func(s *simulation, n *cluster.Node) {
			s.rollOut(n, "default/web", workload.Set{
				Replicas: 1, Pod: workload.Pod{Requests: scheduler.Resources{"cpu": 200, "memory": 2 << 20}},
				Autoscale: &workload.Autoscale{
					Min:     1,
					Max:     9,
					Targets: []workload.Target{target},
					Down:    workload.ScalingRules{Window: -1},
				},
			})
		}
	}

	fromManifest := func(resource string) func(*simulation, *cluster.Node) {
		return func(s *simulation, n *cluster.Node) { s.applyText(n, fmt.Sprintf(deployment, resource)) }
	}

	for name, c := range map[string]struct {
		put        func(*simulation, *cluster.Node)
		busy, idle int
	}{
		"utilization":          {fromGo(workload.Target{Metric: "cpu", Utilization: 50}), 4, 1},
		"millicores":           {fromGo(workload.Target{Metric: "cpu", PerPod: 150, Measured: true}), 3, 1},
		"not measured":         {fromGo(workload.Target{Metric: "cpu", PerPod: 0.5}), 1, 1}, // its pods report in a unit of their own
		"manifest, cpu":        {fromManifest("{name: cpu, target: {type: Utilization, averageUtilization: 50}}"), 4, 1},
		"manifest, millicores": {fromManifest("{name: cpu, target: {type: AverageValue, averageValue: 150m}}"), 3, 1},
		"manifest, memory":     {fromManifest("{name: memory, target: {type: AverageValue, averageValue: 1Mi}}"), 5, 2},
	} {
		t.Run(name, func(t *testing.T) {
			var load sharedLoad
			load.millicores.Store(360)
			load.bytes.Store(9 << 19)

			simulate(t, cluster.LocalConfig{Nodes: 2, Node: cluster.Config{Run: load.run}}, func(s *simulation) {
				c.put(s, s.Node("n1"))
				time.Sleep(70 * time.Second)
				if len(s.runs()) != c.busy {
					t.Errorf("%d pods under load", len(s.runs()))
				}

				load.millicores.Store(50)
				load.bytes.Store(3 << 19)
				time.Sleep(70 * time.Second)
				if len(s.runs()) != c.idle {
					t.Errorf("%d pods afterwards", len(s.runs()))
				}
			})
		})
	}
}

func TestInvalidTargetsOfUsage(t *testing.T) {
	for path, target := range map[string]workload.Target{
		"":             {Metric: "cpu", PerPod: 1, Utilization: 50},
		".utilization": {Metric: "memory", Utilization: 50},
		".measured":    {Metric: "queue", PerPod: 1, Measured: true},
	} {
		set := workload.Set{
			Pod:       workload.Pod{Requests: scheduler.Resources{"cpu": 1}},
			Autoscale: &workload.Autoscale{Max: 2, Targets: []workload.Target{target}},
		}
		if err := set.Validate(); !isFieldErrorFor(err, "autoscale.targets[0]"+path) {
			t.Errorf("%+v: %v", target, err)
		}
	}
}
