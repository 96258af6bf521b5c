package scenarios

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	hpas            = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers/"
	externalMetrics = "/apis/external.metrics.k8s.io/v1beta1/namespaces/default/"
	customMetrics   = "/apis/custom.metrics.k8s.io/v1beta2/namespaces/default/"
	webTarget       = "apiVersion: apps/v1, kind: Deployment, name: web"
	queueMetric     = `{type: External, external: {metric: {name: queue}, target: {type: AverageValue, averageValue: 10}}}`
)

// hpaText has no window, so a set that could shrink does so at once.
func hpaText(name, target string, metrics ...string) string {
	return fmt.Sprintf(`{metadata: {name: %s}, spec: {scaleTargetRef: {%s}, maxReplicas: 6, metrics: [%s],
		behavior: {scaleDown: {stabilizationWindowSeconds: 0}}}}`, name, target, strings.Join(metrics, ", "))
}

// storeInvalidAutoscaler puts from Go what the API refuses.
func storeInvalidAutoscaler(t *testing.T, c *servertest.Cluster, name, text string) {
	t.Helper()
	c.Refused(422, "is invalid", "POST", hpas, text)

	data := kube.Encode(parseSample[any]("{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, " +
		strings.ReplaceAll(text[1:], "\t", " ")))
	if _, err := c.Nodes()[0].Manifests.Put(t.Context(), "HorizontalPodAutoscaler/default/"+name, data); err != nil {
		t.Fatal(err)
	}
}

func metricValues(values ...string) string {
	var items []string
	for _, value := range values {
		items = append(items, fmt.Sprintf(`{"value": %q}`, value))
	}
	return `{"items": [` + strings.Join(items, ", ") + `]}`
}

func expectHPAEvent(t *testing.T, c *servertest.Cluster, reason, text string) {
	t.Helper()
	time.Sleep(time.Second)
	a := c.Get(coreNS + "events?fieldSelector=involvedObject.kind=HorizontalPodAutoscaler,reason=" + reason)
	if !strings.Contains(a.Body, text) {
		t.Errorf("no event %s has %q: %s", reason, text, a.Body)
	}
}

// The autoscaler is like one of KEDA, which also scales to zero and back by itself.
func TestAnAutoscalerFollowsExternalMetrics(t *testing.T) {
	scale.Gate(t)

	runWithExtension(t, 1, func(t *testing.T, c *servertest.Cluster, s *extensionServer) {
		const web, orders, mails = appsNS + "deployments/web", externalMetrics + "queue?labelSelector=q%3Dorders",
			externalMetrics + "queue?labelSelector=q%3Dmails"
		selected := func(queue string) string {
			return strings.Replace(queueMetric, "name: queue",
				"name: queue, selector: {matchLabels: {q: "+queue+"}}", 1)
		}

		s.install(c)
		s.registerMetrics(c, "v1beta1", "external.metrics.k8s.io")
		s.answer(orders, metricValues("10", "20000m"))
		s.answer(mails, metricValues("6"))
		c.Do("POST", appsNS+"deployments", plainDeployment("web", 1, ""))
		a := c.Do("POST", hpas, hpaText("web", webTarget, selected("mails"), selected("orders")))
		if a.Header.Get("Warning") != "" {
			t.Errorf("the answer warns: %s", a.Header.Get("Warning"))
		}

		c.Await(web, "status.replicas", "3")
		wantAt(t, c.Await(hpas+"web", "status.conditions.0.reason", "ReadyForNewScale"),
			"status.conditions.1.reason", "ValidMetricFound", "status.conditions.2.reason", "DesiredWithinRange")
		table := c.With("Accept", "application/json;as=Table;g=meta.k8s.io;v=v1").Get(hpas)
		wantAt(t, table, "rows.0.cells.2", "2/10 (avg), 10/10 (avg)")
		expectHPAEvent(t, c, "SuccessfulRescale", "New size: 3; reason: external metric queue(q=orders) above target")

		for _, missing := range []string{
			"",
			metricValues(),
			`{"items": [{}]}`,
			metricValues("-9223372036854775808m"),
			"<html>",
		} {
			s.answer(orders, missing)
			time.Sleep(time.Minute)
			wantAt(t, c.Get(hpas+"web"), "status.desiredReplicas", "3", "status.conditions.1.reason",
				"FailedGetExternalMetric")
		}

		expectHPAEvent(t, c, "FailedGetExternalMetric", "unable to fetch metrics from external metrics API")
		s.answer(mails, metricValues("900"))
		c.Await(web, "status.replicas", "6")
		c.Await(hpas+"web", "status.conditions.2.reason", "TooManyReplicas")

		s.answer(orders, metricValues("0"))
		s.answer(mails, metricValues("20"))
		c.Await(web, "status.replicas", "2")
		c.Do("MERGE", web+"/scale", "spec: {replicas: 0}")
		c.Await(hpas+"web", "status.conditions.1.reason", "ScalingDisabled")
		c.Do("MERGE", web+"/scale", "spec: {replicas: 1}")
		c.Await(web, "status.replicas", "2")

		// What Go reports comes first.
		if err := c.Nodes()[0].Manifests.Report(t.Context(), "Deployment/default/web", "queue", 40); err != nil {
			t.Fatal(err)
		}

		c.Await(web, "status.replicas", "4")
		c.Do("DELETE", hpas+"web", "")
		time.Sleep(time.Minute)
		for kv := range c.Nodes()[0].Store.Range(t.Context(), raftstore.Range{Prefix: "/cluster/fetched/"}) {
			t.Errorf("%s is left", kv.Key)
		}
	})
}

// The autoscaler is like those in the documents of prometheus-adapter.
func TestAnAutoscalerFollowsCustomMetrics(t *testing.T) {
	scale.Gate(t)

	runWithExtension(t, 1, func(t *testing.T, c *servertest.Cluster, s *extensionServer) {
		const web = appsNS + "deployments/web"
		s.install(c)
		s.registerMetrics(c, "v1beta2", "custom.metrics.k8s.io")

		s.HandleFunc(customMetrics+"pods/*/requests", func(w http.ResponseWriter, r *http.Request) {
			if r.FormValue("metricLabelSelector") != "verb=GET" {
				return
			}

			var items []any
			pods := kube.Field[[]any](c.Get(coreNS+"pods?labelSelector="+r.FormValue("labelSelector")).Object, "items")
			for _, pod := range pods {
				share := fmt.Sprint(1500/len(pods), "m")
				items = append(items, map[string]any{
					"describedObject": pod.(map[string]any)["metadata"],
					"value":           share,
				})
			}

			kube.WriteJSON(w, http.StatusOK, kube.Encode(map[string]any{"items": items}))
		})

		c.Do("POST", appsNS+"deployments", plainDeployment("web", 1, ""))
		c.Do("POST", hpas, hpaText("web", webTarget, `{type: Pods, pods: {metric: {name: requests, selector: {matchLabels: {verb: GET}}},
			target: {type: AverageValue, averageValue: 500m}}}`))
		c.Await(web, "status.readyReplicas", "3")
		c.Await(hpas+"web", "status.currentMetrics.0.pods.current.averageValue", "500m")

		s.answer(customMetrics+"ingresses.networking.k8s.io/main/latency", metricValues("200"))
		s.answer(customMetrics+"metrics/latency", metricValues("1"))
		object := func(described string) string {
			return `{type: Object, object: {describedObject: {` + described +
				`}, metric: {name: latency}, target: {type: Value, value: 100}}}`
		}

		storeInvalidAutoscaler(t, c, "web", hpaText("web", webTarget,
			object("apiVersion: networking.k8s.io/v1, kind: Ingress, name: main"),
			object("kind: Namespace, name: kube-system"),
			object("apiVersion: v1, kind: Service, name: ../../kube-system")))
		c.Await(web, "status.readyReplicas", "6")
		wantAt(t, c.Get(hpas+"web"), "status.currentMetrics.0.object.current.value", "200",
			"status.currentMetrics.1.object.current.value", "1")
		expectHPAEvent(t, c, "FailedGetObjectMetric", "is not a valid name")
		s.checkController(c.Client, "horizontal-pod-autoscaler")
	})
}

func TestAnAutoscalerFollowsOneContainer(t *testing.T) {
	runWithExtension(t, 1, func(t *testing.T, c *servertest.Cluster, _ *extensionServer) {
		c.Do("POST", appsNS+"deployments", `{metadata: {name: web}, spec: {selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}},
			spec: {containers: [{name: idle, image: a, resources: {requests: {cpu: 90m}}}, {name: busy, image: a, resources: {requests: {cpu: 10m}}}]}}}}`)
		c.Do("POST", hpas, hpaText("web", webTarget,
			`{type: ContainerResource, containerResource: {name: cpu, container: busy, target: {type: Utilization, averageUtilization: 1000}}}`,
			`{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 1000}}}`))

		c.Await(appsNS+"deployments/web", "status.replicas", "6")
		wantAt(t, c.Get(hpas+"web"), "status.currentMetrics.0.containerResource.current.averageUtilization", "3000",
			"status.currentMetrics.1.resource.current.averageUtilization", "310")
		c.Await("/apis/metrics.k8s.io/v1beta1/namespaces/default/pods", "items.0.containers.1.usage.cpu", "300m")
	})
}

func TestAnAutoscalerScalesACustomResource(t *testing.T) {
	scale.Gate(t)

	runWithExtension(t, 1, func(t *testing.T, c *servertest.Cluster, s *extensionServer) {
		const pools, target = "/apis/shop.example/v1/namespaces/default/pools/",
			"apiVersion: shop.example/v1, kind: Pool, name: a"
		const cpu = `{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 100}}}`
		c.Do("POST", hpas, hpaText("a", target, cpu))
		c.Await(hpas+"a", "status.conditions.0.reason", "FailedGetScale")
		expectHPAEvent(t, c, "FailedGetScale", "shop.example is not registered")

		// An autoscaler that has nothing new to say writes nothing.
		readMemory := func() raftstore.Revision {
			row, err := c.Nodes()[0].Store.Get(t.Context(), schema.FetchedPrefix+schema.Autoscalers+"default/a")
			if err != nil {
				t.Fatal(err)
			}
			return row.Mod
		}

		before := readMemory()
		time.Sleep(time.Minute)
		if after := readMemory(); after != before {
			t.Errorf("the autoscaler of a missing target has written revision %d after %d", after, before)
		}

		// An apiVersion that cannot be parsed does not stand for the core group.
		storeInvalidAutoscaler(t, c, "c",
			hpaText("c", "apiVersion: a.example/b/c, kind: ReplicationController, name: a", cpu))
		expectHPAEvent(t, c, "FailedGetScale", "is invalid")

		c.Do("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", `{metadata: {name: pools.shop.example}, spec: {group: shop.example,
			scope: Namespaced, names: {plural: pools, kind: Pool}, versions: [{name: v1, served: true, storage: true,
			schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}},
			subresources: {scale: {specReplicasPath: .spec.size, statusReplicasPath: .status.size, labelSelectorPath: .status.selector}}}]}}`)
		c.Do("POST", pools, `{apiVersion: shop.example/v1, kind: Pool, metadata: {name: a}, spec: {size: 2}}`)
		c.Await(hpas+"a", "status.conditions.1.reason", "InvalidSelector")

		c.Do("MERGE", pools+"a", "status: {selector: pool=a}")
		wantAt(t, c.Await(hpas+"a", "status.conditions.1.reason", "FailedGetResourceMetric"),
			"status.desiredReplicas", "2")

		for name, pod := range map[string][2]string{
			"one":   {"a", "busy"},
			"two":   {"a", "busy"},
			"three": {"other", "idle"},
		} {
			c.Do("POST", coreNS+"pods", fmt.Sprintf(`{metadata: {name: %s, labels: {pool: %s}},
				spec: {containers: [{name: %s, image: a, resources: {requests: {cpu: 150m}}}]}}`, name, pod[0], pod[1]))
		}

		c.Await(pools+"a", "spec.size", "4")
		scaled := c.Await(hpas+"a", "status.currentReplicas", "4")
		wantAt(t, scaled, "status.currentMetrics.0.resource.current.averageUtilization", "200")
		expectHPAEvent(t, c, "SuccessfulRescale",
			"New size: 4; reason: cpu resource utilization (percentage of request) above target")

		s.checkController(c.Client, "horizontal-pod-autoscaler")
		c.Do("POST", hpas, hpaText("b", target, cpu))
		c.Await(hpas+"b", "status.conditions.1.reason", "AmbiguousSelector")

		c.Do("MERGE", pools+"a", "spec: {size: 0}")
		c.Await(hpas+"a", "status.conditions.1.reason", "ScalingDisabled")
	})
}

func TestAnAutoscalerScalesAnAggregatedKind(t *testing.T) {
	scale.Gate(t)

	runWithExtension(t, 3, func(t *testing.T, c *servertest.Cluster, s *extensionServer) {
		s.install(c)
		s.registerMetrics(c, "v1beta1", "external.metrics.k8s.io")
		s.answer(externalMetrics+"queue", metricValues("50"))

		c.Do("POST", defaultFlunders, "{metadata: {name: a}, spec: {replicas: 1}}")
		c.Do("POST", hpas, strings.Replace(hpaText("a", "apiVersion: wardle.example/v1, kind: Flunder, name: a",
			queueMetric),
			"stabilizationWindowSeconds: 0", "stabilizationWindowSeconds: 300", 1))
		c.Await(defaultFlunders+"/a", "spec.replicas", "5")

		s.answer(externalMetrics+"queue", metricValues("20"))
		c.Await(hpas+"a", "status.conditions.0.reason", "ScaleDownStabilized")
		time.Sleep(3 * time.Minute)

		// The window is in the store, so another leader neither forgets it nor begins it again.
		leader := slices.IndexFunc(c.Clients, func(each *servertest.Client) bool { return each.Server.Stats().Leading })
		c.Clients[leader].Server.Close()
		left := c.Clients[(leader+1)%len(c.Clients)]

		time.Sleep(time.Minute)
		wantAt(t, left.Get(defaultFlunders+"/a"), "spec.replicas", "5")
		left.Await(defaultFlunders+"/a", "spec.replicas", "2")
		s.checkController(left, "horizontal-pod-autoscaler")
	})
}

// The selector a=b of a flunder's scale matches two ready pods of a set, and no pod of another namespace.
func TestAnAutoscalerCountsOnlyItsTargetsPods(t *testing.T) {
	scale.Gate(t)

	runWithExtension(t, 1, func(t *testing.T, c *servertest.Cluster, s *extensionServer) {
		const pod = `{metadata: {name: other, labels: {a: %s}}, spec: {containers: [{name: c, image: i}]}}`
		s.install(c)
		s.registerMetrics(c, "v1beta1", "external.metrics.k8s.io")
		s.answer(externalMetrics+"latency", metricValues("200"))

		c.Do("POST", coreNS+"pods", fmt.Sprintf(pod, "c"))
		c.Do("POST", "/api/v1/namespaces", "metadata: {name: default2}")
		c.Do("POST", "/api/v1/namespaces/default2/pods", fmt.Sprintf(pod, "b"))
		c.Do("POST", appsNS+"deployments", `{metadata: {name: web}, spec: {replicas: 2, selector: {matchLabels: {a: b}},
			template: {metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: i}]}}}}`)
		c.Await(appsNS+"deployments/web", "status.readyReplicas", "2")

		c.Do("POST", defaultFlunders, "{metadata: {name: a}, spec: {replicas: 2}}")
		c.Do("POST", hpas, hpaText("a", "apiVersion: wardle.example/v1, kind: Flunder, name: a",
			`{type: External, external: {metric: {name: latency}, target: {type: Value, value: 100}}}`))
		time.Sleep(time.Minute)
		wantAt(t, c.Get(defaultFlunders+"/a"), "spec.replicas", "4")

		c.Do("MERGE", coreNS+"pods/other", "metadata: {labels: {a: b}}")
		c.Await(defaultFlunders+"/a", "spec.replicas", "6")
	})
}
