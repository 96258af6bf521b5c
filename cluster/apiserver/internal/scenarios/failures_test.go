package scenarios

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/apiserver/podtoken"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// exitStatus is the error of a container that has failed.
type exitStatus struct {
	error
	code int
}

func (e exitStatus) ExitCode() int { return e.code }
func (e exitStatus) Unwrap() error { return e.error }

// runFailingContainer fails as its image is called, with the errors of the real runners.
func runFailingContainer(ctx context.Context, r cluster.Running) error {
	if err := r.Agent.Enforces(nil, nil); err != nil {
		return err
	}

	switch {
	case r.Image == "typo":
		return &runner.PodError{Reason: "ErrImagePull", Err: errors.New("image: pulling typo: not found")}
	case r.Image == "nocommand":
		cause := errors.New(`cluster: there is no program "x"`)
		return exitStatus{&runner.PodError{Reason: "StartError", Err: cause}, 127}
	case r.Image == "onlyn2" && r.Status.Node != "n2":
		return fmt.Errorf("container: the disk is full: %w", runner.ErrWaiting)
	}

	r.Agent.Started(nil)
	if r.Image == "crashes" {
		return exitStatus{errors.New("exit status 3; its log has its output"), 3}
	}

	<-ctx.Done()
	return nil
}

func runFailingPods(t *testing.T, test func(*testing.T, *servertest.Cluster)) {
	cfg := servertest.Config{Cluster: cluster.LocalConfig{Nodes: 2}}
	cfg.Cluster.Node.Addons = []cluster.Addon{podtoken.Addon()}
	cfg.Cluster.Node.Run = func(ctx context.Context, r cluster.Running) error {
		return runner.RunContainers(ctx, r, runFailingContainer)
	}
	servertest.Run(t, cfg, test)
}

func postSetOf(c *servertest.Cluster, kind, name, podSpec string) {
	c.T.Helper()
	c.Do("POST", appsNS+strings.ToLower(kind)+"s", fmt.Sprintf(`{metadata: {name: %s}, spec: {selector: {matchLabels: {app: %[1]s}},
  template: {metadata: {labels: {app: %[1]s}}, spec: {%s}}}}`, name, podSpec))
}

// libraryWords are the names of Go, keys of the store and prefixes of packages.
var libraryWords = regexp.MustCompile(`\b[A-Za-z]+\.[A-Z][a-z]|/cluster/|\b(Retries|Deadline|Parallelism|Completions|TimeZone)\b|` +
	`(^|: |; )(raftstore|cluster|clusterparts|workload|service|table|container|image): |it cannot start`)

// wantKubernetesWords looks at each message in a decoded answer.
func wantKubernetesWords(t *testing.T, value any) {
	t.Helper()
	switch value := value.(type) {
	case []any:
		for _, element := range value {
			wantKubernetesWords(t, element)
		}
	case map[string]any:
		if text, _ := value["message"].(string); libraryWords.MatchString(text) {
			t.Errorf("%q is in the message %q", libraryWords.FindString(text), text)
		}
		for _, member := range value {
			wantKubernetesWords(t, member)
		}
	}
}

func wantText(t *testing.T, a servertest.Answer, texts ...string) {
	t.Helper()
	wantKubernetesWords(t, a.Object.Object)
	for _, text := range texts {
		if !strings.Contains(strings.ReplaceAll(a.Body, `\"`, `"`), text) {
			t.Errorf("%q is not in %.3000s", text, a.Body)
		}
	}
}

func TestPodsThatNoNodeCanStartStayAndSayWhy(t *testing.T) {
	scale.Gate(t)

	const (
		fine          = "containers: [{name: c, image: fine}]"
		configError   = "CreateContainerConfigError"
		pullsAndFails = "trying and failing to pull image"
		waiting       = "items.0.status.containerStatuses.0.state.waiting."
	)

	cases := map[string]struct{ spec, reason, message, ofLog string }{
		"typo":      {"containers: [{name: c, image: typo}]", "ImagePullBackOff", `Back-off pulling image "typo"`, pullsAndFails},
		"second":    {"containers: [{name: c, image: typo}, {name: d, image: fine}]", "ImagePullBackOff", "not found", pullsAndFails},
		"nocommand": {"containers: [{name: c, image: nocommand}]", "CrashLoopBackOff", `"reason":"StartError"`, ""},
		"crashes":   {"containers: [{name: c, image: crashes}]", "CrashLoopBackOff", "its log has its output", ""},
		"account":   {"serviceAccountName: gone, schedulingGates: [{name: a.example/b}], " + fine, configError, `serviceaccount "gone" not found`, configError},
		"class":     {"runtimeClassName: gvisor, " + fine, configError, "runtimeClassName", configError},
		"variable":  {"containers: [{name: c, image: fine, envFrom: [{secretRef: {name: s}}]}]", configError, `secret "s" not found`, configError},
		"volume":    {"volumes: [{name: v, configMap: {name: m}}], " + fine, "ContainerCreating", `configmap "m" not found`, "ContainerCreating"},
	}

	runFailingPods(t, func(t *testing.T, c *servertest.Cluster) {
		podOf := func(name string) string { return podsAt + "?labelSelector=app=" + name }
		c.Do("POST", "/apis/node.k8s.io/v1/runtimeclasses", "{metadata: {name: gvisor}, handler: gvisor}")
		c.Do("POST", coreNS+"serviceaccounts", "metadata: {name: gone}")
		for name, want := range cases {
			postSetOf(c, "Deployment", name, want.spec)
		}

		c.Await(podOf("typo"), waiting+"reason", "ErrImagePull")

		// Admission wants the account to exist, so it goes before the pod is placed.
		time.Sleep(5 * time.Second)
		gated := c.Await(podOf("account"), "items.#", "1").At("items.0.metadata.name")
		c.Do("DELETE", coreNS+"serviceaccounts/gone", "")
		c.Do("MERGE", podsAt+"/"+gated, "spec: {schedulingGates: null}")

		first := map[string]servertest.Answer{}
		for name, want := range cases {
			first[name] = c.Await(podOf(name), waiting+"reason", want.reason)
		}

		time.Sleep(2 * c.Nodes()[0].Config().Failover)
		for name, want := range cases {
			now := c.Await(podOf(name), waiting+"reason", want.reason)
			wantAt(t, now, "items.0.metadata.uid", first[name].At("items.0.metadata.uid"))
			wantText(t, now, want.message)

			log := podsAt + "/" + now.At("items.0.metadata.name") + "/log"
			if want.ofLog == "" {
				c.Get(log)
			} else {
				c.Refused(400, "is waiting to start: "+want.ofLog, "GET", log, "")
			}
		}

		wantText(t, c.Get(appsNS+"deployments"), "Deployment does not have minimum availability.", "is progressing.")
		events := c.Get(coreNS + "events")
		wantText(t, events, `Failed to pull image "typo"`, "Back-off pulling image",
			"Back-off restarting failed container",
			"FailedMount")
		if strings.Contains(events.Body, "Evicted") {
			t.Errorf("a pod was evicted: %s", events.Body)
		}

		c.Do("POST", coreNS+"serviceaccounts", "metadata: {name: gone}")
		c.Do("POST", coreNS+"secrets", "metadata: {name: s}")
		for _, name := range []string{"account", "variable"} {
			wantAt(t, c.Await(podOf(name), "items.0.status.phase", "Running"), "items.0.metadata.uid",
				first[name].At("items.0.metadata.uid"))
		}
	})
}

func TestAFaultOfTheNodeStillMovesAPod(t *testing.T) {
	runFailingPods(t, func(t *testing.T, c *servertest.Cluster) {
		c.Do("MERGE", nodesAt+"/n2", "spec: {unschedulable: true}")
		postSetOf(c, "Deployment", "a", "containers: [{name: c, image: onlyn2}]")
		c.Await(podsAt, "items.0.spec.nodeName", "n1")

		c.Do("MERGE", nodesAt+"/n2", "spec: {unschedulable: false}")
		wantAt(t, c.Await(podsAt, "items.0.status.phase", "Running"), "items.0.spec.nodeName", "n2")
		wantText(t, c.Get(coreNS+"events"), "the disk is full")
	})
}

func TestUsualFailuresAreInKubernetesWords(t *testing.T) {
	scale.Gate(t)

	runFailingPods(t, func(t *testing.T, c *servertest.Cluster) {
		const jobs, job = "/apis/batch/v1/namespaces/default/jobs", `{metadata: {name: %s}, spec: {%s,
  template: {spec: {restartPolicy: Never, containers: [{name: c, image: %s}]}}}}`
		c.Do("POST", jobs, fmt.Sprintf(job, "fails", "backoffLimit: 0", "crashes"))
		c.Do("POST", jobs, fmt.Sprintf(job, "slow", "activeDeadlineSeconds: 3", "typo"))
		c.Do("POST", podsAt,
			"{metadata: {name: large}, spec: {containers: [{name: c, image: fine, resources: {requests: {cpu: 9999}}}]}}")
		c.Do("POST", podsAt,
			"{metadata: {name: picky}, spec: {nodeSelector: {a: b}, containers: [{name: c, image: fine}]}}")
		c.Do("POST", podsAt,
			"{metadata: {name: late}, spec: {activeDeadlineSeconds: 1, containers: [{name: c, image: fine}]}}")
		c.Do("POST", coreNS+"persistentvolumeclaims",
			"{metadata: {name: a}, spec: {storageClassName: none, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}")
		c.Do("POST", "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers",
			"{metadata: {name: a}, spec: {maxReplicas: 2, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: none}}}")
		c.Do("POST", "/apis/policy/v1/namespaces/default/poddisruptionbudgets",
			"{metadata: {name: b}, spec: {minAvailable: 1, selector: {matchLabels: {app: db}}}}")
		postSetOf(c, "StatefulSet", "db", "containers: [{name: c, image: fine}]")

		const service = "{metadata: {name: %s}, spec: {type: NodePort, %s ports: [{port: 80, nodePort: %d}]}}"
		c.Do("POST", coreNS+"services", fmt.Sprintf(service, "first", "", 30080))
		time.Sleep(10 * time.Second)

		wantText(t, c.Get(jobs), "Job has reached the specified backoff limit", "backoffLimit is 0",
			"Job was active longer than specified deadline")
		wantText(t, c.Get(podsAt), "0/2 nodes are available: 2 Insufficient cpu",
			"didn't match Pod's node affinity/selector",
			"Pod was active on the node longer than the specified deadline")
		wantText(t, c.Get(coreNS+"events"), "BackoffLimitExceeded", "FailedScheduling")

		for _, list := range []string{
			nodesAt, coreNS + "persistentvolumeclaims", "/apis/autoscaling/v2/horizontalpodautoscalers",
		} {
			wantText(t, c.Get(list))
		}

		for _, q := range [][4]string{
			{"POST", coreNS + "services", fmt.Sprintf(service, "a", "", 8080), "The range of valid ports is 30000-32767"},
			{"POST", coreNS + "services", fmt.Sprintf(service, "a", "", 30080), "provided port is already allocated"},
			{"POST", coreNS + "services", fmt.Sprintf(service, "a", "clusterIP: 192.0.2.1,", 30081), "The range of valid IPs is"},
			{"POST", podsAt + "/db-0/eviction", "metadata: {name: db-0}", "The disruption budget b "},
			{"POST", podsAt + "/db-0/binding", "{metadata: {name: db-0}, target: {name: n1}}", "already assigned"},
			{"MERGE", podsAt + "/db-0", "spec: {restartPolicy: Never}", "Failure"},
			{"MERGE", appsNS + "statefulsets/db", "spec: {serviceName: other, volumeClaimTemplates: [{metadata: {name: a}}]}", "Failure"},
			{"MERGE", jobs + "/fails", "spec: {completions: 5}", "Failure"},
			{"POST", podsAt, "{metadata: {name: a}, spec: {containers: [{name: c, image: fine, env: [{name: A, valueFrom: {fieldRef: {fieldPath: a}}}]}]}}", "Failure"},
			{"POST", "/apis/batch/v1/namespaces/default/cronjobs", `{metadata: {name: a}, spec: {schedule: "TZ=UTC * * * * *",
  jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: fine}]}}}}}}`, "timeZone"},
			{"GET", podsAt + "/db-0:80/proxy/", "", "Failure"},
			{"GET", podsAt + "/large:80/proxy/", "", "Failure"},
			{"GET", podsAt + "/none/log", "", "not found"},
			{"GET", podsAt + "?resourceVersion=99999999999999999&resourceVersionMatch=Exact", "", "Failure"},
		} {
			wantText(t, c.Try(q[0], q[1], q[2]), q[3])
		}
	})
}

// Kubernetes' conformance test "Should recreate evicted statefulset" asks the same.
func TestASetsPodWhoseHostPortIsTakenFailsAndComesAnew(t *testing.T) {
	scale.Gate(t)

	runFailingPods(t, func(t *testing.T, c *servertest.Cluster) {
		const withPort = "containers: [{name: c, image: fine, ports: [{containerPort: 21017, hostPort: 21017}]}]"
		c.Do("POST", podsAt, "{metadata: {name: first}, spec: {nodeName: n1, "+withPort+"}}")
		c.Await(podsAt+"/first", "status.phase", "Running")

		postSetOf(c, "StatefulSet", "named", "nodeName: n1, "+withPort)
		postSetOf(c, "StatefulSet", "drawn", `affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution:
  {nodeSelectorTerms: [{matchFields: [{key: metadata.name, operator: In, values: [n1]}]}]}}}, `+withPort)
		drawn := c.Await(podsAt+"/drawn-0", "status.phase", "Pending")

		uids := map[string]bool{}
		for range 240 {
			time.Sleep(250 * time.Millisecond)
			if pod := c.Try("GET", podsAt+"/named-0", ""); pod.Code == 200 {
				uids[pod.At("metadata.uid")] = true
			}
		}

		if len(uids) < 3 || len(uids) > 10 {
			t.Errorf("the set has made %d pods in a minute", len(uids))
		}
		wantText(t, c.Get(coreNS+"events"), "Pod was rejected: Predicate NodePorts failed")
		wantAt(t, c.Get(podsAt+"/drawn-0"), "metadata.uid", drawn.At("metadata.uid"), "status.phase", "Pending")

		c.Do("DELETE", appsNS+"statefulsets/drawn", "")
		c.Await(podsAt+"/drawn-0", "code", "404")
		c.Do("DELETE", podsAt+"/first?gracePeriodSeconds=0", "")
		c.Await(podsAt+"/named-0", "status.phase", "Running")
	})
}
