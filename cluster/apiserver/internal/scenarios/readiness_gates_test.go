package scenarios

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const balancerGate = "example.com/registered"

// wantGatedConditions takes the statuses and reasons of ContainersReady, Ready and the gate's condition.
func wantGatedConditions(t *testing.T, c *servertest.Cluster, name, want string) {
	t.Helper()
	time.Sleep(5 * time.Second)

	shown := map[corev1.PodConditionType]string{}
	for _, condition := range kube.As[corev1.Pod](c.Get(podsAt + "/" + name).Object).Status.Conditions {
		shown[condition.Type] += string(condition.Status) + condition.Reason
	}

	if got := fmt.Sprintf("%s %s %s", shown["ContainersReady"], shown["Ready"], shown[balancerGate]); got != want {
		t.Fatalf("pod %s has the conditions %q; want %q", name, got, want)
	}
}

func writeGate(c *servertest.Cluster, name, status string) {
	c.Do("STRATEGIC", podsAt+"/"+name+"/status",
		"status: {conditions: [{type: "+balancerGate+", status: '"+status+"'}]}")
}

func runWithProbe(t *testing.T, test func(t *testing.T, c *servertest.Cluster, fails *atomic.Bool)) {
	fails := new(atomic.Bool)
	cfg := servertest.Config{Cluster: cluster.LocalConfig{Nodes: 1, Workers: 1}}
	cfg.Cluster.Node.Run = func(ctx context.Context, _ cluster.Running) error {
		<-ctx.Done()
		return nil
	}

	cfg.Cluster.Node.Probe = func(context.Context, cluster.Running) error {
		if fails.Load() {
			return errors.New("it is busy")
		}
		return nil
	}

	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) { test(t, c, fails) })
}

func TestReadinessGatesSurviveTheReportsOfNodes(t *testing.T) {
	scale.Gate(t)

	runWithProbe(t, func(t *testing.T, c *servertest.Cluster, fails *atomic.Bool) {
		for _, node := range []string{"n1", "w1"} {
			c.Do("POST", coreNS+"services",
				fmt.Sprintf("{metadata: {name: %s}, spec: {selector: {app: %[1]s}, ports: [{port: 80}]}}", node))
			c.Do("POST", podsAt, fmt.Sprintf(`{metadata: {name: %s, labels: {app: %[1]s}}, spec: {nodeName: %[1]s,
  readinessGates: [{conditionType: %s}], containers: [{name: a}]}}`, node, balancerGate))

			wantGatedConditions(t, c, node, "True FalseReadinessGatesNotReady ")
			wantAt(t, c.Get(podsAt+"/"+node), "status.containerStatuses.0.ready", "true")
			wantAt(t, c.Get(coreNS+"endpoints/"+node), "subsets.0.addresses.#", "0",
				"subsets.0.notReadyAddresses.#", "1")

			writeGate(c, node, "True")
			wantGatedConditions(t, c, node, "True True True")
			wantAt(t, c.Get(coreNS+"endpoints/"+node), "subsets.0.addresses.#", "1")

			writeGate(c, node, "Unknown")
			wantGatedConditions(t, c, node, "True FalseReadinessGatesNotReady Unknown")

			fails.Store(true)
			time.Sleep(time.Minute)
			writeGate(c, node, "True")
			wantGatedConditions(t, c, node, "FalseContainersNotReady FalseContainersNotReady True")

			fails.Store(false)
			time.Sleep(time.Minute)
			wantGatedConditions(t, c, node, "True True True")

			pods := c.Node("n1").Pods
			row, err := pods.Get(t.Context(), "default/"+node)
			if err == nil {
				_, err = pods.SetCondition(t.Context(), &row.Value, workload.PodCondition{
					Type:   balancerGate,
					Reason: "Draining",
				})
			}

			if err != nil {
				t.Fatal(err)
			}

			wantGatedConditions(t, c, node, "True FalseReadinessGatesNotReady FalseDraining")
		}
	})
}

func TestAnOpenGateMakesNoPodOfASilentNodeReady(t *testing.T) {
	scale.Gate(t)

	runWithProbe(t, func(t *testing.T, c *servertest.Cluster, _ *atomic.Bool) {
		c.Do("POST", podsAt, `{metadata: {name: a, annotations: {`+workload.AnnotationStayOnNode+`: 'true'}},
  spec: {nodeName: w1, readinessGates: [{conditionType: `+balancerGate+`}], containers: [{name: a}]}}`)
		wantGatedConditions(t, c, "a", "True FalseReadinessGatesNotReady ")

		c.Partition("w1")
		time.Sleep(time.Minute)
		writeGate(c, "a", "True")
		wantGatedConditions(t, c, "a", "FalseContainersNotReady FalseContainersNotReady True")

		c.Heal()
		time.Sleep(time.Minute)
		wantGatedConditions(t, c, "a", "True True True")
	})
}

func TestReadinessGatesHoldARolloutAndABudget(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		const web, budget = appsNS + "deployments/web", "/apis/policy/v1/namespaces/default/poddisruptionbudgets"
		gated := strings.Replace(plainDeployment("web", 1, ""), "containers:",
			"readinessGates: [{conditionType: "+balancerGate+"}], containers:", 1)

		c.Do("APPLY", web+"?fieldManager=m", plainDeployment("web", 1, ""))
		c.Do("POST", budget, "{metadata: {name: web}, spec: {minAvailable: 1, selector: {matchLabels: {app: web}}}}")
		c.Await(web, "status.availableReplicas", "1")
		old := c.Get(podsAt).At("items.0.metadata.name")

		c.Do("APPLY", web+"?fieldManager=m", gated)
		time.Sleep(time.Minute)
		wantAt(t, c.Get(web), "status.replicas", "2", "status.readyReplicas", "1")
		wantAt(t, c.Get(budget+"/web"), "status.currentHealthy", "1", "status.disruptionsAllowed", "0")

		added := c.Get(podsAt + "?fieldSelector=metadata.name!=" + old).At("items.0.metadata.name")
		writeGate(c, added, "True")
		c.Await(podsAt+"/"+old, "code", "404")
		c.Await(web, "status.availableReplicas", "1")
	})
}

func TestLargeDeploymentsRunOnAWorker(t *testing.T) {
	scale.Gate(t)

	runWithProbe(t, func(t *testing.T, c *servertest.Cluster, _ *atomic.Bool) {
		count := scale.ForRace(5000, 500)

		var variables []string
		for i := range count {
			variables = append(variables, fmt.Sprintf(`{"name":"SOME_VARIABLE_%d","value":"the value of %[1]d"}`, i))
		}

		answer := c.With("Content-Type", "application/json").Do("POST", appsNS+"deployments", `{"metadata":{"name":"web"},
  "spec":{"replicas":2,"selector":{"matchLabels":{"a":"a"}},"template":{"metadata":{"labels":{"a":"a"}},
  "spec":{"nodeName":"w1","containers":[{"name":"a","env":[`+strings.Join(variables, ",")+`]}]}}}}`)
		if len(answer.Body) < 120*count {
			t.Errorf("the Deployment has only %d bytes", len(answer.Body))
		}

		if _, err := c.Node("n1").Manifests.Wait(t.Context(), "Deployment/default/web"); err != nil {
			t.Fatal(err)
		}

		wantAt(t, c.Get(podsAt), "items.1.spec.containers.0.env.#", fmt.Sprint(count), "items.1.spec.nodeName", "w1")
	})
}
