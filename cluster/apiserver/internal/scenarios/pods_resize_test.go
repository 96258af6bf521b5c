package scenarios

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/scheduler"
)

// resizeLab has one node with two cores.
type resizeLab struct {
	*servertest.Cluster
	isStuck *atomic.Bool // no container can be resized
	started chan string  // the commands of the containers
}

func inResizeLab(t *testing.T, test func(*testing.T, resizeLab)) {
	l := resizeLab{isStuck: new(atomic.Bool), started: make(chan string, 100)}
	one := func(ctx context.Context, r cluster.Running) error {
		r.ResizeWith(func(context.Context, workload.Pod) error {
			if l.isStuck.Load() {
				return errors.New("it uses more")
			}
			return nil
		})

		l.started <- fmt.Sprint(r.Command, " ", r.Env["HEAP"])
		r.Agent.Started(nil)
		<-ctx.Done()
		return nil
	}

	cfg := servertest.Config{Cluster: cluster.LocalConfig{Nodes: 1}}
	cfg.Cluster.Node.Resources = scheduler.Resources{"cpu": 2000, "memory": 1 << 30}
	cfg.Cluster.Node.Run = func(ctx context.Context, r cluster.Running) error {
		return runner.RunContainers(ctx, r, one)
	}

	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		l.Cluster = c
		test(t, l)
	})
}

func resizeOf(resources string) string {
	return "spec: {containers: [{name: c, resources: {" + resources + "}}]}"
}

const (
	wantedCPU    = "spec.containers.0.resources.requests.cpu"
	allocatedCPU = "status.containerStatuses.0.allocatedResources.cpu"
	runningCPU   = "status.containerStatuses.0.resources.requests.cpu"
	ofResize     = "status.conditions.5."
)

func TestResizeShowsEachStage(t *testing.T) {
	inResizeLab(t, func(t *testing.T, l resizeLab) {
		const at = podsAt + "/p"
		postReadyPod(l.Cluster, "name: other", "containers: [{name: c, image: i, resources: {requests: {cpu: 1}}}]")
		pod := postReadyPod(l.Cluster, "name: p", `containers: [{name: c, image: i, resources: {requests: {cpu: 100m}}}, {name: d, image: i}]`)
		wantPodFields(t, pod, allocatedCPU, "100m", runningCPU, "100m")

		answer := l.Do("STRATEGIC", at+"/resize", resizeOf("requests: {cpu: 1500m}, limits: {memory: 500M}"))
		wantPodFields(t, answer, wantedCPU, "1500m", "metadata.generation", "2", "status.observedGeneration", "1")
		wantPodFields(t, l.Await(at, ofResize+"reason", "Deferred"),
			ofResize+"type", "PodResizePending", allocatedCPU, "100m", "status.observedGeneration", "2")

		l.isStuck.Store(true)
		l.Do("DELETE", podsAt+"/other", "")
		wantPodFields(t, l.Await(at, ofResize+"reason", "Error"),
			ofResize+"type", "PodResizeInProgress", allocatedCPU, "1500m", runningCPU, "100m")

		l.Do("STRATEGIC", at, "spec: {tolerations: [{key: k, operator: Exists}]}")
		wantPodFields(t, l.Get(at), wantedCPU, "1500m", runningCPU, "100m")

		l.isStuck.Store(false)
		wantPodFields(t, l.Await(at+"/resize", runningCPU, "1500m"), ofResize+"type", "<nil>",
			"metadata.uid", pod.At("metadata.uid"),
			"status.containerStatuses.0.resources.limits.memory", "500M",
			"status.containerStatuses.0.restartCount", "0")

		fromGo := workload.Size{Containers: []workload.ContainerSize{{Requests: map[string]int64{"cpu": 300}}}}
		if _, err := l.Nodes()[0].Pods.Resize(t.Context(), "default/p", fromGo); err != nil {
			t.Fatal(err)
		}
		wantPodFields(t, l.Await(at, runningCPU, "300m"), wantedCPU, "300m",
			"spec.containers.0.resources.limits.memory", "500M")
	})
}

func TestResizeRefusesWhatKubernetesRefuses(t *testing.T) {
	inResizeLab(t, func(t *testing.T, l resizeLab) {
		const at = podsAt + "/p/resize"
		postReadyPod(l.Cluster, "name: p", `restartPolicy: Never, containers: [{name: c, image: i,
 resources: {requests: {cpu: 100m, memory: 1Mi}, limits: {cpu: 200m, memory: 1Mi}}}]`)

		for patch, refusal := range map[string]string{
			resizeOf("requests: {cpu: 200m}"):              "QOS Class may not change",
			resizeOf("requests: {cpu: 300m}"):              "less than or equal to cpu limit",
			resizeOf("limits: {cpu: null}"):                "limits cannot be removed",
			resizeOf("limits: {cpu: '0'}"):                 "limits cannot be removed",
			resizeOf("requests: {ephemeral-storage: 1Mi}"): "only cpu and memory",
			"spec: {containers: [{name: d, image: i}]}":    "may not be added or removed",
			"spec: {volumes: [{name: v}]}":                 "volumes are immutable",

			"spec: {containers: [{name: c, resizePolicy: [{resourceName: cpu, restartPolicy: RestartContainer}]}]}": "NotRequired",
		} {
			l.Refused(422, refusal, "STRATEGIC", at, patch)
		}

		l.Refused(403, "enough allocatable resources", "STRATEGIC", at,
			resizeOf("requests: {cpu: 3}, limits: {cpu: 4}"))
		l.Refused(422, "may not change", "STRATEGIC", podsAt+"/p", resizeOf("requests: {cpu: 50m}"))
		l.As("eve").Refused(403, "pods/resize", "STRATEGIC", at, resizeOf("requests: {cpu: 50m}"))

		answer := l.Do("STRATEGIC", at, `{metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: other,
 resources: {requests: {cpu: '0'}}}]}}`)
		wantPodFields(t, answer, "metadata.labels.a", "<nil>", "spec.containers.0.image", "i", wantedCPU, "0")
		l.Await(at, runningCPU, "0")
	})
}

func TestResizeOfAPodsOwnResourcesKeepsToItsQuota(t *testing.T) {
	inResizeLab(t, func(t *testing.T, l resizeLab) {
		const at, quotas = podsAt + "/p", "/api/v1/namespaces/default/resourcequotas"
		l.Do("POST", quotas, "{metadata: {name: q}, spec: {hard: {cpu: 900m}}}")
		l.Await(quotas+"/q", "status.used.cpu", "0")
		postReadyPod(l.Cluster, "name: p", `resources: {requests: {cpu: 100m}, limits: {cpu: 1}},
 containers: [{name: c, image: i}, {name: d, image: i, resources: {requests: {cpu: 50m}}}]`)

		l.Refused(403, "exceeded quota", "STRATEGIC", at+"/resize", "spec: {resources: {requests: {cpu: 901m}}}")
		l.Do("STRATEGIC", at+"/resize", "spec: {resources: {requests: {cpu: 800m}, limits: {cpu: 2}}}")
		l.Await(at, "status.resources.limits.cpu", "2")
		l.Await(quotas+"/q", "status.used.cpu", "800m")

		row, err := l.Nodes()[0].Pods.Get(t.Context(), "default/p")
		p := row.Value
		if err != nil || p.Requests["cpu"] != 800 || p.SharedLimits["cpu"] != 2000 || p.Limits["cpu"] != 2000 {
			t.Errorf("requests %v, shared limits %v, limits %v: %v", p.Requests, p.SharedLimits, p.Limits, err)
		}
	})
}

func TestResizeLeavesALimitOfZeroAlone(t *testing.T) {
	inResizeLab(t, func(t *testing.T, l resizeLab) {
		postReadyPod(l.Cluster, "name: p",
			"containers: [{name: c, image: i, resources: {requests: {memory: 1Mi}, limits: {cpu: '0'}}}]")
		l.Do("STRATEGIC", podsAt+"/p/resize", resizeOf("requests: {memory: 2Mi}"))
		l.Await(podsAt+"/p", "status.containerStatuses.0.resources.requests.memory", "2Mi")
	})
}

func TestResizeKeepsToQuotasAndLimitRanges(t *testing.T) {
	inResizeLab(t, func(t *testing.T, l resizeLab) {
		const at, namespace = podsAt + "/p", "/api/v1/namespaces/default/"
		const quota, used = namespace + "resourcequotas/q", "status.used.cpu"
		l.Do("POST", namespace+"resourcequotas", "{metadata: {name: q}, spec: {hard: {cpu: 900m}}}")
		l.Do("POST", namespace+"limitranges", "{metadata: {name: r}, spec: {limits: [{type: Container, min: {cpu: 50m}}]}}")
		l.Await(quota, used, "0")
		postReadyPod(l.Cluster, "name: p", "containers: [{name: c, image: i, resources: {requests: {cpu: 100m}}}]")

		l.Refused(403, "minimum cpu", "STRATEGIC", at+"/resize", resizeOf("requests: {cpu: 10m}"))
		l.Refused(403, "exceeded quota", "STRATEGIC", at+"/resize", resizeOf("requests: {cpu: 901m}"))
		l.Do("STRATEGIC", at+"/resize", resizeOf("requests: {cpu: 900m}"))
		l.Await(at, runningCPU, "900m")

		// What a pod has not given back stays charged, and is not charged again.
		l.isStuck.Store(true)
		l.Do("STRATEGIC", at+"/resize", resizeOf("requests: {cpu: 200m}"))
		time.Sleep(time.Minute)
		wantPodFields(t, l.Get(quota), used, "900m")
		l.Do("STRATEGIC", at+"/resize", resizeOf("requests: {cpu: 700m}"))

		l.isStuck.Store(false)
		l.Await(quota, used, "700m")
	})
}

func TestARestartForAResizeTakesTheNewLimitIntoItsVariables(t *testing.T) {
	scale.Gate(t)

	inResizeLab(t, func(t *testing.T, l resizeLab) {
		const at = podsAt + "/db-0"
		l.Do("POST", "/apis/apps/v1/namespaces/default/statefulsets", `{metadata: {name: db}, spec: {selector: {matchLabels: {a: b}},
 template: {metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: i, command: [java, "-Xmx$(HEAP)m"],
 env: [{name: HEAP, valueFrom: {resourceFieldRef: {resource: limits.memory, divisor: 1Mi}}}],
 resizePolicy: [{resourceName: memory, restartPolicy: RestartContainer}], resources: {limits: {memory: 10Mi}}}]}}}}`)
		uid := l.Await(at, "status.phase", "Running").At("metadata.uid")

		l.Do("STRATEGIC", at+"/resize", resizeOf("limits: {memory: 20Mi}"))
		l.Await(at, "status.containerStatuses.0.resources.limits.memory", "20Mi")
		if first, second := <-l.started, <-l.started; first != "[java -Xmx10m] 10" || second != "[java -Xmx20m] 20" {
			t.Errorf("it was started with %q, and then with %q", first, second)
		}

		l.Do("MERGE", at, "metadata: {labels: {c: d}}")
		time.Sleep(time.Minute)
		wantPodFields(t, l.Get(at), "metadata.uid", uid, "status.containerStatuses.0.restartCount", "1",
			"spec.containers.0.resources.limits.memory", "20Mi",
			"status.containerStatuses.0.resources.limits.memory", "20Mi")
	})
}

func TestResizesHaveEvents(t *testing.T) {
	scale.Gate(t)

	inResizeLab(t, func(t *testing.T, l resizeLab) {
		const at = podsAt + "/p"
		const events = "/api/v1/events?fieldSelector=involvedObject.name=p,reason="
		postReadyPod(l.Cluster, "name: other", "containers: [{name: c, image: i, resources: {requests: {cpu: 1}}}]")
		postReadyPod(l.Cluster, "name: p", `containers: [{name: c, image: i,
 resources: {requests: {cpu: 100m, memory: 1Mi}},
 resizePolicy: [{resourceName: memory, restartPolicy: RestartContainer}]}]`)

		l.Do("STRATEGIC", at+"/resize", resizeOf("requests: {cpu: 1500m}"))
		l.Await(events+"ResizeDeferred", "items.0.type", "Warning")

		l.isStuck.Store(true)
		l.Do("DELETE", podsAt+"/other", "")
		l.Await(events+"ResizeStarted", "items.0.message",
			"resize 1 has started: requests.cpu=1500m, requests.memory=1Mi")
		l.Await(events+"ResizeError", "items.0.type", "Warning")

		answer := l.Do("STRATEGIC", at+"/resize", resizeOf("requests: {cpu: 200m}"))
		wantPodFields(t, answer, ofResize+"type", "PodResizeInProgress", ofResize+"reason", "<nil>")
		l.isStuck.Store(false)
		l.Await(events+"ResizeCompleted", "items.0.type", "Normal")

		l.Do("STRATEGIC", at+"/resize", resizeOf("requests: {memory: 2Mi}"))
		l.Await(events+"Killing", "items.0.type", "Normal")

		huge := workload.Size{Containers: []workload.ContainerSize{{Requests: map[string]int64{"cpu": 9000}}}}
		rowsMust(l.Nodes()[0].Pods.Resize(t.Context(), "default/p", huge))
		l.Await(events+"ResizeInfeasible", "items.0.type", "Warning")
		wantPodFields(t, l.Get(events+"BackOff"), "items.#", "0")
	})
}

func TestFractionalBytesAreWarnedOf(t *testing.T) {
	inResizeLab(t, func(t *testing.T, l resizeLab) {
		const typo = `: fractional byte value \"64m\" is invalid`
		const spec = "containers: [{name: c, image: i, resources: {limits: {memory: 64m}}}]"
		expectWarned(t, l.Do("POST", podsAt, "{metadata: {name: typo}, spec: {"+spec+"}}"),
			"spec.containers[0].resources.limits[memory]"+typo)
		expectNoWarning(t, l.Do("MERGE", podsAt+"/typo", "metadata: {labels: {a: b}}"))

		expectWarned(t, l.Do("POST", "/apis/batch/v1/namespaces/default/jobs",
			"{metadata: {name: j}, spec: {template: {spec: {restartPolicy: Never, "+spec+"}}}}"),
			"spec.template.spec.containers[0].resources.limits[memory]"+typo)
		expectWarned(t, l.Do("POST", rowsCore+"persistentvolumeclaims",
			"{metadata: {name: c}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 64m}}}}"),
			"spec.resources.requests[storage]"+typo)

		expectNoWarning(t, l.Do("POST", podsAt,
			`{metadata: {name: p},
 spec: {containers: [{name: c, image: i, resources: {limits: {cpu: 64m, memory: 1.5Mi}}}]}}`))
	})
}
