package apitest_test

import (
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/client-go/rest"

	"github.com/clusterparts/clusterparts/cluster/apiserver/apitest"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
)

// The files envtest*_test.go have the habits of suites that were written for envtest. Each test wants what
// kube-apiserver answers when no controller runs.

const (
	coreAt        = "/api/v1/namespaces/default/"
	deploymentsAt = "/apis/apps/v1/namespaces/default/deployments"
	jobsAt        = "/apis/batch/v1/namespaces/default/jobs"

	oneContainer  = "containers: [{name: c, image: i}]"
	oneRun        = "template: {spec: {restartPolicy: Never, " + oneContainer + "}}"
	threeReplicas = "replicas: 3, selector: {matchLabels: {a: b}}, " +
		"template: {metadata: {labels: {a: b}}, spec: {" + oneContainer + "}}"
)

func namedSpec(name, spec string) string {
	return "{metadata: {name: " + name + "}, spec: {" + spec + "}}"
}

func startAndConnect(t *testing.T, cfg apitest.Config) *servertest.Client {
	env := apitest.Start(t, cfg)
	client, err := rest.HTTPClientFor(env.REST)
	if err != nil {
		t.Fatal(err)
	}

	return &servertest.Client{T: t, HTTP: client, URL: env.REST.Host, Header: http.Header{}}
}

func withoutControllers(t *testing.T, test func(*servertest.Client)) {
	synctest.Test(t, func(t *testing.T) {
		test(startAndConnect(t, apitest.Config{Controllers: &apitest.Controllers{}}))
	})
}

func withAndWithoutControllers(t *testing.T, test func(*servertest.Client)) {
	t.Run("bare", func(t *testing.T) { withoutControllers(t, test) })
	t.Run("full", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) { test(startAndConnect(t, apitest.Config{})) })
	})
}

// wantAt reads an object, and compares the fields of pairs such as "spec.replicas=3".
func wantAt(c *servertest.Client, path string, pairs ...string) {
	c.T.Helper()
	answer := c.Get(path)
	for _, pair := range pairs {
		field, want, _ := strings.Cut(pair, "=")
		if got := answer.At(field); got != want {
			c.T.Errorf("%s: %s is %s, want %s", path, field, got, want)
		}
	}
}

func TestEnvtestUpdatesWhatItHasCreated(t *testing.T) {
	withoutControllers(t, func(c *servertest.Client) {
		specs := map[string]string{deploymentsAt: threeReplicas, jobsAt: oneRun, coreAt + "pods": oneContainer}
		for at, spec := range specs {
			created := c.Do("POST", at, namedSpec("a", spec))
			time.Sleep(time.Minute)
			c.Do("PUT", at+"/a", created.Body)
		}
	})
}

func TestEnvtestPlaysTheControllers(t *testing.T) {
	withoutControllers(t, func(c *servertest.Client) {
		c.Do("POST", deploymentsAt, namedSpec("web", threeReplicas))
		c.Do("MERGE", deploymentsAt+"/web/status", "{status: {replicas: 3, readyReplicas: 1}}")
		c.Do("POST", jobsAt, namedSpec("once", oneRun))
		c.Do("POST", coreAt+"services", namedSpec("web", "selector: {a: b}, ports: [{port: 80}]"))
		time.Sleep(time.Minute)

		wantAt(c, deploymentsAt+"/web", "status.readyReplicas=1")
		wantAt(c, jobsAt+"/once", "status=map[]")
		for _, resource := range []string{"pods", "serviceaccounts", "configmaps"} {
			wantAt(c, coreAt+resource, "items.#=0")
		}

		c.Do("POST", coreAt+"endpoints", "{metadata: {name: web}}")
		c.Do("MERGE", coreAt+"endpoints/web", "{subsets: [{addresses: [{ip: 10.1.0.1}], ports: [{port: 80}]}]}")

		c.Do("DELETE", deploymentsAt+"/web", "{propagationPolicy: Orphan}")
		wantAt(c, deploymentsAt+"/web", "metadata.finalizers=[orphan]")
	})
}

func TestEnvtestPlaysTheScheduler(t *testing.T) {
	withoutControllers(t, func(c *servertest.Client) {
		wantAt(c, "/api/v1/nodes", "items.#=0")
		c.Do("POST", "/api/v1/nodes", "{metadata: {name: made-up}, status: {capacity: {cpu: 4}, allocatable: {cpu: 3}}}")
		c.Do("POST", coreAt+"pods", namedSpec("bound", oneContainer))
		c.Do("POST", coreAt+"pods", namedSpec("waiting", oneContainer))
		c.Do("POST", coreAt+"pods/bound/binding", "{metadata: {name: bound}, target: {name: made-up}}")
		time.Sleep(time.Minute)

		wantAt(c, "/api/v1/nodes/made-up", "status.capacity.cpu=4", "status.allocatable.cpu=3")
		wantAt(c, coreAt+"pods/bound", "spec.nodeName=made-up")
		wantAt(c, coreAt+"pods/waiting", "spec.nodeName=<nil>")

		c.Do("DELETE", coreAt+"pods/waiting", "")
		c.Refused(404, "not found", "GET", coreAt+"pods/waiting", "")
	})
}

func TestEnvtestSeesAPodBeingDeleted(t *testing.T) {
	withoutControllers(t, func(c *servertest.Client) {
		version := c.Do("POST", coreAt+"pods", namedSpec("p", oneContainer)).GetResourceVersion()
		answer := make(chan servertest.Answer, 1)
		go func() {
			answer <- c.Try("DELETE", coreAt+"pods/p", `{preconditions: {resourceVersion: "`+version+`"}}`)
		}()

		synctest.Wait()
		c.Do("MERGE", coreAt+"pods/p", "{metadata: {labels: {seen: by-a-controller}}}")
		if last := <-answer; last.GetDeletionTimestamp() == nil {
			c.T.Errorf("the deletion has returned %s", last.Body)
		}

		var events []string
		for _, e := range c.Watch(coreAt + "pods?resourceVersion=" + version) {
			events = append(events, e.At("type")+" "+e.At("object.metadata.deletionGracePeriodSeconds"))
		}
		if got := strings.Join(events, ", "); got != "MODIFIED 0, MODIFIED 0, DELETED 0" {
			c.T.Errorf("the events and their grace periods are %s", got)
		}
	})
}

func TestEnvtestChoosesTheAddressOfAService(t *testing.T) {
	withoutControllers(t, func(c *servertest.Client) {
		c.Do("POST", coreAt+"services", namedSpec("web", "clusterIP: 10.0.0.7, ports: [{port: 80}]"))
		wantAt(c, coreAt+"services/web", "spec.clusterIPs=[10.0.0.7]")
	})
}

func TestEnvtestFindsTheSliceOfTheAPI(t *testing.T) {
	withAndWithoutControllers(t, func(c *servertest.Client) {
		const slice = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes"

		time.Sleep(time.Second)
		address := c.Get(coreAt + "endpoints/kubernetes").At("subsets.0.addresses.0.ip")
		wantAt(c, slice, "addressType=IPv4", "ports.0.name=https", "endpoints.0.addresses=["+address+"]",
			"endpoints.0.conditions.ready=true")
	})
}

func TestEnvtestRestoresTheSliceOfTheAPI(t *testing.T) {
	withoutControllers(t, func(c *servertest.Client) {
		const slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"

		c.Do("DELETE", slices+"/kubernetes", "")
		time.Sleep(time.Second)
		wantAt(c, slices+"?labelSelector=kubernetes.io/service-name=kubernetes", "items.0.metadata.name=kubernetes")
	})
}

func TestEnvtestManagesAJob(t *testing.T) {
	withAndWithoutControllers(t, func(c *servertest.Client) {
		c.Do("POST", jobsAt, namedSpec("foreign", "managedBy: example.com/other, "+oneRun))
		time.Sleep(time.Minute)

		wantAt(c, jobsAt+"/foreign", "status.succeeded=<nil>")
		wantAt(c, coreAt+"pods", "items.#=0")
	})
}

func TestEnvtestExpectsRefusals(t *testing.T) {
	withoutControllers(t, func(c *servertest.Client) {
		for container, want := range map[string]string{
			"":          "spec.containers: Required value",
			"{name: c}": "spec.containers[0].image: Required value",
			"{name: c, image: i, resources: {requests: {example.com/gpu: 1}}}":                                   "resources.limits: Required value",
			"{name: c, image: i, env: [{name: A, value: x, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]}": "env[0].valueFrom: Invalid value",
		} {
			c.Refused(422, want, "POST", coreAt+"pods", namedSpec("p", "containers: ["+container+"]"))
		}

		refusal := c.Try("POST", coreAt+"pods", namedSpec("p", ""))
		if got := refusal.At("details.causes.0.reason"); got != "FieldValueRequired" {
			c.T.Errorf("the cause for a missing field is %s", got)
		}

		c.Do("POST", jobsAt, namedSpec("once", oneRun))
		c.Refused(422, "status.conditions", "MERGE", jobsAt+"/once/status",
			`{status: {conditions: [{type: Complete, status: "True"}, {type: Failed, status: "True"}]}}`)

		c.Do("POST", coreAt+"secrets", "{metadata: {name: fixed}, immutable: true, stringData: {a: b}}")
		c.Refused(422, "is invalid: data: Forbidden: field is immutable when `immutable` is set",
			"MERGE", coreAt+"secrets/fixed", "{stringData: {a: c}}")
	})
}

func TestEnvtestCreatesUnusualObjects(t *testing.T) {
	withoutControllers(t, func(c *servertest.Client) {
		c.Do("POST", deploymentsAt, namedSpec(strings.Repeat("d", 100), threeReplicas))
		c.Do("POST", "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers",
			namedSpec("h", "maxReplicas: 3, scaleTargetRef: {apiVersion: example.com/v1, kind: Thing, name: x}"))
	})
}
