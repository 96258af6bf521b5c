package scenarios

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// createWithStandIns expects a warning, and an object that does not show how it is stored.
func createWithStandIns(t *testing.T, c *servertest.Cluster, list, object string) {
	t.Helper()

	made := c.Do("POST", list, object)
	if warnings := fmt.Sprint(made.Header.Values("Warning")); !strings.Contains(warnings, "cannot work as written") {
		t.Errorf("%s: the warnings are %s", object, warnings)
	}

	edited := c.Do("STRATEGIC", list+"/"+made.GetName(), "metadata: {labels: {edited: a}}")
	if strings.Contains(edited.Body, "stand-ins") || strings.Contains(edited.At("spec"), "invalid-name") {
		t.Errorf("it is shown as %s", edited.Body)
	}
}

func TestPodsWithStandIns(t *testing.T) {
	scale.Gate(t)

	volume := func(source string) string {
		return "containers: [{name: a, image: a, volumeMounts: [{name: v, mountPath: /v, readOnly: true}]}], " +
			"volumes: [{name: v, " + source + "}]"
	}
	probe := func(purpose string) string {
		return "containers: [{name: a, image: a, " + purpose + "Probe: {httpGet: {port: web}}}]"
	}

	// A pod without a reason becomes ready.
	for spec, reason := range map[string]string{
		volume("secret: {secretName: Key}"):                               "invalid-name-key",
		volume("projected: {sources: [{secret: {name: ../other/key}}]}"):  "invalid-name--other-key",
		volume("secret: {secretName: key, items: [{key: a/b, path: a}]}"): "invalid-name-a-b",
		volume("persistentVolumeClaim: {claimName: My_Data}"):             "invalid-name-my-data",
		volume("configMap: {name: My_Map, optional: true}"):               "",
		volume("hostPath: {path: data}"):                                  "hostPath with a relative path",
		probe("readiness"):                                                "no port named",
		probe("startup"):                                                  "ContainersNotReady", // a node reports this probe only when it gives up
		probe("liveness"):                                                 "",
	} {
		runSets(t, func(t *testing.T, c *servertest.Cluster, node *cluster.Node) {
			deployment := setManifest("apps/v1", "Deployment",
				"selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, spec: {"+spec+"}}")
			_, _, err := node.Apply(t.Context(), []byte(deployment))
			if !errors.As(err, new(*clusterparts.FieldError)) {
				t.Errorf("%s: Apply returns %v; want a FieldError", spec, err)
			}

			c.Do("POST", "/api/v1/namespaces/default/secrets", "{metadata: {name: key}, stringData: {a: b}}")
			createWithStandIns(t, c, podsAt, "{metadata: {name: single}, spec: {"+spec+"}}")
			createWithStandIns(t, c, setsApps+"deployments", deployment)
			createWithStandIns(t, c, setsBatch+"cronjobs", setManifest("batch/v1", "CronJob",
				"schedule: '* * * * *', concurrencyPolicy: Forbid, "+
					"jobTemplate: {spec: {template: {spec: {restartPolicy: Never, "+spec+"}}}}"))
			time.Sleep(2 * time.Minute)

			pods := c.Await(podsAt, "items.#", "3")
			events := c.Get("/api/v1/namespaces/default/events").Body
			for i := range 3 {
				at := func(path string) string { return pods.At(fmt.Sprint("items.", i, ".", path)) }
				isReady := at("status.containerStatuses.0.ready") == "true"
				if isReady != (reason == "") || !strings.Contains(at("status")+events, reason) ||
					strings.Contains(at("status"), "terminated") {
					t.Errorf("%s: want the reason %q and no restart: %s", spec, reason, at("status"))
				}
				if strings.Contains(at("spec"), "invalid-name") {
					t.Errorf("%s: %s is shown as %s", spec, at("metadata.name"), at("spec"))
				}
			}

			// The ReplicaSet that is left behind still works.
			c.Do("DELETE", setsWeb+"?propagationPolicy=Orphan", "")
			time.Sleep(time.Minute)
			left := c.Get(setsApps + "replicasets").At("items.0.metadata.name")
			c.Do("STRATEGIC", setsApps+"replicasets/"+left+"/scale", "spec: {replicas: 2}")
			c.Await(podsAt, "items.#", "4")
		})
	}
}

func TestAnAutoscalerWithStandInsScalesNothing(t *testing.T) {
	scale.Gate(t)

	runSets(t, func(t *testing.T, c *servertest.Cluster, _ *cluster.Node) {
		const list = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers"
		c.Do("POST", setsApps+"deployments", setManifest("apps/v1", "Deployment", setsSelected))
		createWithStandIns(t, c, list, setManifest("autoscaling/v2", "HorizontalPodAutoscaler",
			"minReplicas: 2, maxReplicas: 3, scaleTargetRef: {apiVersion: apps/v1, kind: deployment, name: web}"))

		time.Sleep(time.Minute)
		c.Await(list+"/web", "status.conditions.0.reason", "FailedGetScale")
		expectOfSet(t, c.Get(setsWeb), "status.replicas=1")

		c.Do("STRATEGIC", list+"/web", "spec: {scaleTargetRef: {kind: Deployment}}")
		c.Await(setsWeb, "status.replicas", "2")
	})
}

func TestVolumesWithStandIns(t *testing.T) {
	scale.Gate(t)

	const (
		volumes = "/api/v1/persistentvolumes"
		claims  = "/api/v1/namespaces/default/persistentvolumeclaims"
		common  = "{metadata: {name: data}, spec: {storageClassName: '', accessModes: [ReadWriteOnce], "
	)
	dir := fmt.Sprintf("{path: %q}", t.TempDir())

	for source, reason := range map[string]string{
		"hostPath: {path: data}":                                                  "a relative path",
		"nfs: {server: 'a b', path: /}":                                           "an invalid server",
		"hostPath: " + dir + ", claimRef: {namespace: Default, name: data}":       "Unschedulable",
		"local: " + dir + ", nodeAffinity: {required: {nodeSelectorTerms: [{}]}}": "Unschedulable",
	} {
		runSets(t, func(t *testing.T, c *servertest.Cluster, _ *cluster.Node) {
			createWithStandIns(t, c, volumes, common+"capacity: {storage: 1Gi}, "+source+"}}")
			c.Do("POST", claims, common+"resources: {requests: {storage: 1Gi}}}}")
			c.Do("POST", podsAt, "{metadata: {name: a}, spec: {containers: [{name: a, image: a}], "+
				"volumes: [{name: v, persistentVolumeClaim: {claimName: data}}]}}")
			time.Sleep(10 * time.Second)

			pod := c.Get(podsAt + "/a")
			if pod.At("status.phase") != "Pending" || !strings.Contains(pod.At("status"), reason) {
				t.Errorf("%s: want a pod that waits for %q: %s", source, reason, pod.At("status"))
			}
		})
	}
}

func TestSlicesThatNoProxyCanUseAreStored(t *testing.T) {
	runSets(t, func(t *testing.T, c *servertest.Cluster, _ *cluster.Node) {
		const list = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"
		createWithStandIns(t, c, list, `{metadata: {name: names}, addressType: FQDN, endpoints: [{addresses: [db.example.com]}]}`)
		c.Do("MERGE", list+"/names", `{endpoints: [{addresses: [other.example.com]}]}`)
		wantAt(t, c.Get(list+"/names"), "endpoints.0.addresses.0", "other.example.com")

		createWithStandIns(t, c, list, `{metadata: {name: odd}, addressType: IPv4, ports: [{port: 0}],
 endpoints: [{addresses: [192.0.2.1], targetRef: {kind: Pod, name: No_Pod}}]}`)
		wantAt(t, c.Get(list+"/odd"), "endpoints.0.targetRef.name", "No_Pod")

		c.Do("MERGE", list+"/odd", `{ports: [{port: 80}], endpoints: [{addresses: [192.0.2.1]}]}`)
		wantAt(t, c.Get(list+"/odd"), "ports.0.port", "80")
	})
}

func TestWhatKubernetesLetsAClientLeaveEmpty(t *testing.T) {
	runSets(t, func(t *testing.T, c *servertest.Cluster, _ *cluster.Node) {
		const core = "/api/v1/namespaces/default/"
		c.Get(core + "limitranges/" + c.Do("POST", core+"limitranges", `{spec: {limits: []}}`).At("metadata.name"))

		claim := c.Do("POST", core+"persistentvolumeclaims", `{metadata: {name: c}, spec: {dataSource: {},
 accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}`)
		wantAt(t, claim, "spec.dataSource", "<nil>")
	})
}

func TestAdmissionChangesAJobWithStandIns(t *testing.T) {
	scale.Gate(t)

	addSidecar := func(_ context.Context, a *apiserver.Admission) error {
		if a.Resource == "jobs" && a.Operation == "CREATE" {
			spec := kube.Field[map[string]any](&kube.Object{Object: a.Object}, "spec", "template", "spec")
			spec["containers"] = append(spec["containers"].([]any), map[string]any{"name": "side", "image": "side"})
		}
		return nil
	}

	cfg := servertest.Config{Server: func(c *apiserver.Config) { c.Admit = addSidecar }}
	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		createWithStandIns(t, c, setsBatch+"cronjobs", setManifest("batch/v1", "CronJob",
			`schedule: '* * * * *', jobTemplate: {spec: {template: {spec: {restartPolicy: Never,
 containers: [{name: a, image: a}], volumes: [{name: v, configMap: {name: My_Map, optional: true}}]}}}}`))

		name := c.Await(podsAt, "items.#", "1").At("items.0.metadata.name")
		row, err := c.Node("n1").Pods.Get(t.Context(), "default/"+name)
		if _, has := row.Value.FindContainer("side"); !has {
			t.Errorf("the pod does not run the sidecar: %+v, %v", row.Value.Containers, err)
		}
	})
}

func TestPretendedProbeOfAMissingPortFails(t *testing.T) {
	var cfg servertest.Config
	cfg.Cluster.Node.Tune = func(p *cluster.Parts) { p.PretendChecks = true }
	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		for port, isReady := range map[string]string{"web": "true", "wbe": "false"} {
			c.Do("POST", podsAt, `{metadata: {name: `+port+`}, spec: {containers: [{name: a, image: a,
 ports: [{name: web, containerPort: 80}], readinessProbe: {httpGet: {port: `+port+`}}}]}}`)
			time.Sleep(time.Minute)
			wantAt(t, c.Get(podsAt+"/"+port), "status.containerStatuses.0.ready", isReady)
		}
	})
}
