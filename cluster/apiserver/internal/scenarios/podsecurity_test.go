package scenarios

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const (
	defaultNamespaceAt = "/api/v1/namespaces/default"
	privilegedSpec     = "containers: [{name: c, image: i, securityContext: {privileged: true}}]"
)

func securityLabel(mode, level string) string {
	return fmt.Sprintf("metadata: {labels: {pod-security.kubernetes.io/%s: %s}}", mode, level)
}

// objectsWithPod returns an object of each kind that runs pods, by the path of its collection.
func objectsWithPod(spec string) map[string]string {
	const apps, batch = "/apis/apps/v1/namespaces/default/", "/apis/batch/v1/namespaces/default/"
	template := "template: {metadata: {labels: {a: b}}, spec: {" + spec + "}}"
	once := "template: {spec: {restartPolicy: Never, " + spec + "}}"
	set := "selector: {matchLabels: {a: b}}, " + template

	objects := map[string]string{
		podsAt: spec, defaultNamespaceAt + "/replicationcontrollers": template,
		apps + "deployments": set, apps + "replicasets": set, apps + "statefulsets": set, apps + "daemonsets": set,
		batch + "jobs": once, batch + "cronjobs": "schedule: '@daily', jobTemplate: {spec: {" + once + "}}",
	}
	for at, spec := range objects {
		objects[at] = "{metadata: {name: x}, spec: {" + spec + "}}"
	}

	return objects
}

func TestPodSecurityRefusesEachWayToAPod(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{Cluster: cluster.LocalConfig{Nodes: 3}},
		func(t *testing.T, c *servertest.Cluster) {
			const refusal = `violates PodSecurity "baseline:latest": `
			c.Clients[1].Do("MERGE", defaultNamespaceAt, securityLabel("enforce", "baseline"))
			for at, object := range setsOfEachKind(privilegedSpec) {
				if a := c.Do("POST", at, object); !strings.Contains(a.Header.Get("Warning"), "would violate") {
					t.Errorf("%s: no warning in %v", at, a.Header)
				}
			}

			bare := objectsWithPod(privilegedSpec)[podsAt]
			c.Refused(403, refusal+"privileged", "POST", podsAt, bare)
			c.Refused(403, refusal+"host namespaces (hostIPC=true)", "POST", podsAt,
				"{metadata: {name: ipc}, spec: {hostIPC: true, containers: [{name: c, image: i}]}}")
			c.Refused(403, refusal+"privileged", "POST", podsAt+"?dryRun=All", bare)
			wantEvent(t, c, "Deployment", "FailedCreate", refusal+"privileged")
			time.Sleep(2 * time.Minute)
			wantAt(t, c.Get(podsAt), "items.#", "0")
			for at := range setsOfEachKind("") {
				c.Do("DELETE", at+"/x?propagationPolicy=Background", "")
			}

			putGoSet(t, c.Nodes()[0], workload.Set{Pod: workload.Pod{Image: "i"}})
			for at, object := range objectsWithPod("containers: [{name: c, image: i}]") {
				c.Do("POST", at, object)
			}

			c.Refused(403, refusal+"no image", "POST", podsAt,
				"{metadata: {name: z}, spec: {containers: [{name: c, command: [id]}]}}")
			c.Refused(403, refusal+"no image", "STRATEGIC", podsAt+"/x", "spec: {containers: [{name: c, image: ''}]}")
			c.Refused(403, refusal+"hostPath", "MERGE", setsWeb, // its pods pass no admission
				"spec: {template: {spec: {volumes: [{name: v, hostPath: {path: /}}]}}}")
			c.Refused(403, refusal+"privileged", "MERGE", podsAt+"/x/ephemeralcontainers",
				"spec: {ephemeralContainers: [{name: d, image: i, securityContext: {privileged: true}}]}")

			c.Do("MERGE", defaultNamespaceAt, securityLabel("enforce", "restricted"))
			pod := func(spec, security string) string {
				return "{metadata: {name: z}, spec: {" + spec + "containers: [{name: c, image: i, securityContext: {" +
					security + "}}]}}"
			}
			const confined = "allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}, seccompProfile: {type: RuntimeDefault}"
			c.Refused(403, "runAsNonRoot", "POST", podsAt, pod("", confined))
			c.Do("POST", podsAt+"?dryRun=All", pod("hostUsers: false, ", confined+", runAsUser: 0"))
			c.Refused(403, "procMount", "POST", podsAt, pod("hostUsers: false, ", confined+", procMount: Unmasked"))
			c.Refused(403, "capabilities", "POST", podsAt, pod("os: {name: windows}, ", "runAsNonRoot: true"))
			c.Do("POST", podsAt, pod("", confined+", runAsNonRoot: true"))
		})
}

func TestPodSecurityWarnsOfWhatItLetsRun(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		warns := func(method, at, body string, texts ...string) {
			t.Helper()
			all := strings.Join(c.Do(method, at, body).Header.Values("Warning"), "\n")
			for _, text := range texts {
				if !strings.Contains(all, text) {
					t.Errorf("%s %s: no warning with %q among %s", method, at, text, all)
				}
			}
		}

		c.Refused(422, "pod-security.kubernetes.io/enforce", "MERGE", defaultNamespaceAt,
			securityLabel("enforce", "strict"))
		warns("MERGE", defaultNamespaceAt, securityLabel("audit", "baseline"), "audit has no effect")
		c.Do("MERGE", defaultNamespaceAt, securityLabel("warn", "baseline"))

		for at, object := range objectsWithPod(privilegedSpec) {
			warns("POST", at, object, "would violate PodSecurity")
		}

		// Its pod must not stand in for it.
		c.Await("/apis/apps/v1/namespaces/default/statefulsets/x", "status.replicas", "1")
		warns("MERGE", defaultNamespaceAt, securityLabel("enforce", "baseline"), "Pod x goes on running",
			"Deployment x goes on", "CronJob x goes on",
			"StatefulSet x goes on", "does not run them in containers")
		c.Refused(403, "PodSecurity", "STRATEGIC", podsAt+"/x", "spec: {containers: [{name: c, image: other}]}")
		warns("MERGE", "/apis/apps/v1/namespaces/default/deployments/x/scale", "spec: {replicas: 0}", "would violate")

		for at := range objectsWithPod("") {
			c.Do("MERGE", at+"/x", "metadata: {labels: {old: 'yes'}}")
			c.Do("DELETE", at+"/x", "")
		}
	})
}

func TestPodSecurityTakesAWrongLabelFromGoForRestricted(t *testing.T) {
	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		const namespace = `{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default", "labels": {"pod\u002dsecurity.kubernetes.io/enforce": "strict"}}}`
		if _, _, err := c.Node("n1").Apply(t.Context(), []byte(namespace)); err != nil {
			t.Fatal(err)
		}
		c.Refused(403, "restricted:latest", "POST", podsAt, objectsWithPod(privilegedSpec)[podsAt])
		c.Do("MERGE", defaultNamespaceAt, "metadata: {labels: {a: b}}")
	})
}
