package scenarios

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/scheduler"
)

// runEventfulContainer behaves as its image is called. Each command in it fails.
func runEventfulContainer(ctx context.Context, r cluster.Running) error {
	if r.Image == "slow" {
		for i := range 10 {
			r.Agent.Waits(fmt.Sprintf("pulling slow: %d MB", i))
			time.Sleep(time.Second)
		}
	}

	r.Agent.Started(func(context.Context, runner.Exec) error { return errors.New("refused") })
	if r.Image != "ends" {
		<-ctx.Done()
	}

	return nil
}

func runEventfulPods(t *testing.T, test func(*testing.T, *servertest.Cluster)) {
	scale.Gate(t)

	cfg := servertest.Config{Cluster: cluster.LocalConfig{Nodes: 1, Workers: 1}}
	cfg.Cluster.Node.Run = func(ctx context.Context, r cluster.Running) error {
		return runner.RunContainers(ctx, r, runEventfulContainer)
	}
	servertest.Run(t, cfg, test)
}

const wholePod = "<nil>" // as a field path

func eventsAt(pod, selector string) string {
	return coreNS + "events?fieldSelector=involvedObject.name=" + pod + "," + selector
}

func wantKubeletsReasons(c *servertest.Cluster, pod, fieldPath, want string) {
	c.T.Helper()
	list := c.Get(eventsAt(pod, "source=kubelet"))
	count, _ := strconv.Atoi(list.At("items.#"))

	var got []string
	for i := range count {
		if list.At(fmt.Sprintf("items.%d.involvedObject.fieldPath", i)) == fieldPath {
			got = append(got, list.At(fmt.Sprintf("items.%d.reason", i)))
		}
	}

	if !slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(strings.FieldsSeq(want))) {
		c.T.Errorf("pod %s, %q has the events %v, want %s", pod, fieldPath, got, want)
	}
}

func TestEachContainerHasAKubeletsEvents(t *testing.T) {
	runEventfulPods(t, func(t *testing.T, c *servertest.Cluster) {
		const fails, starts = "{exec: {command: [x]}}", "Pulled Created Started "

		for _, node := range []string{"n1", "w1"} {
			c.Do("POST", podsAt, fmt.Sprintf(`{metadata: {name: %s}, spec: {nodeName: %[1]s, restartPolicy: Never,
  initContainers: [{name: i, image: ends}], containers: [{name: a, image: slow, lifecycle: {preStop: %s}},
  {name: b, image: fine, livenessProbe: %[2]s}, {name: c, image: fine, lifecycle: {postStart: %[2]s}}]}}`, node, fails))
			time.Sleep(time.Minute)
			c.Do("DELETE", podsAt+"/"+node, "")
			time.Sleep(10 * time.Second)

			wantKubeletsReasons(c, node, wholePod, "")
			wantKubeletsReasons(c, node, "spec.initContainers{i}", starts)
			wantKubeletsReasons(c, node, "spec.containers{a}", starts+"Killing FailedPreStopHook")
			wantKubeletsReasons(c, node, "spec.containers{b}", starts+"Unhealthy Killing")
			wantKubeletsReasons(c, node, "spec.containers{c}", starts+"FailedPostStartHook Killing")

			wantAt(t, c.Get(eventsAt(node, "reason=Unhealthy")), "items.0.count", "3", "items.0.source.host", node)
			wantAt(t, c.Get(eventsAt(node, "source=default-scheduler")), "items.0.reason", "Scheduled")
		}
	})
}

func TestRepeatsOfAnEventAreCounted(t *testing.T) {
	runEventfulPods(t, func(t *testing.T, c *servertest.Cluster) {
		c.Do("POST", podsAt,
			"{metadata: {name: p}, spec: {containers: [{name: c, image: fine, readinessProbe: {exec: {command: [x]}}}]}}")
		first := c.Await(eventsAt("p", "reason=Unhealthy"), "items.0.count", "1")
		started := c.Get(eventsAt("p", "reason=Started"))

		time.Sleep(10 * time.Minute)
		last := c.Get(eventsAt("p", "reason=Unhealthy"))
		if count, _ := strconv.Atoi(last.At("items.0.count")); count < 50 || count > 61 {
			t.Errorf("60 periods have the count %d", count)
		}

		for field, stays := range map[string]bool{
			"#": true, "0.metadata.uid": true, "0.firstTimestamp": true,
			"0.metadata.resourceVersion": false, "0.lastTimestamp": false,
		} {
			if was, is := first.At("items."+field), last.At("items."+field); stays != (was == is) {
				t.Errorf("%s was %s, and is %s", field, was, is)
			}
		}

		wantAt(t, c.Get(eventsAt("p", "reason=Started")), "items", started.At("items"))
	})
}

func TestNamesDoNotChooseAnEventsReason(t *testing.T) {
	runEventfulPods(t, func(t *testing.T, c *servertest.Cluster) {
		c.Do("POST", podsAt, `{metadata: {name: volume}, spec: {volumes: [{name: v, configMap: {name: probe-settings}}],
  containers: [{name: c, image: fine}]}}`)
		c.Do("POST", podsAt,
			"{metadata: {name: variable}, spec: {containers: [{name: c, image: fine, envFrom: [{secretRef: {name: blackbox-probe}}]}]}}")
		time.Sleep(10 * time.Second)

		wantKubeletsReasons(c, "volume", wholePod, "FailedMount")
		wantKubeletsReasons(c, "variable", "spec.containers{c}", "Failed")
	})
}

func TestMessagesAreShownAsStored(t *testing.T) {
	runEventfulPods(t, func(t *testing.T, c *servertest.Cluster) {
		const stored = "0/3 nodes: 3 too little cpu"
		pods := c.Nodes()[0].Pods
		rowsMust(pods.Put(t.Context(), "default/p", workload.Pod{Requests: map[string]int64{"a.example/gpu": 1}}))
		time.Sleep(time.Second)

		p := &workload.Pod{Namespace: "default", Name: "p"}
		for _, code := range []string{"", "Unschedulable"} {
			rowsMust(pods.Report(t.Context(), p, func(s *workload.PodStatus) {
				s.Cause, s.Message = code, stored
			}))
			wantAt(t, c.Get(podsAt+"/p"), "status.conditions.0.message", stored)
		}
	})
}

func TestAnotherSchedulerTellsOfItsOwnPlacements(t *testing.T) {
	var cfg servertest.Config
	cfg.Cluster.Node.Tune = func(p *cluster.Parts) {
		p.Scheduler.Scheduler.Profiles = map[string]scheduler.Objective{"wide": scheduler.LeastAllocated}
	}

	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		const pod = "{metadata: {name: %s}, spec: {schedulerName: %[1]s, containers: [{name: c, image: a}]}}"
		c.Do("POST", podsAt, fmt.Sprintf(pod, "other"))
		c.Do("POST", podsAt+"/other/binding", "{metadata: {name: other}, target: {name: n1}}")
		c.Await(podsAt+"/other", "status.phase", "Running")

		for _, own := range []string{"default-scheduler", "wide"} {
			c.Do("POST", podsAt, fmt.Sprintf(pod, own))
			c.Await(eventsAt(own, "reason=Scheduled"), "items.#", "1")
		}
		wantAt(t, c.Get(eventsAt("other", "reason=Scheduled")), "items.#", "0")
	})
}
