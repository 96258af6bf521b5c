package scenarios

import (
	"fmt"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const (
	defaultRanges   = "/api/v1/namespaces/default/limitranges"
	defaultAccounts = "/api/v1/namespaces/default/serviceaccounts"
)

func podWithDefaults(container, spec string) string {
	return "{metadata: {generateName: p}, spec: {containers: [{name: c, image: i, " + container + "}], " + spec + "}}"
}

func expectNoWarning(t *testing.T, a servertest.Answer) {
	t.Helper()
	if warnings := a.Header.Values("Warning"); len(warnings) > 0 {
		t.Errorf("warnings: %q", warnings)
	}
}

func TestALimitRangeLetsAPlainPodPassAQuota(t *testing.T) {
	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		c.Do("POST", "/api/v1/namespaces/default/resourcequotas",
			`{metadata: {name: q}, spec: {hard: {limits.memory: 100Mi}}}`)
		c.Await("/api/v1/namespaces/default/resourcequotas/q", "status.used", "map[limits.memory:0]")
		c.Refused(403, "limits.memory", "POST", hookedPods, podWithDefaults("", ""))

		expectNoWarning(t, c.Do("POST", defaultRanges,
			`{metadata: {name: r}, spec: {limits: [{type: Container, default: {memory: 64Mi}, max: {memory: 128Mi}}]}}`))
		c.Refused(403, "maximum memory usage per Container is 128Mi, but limit is 4Gi",
			"POST", hookedPods, podWithDefaults("resources: {limits: {memory: 4Gi}}", ""))
		c.Refused(422, "limit", "POST", hookedPods, podWithDefaults("resources: {requests: {memory: 65Mi}}", ""))

		pod := c.Do("POST", hookedPods, podWithDefaults("", ""))
		path := hookedPods + "/" + pod.GetName()
		expectMembers(t, c.Await(path, "status.phase", "Running"), "spec.containers.0.resources.limits.memory=64Mi")
		c.Refused(403, "exceeded quota", "POST", hookedPods, podWithDefaults("", ""))

		c.Do("MERGE", defaultRanges+"/r", `spec: {limits: [{type: Container, max: {memory: 1Mi}}]}`)
		c.Do("MERGE", path, `metadata: {labels: {a: b}}`) // a pod that exists is not checked again
	})
}

func TestAContainerThatAWebhookAddsGetsTheDefaults(t *testing.T) {
	runWithHooks(t, func(t *testing.T, c *servertest.Cluster, hooks *hookServer) {
		hooks.answer("inject", func(r servertest.Answer) hookAnswer {
			return hookAdds("/spec/containers/-", map[string]any{
				"name": "proxy", "image": "i", "args": []string{r.At("object.spec.containers.0.resources.limits.cpu")},
			})
		})
		c.Do("POST", mutatingHooks, hooks.configuration("inject",
			`rules: [{operations: [CREATE], apiGroups: [""], apiVersions: [v1], resources: [pods]}]`))

		c.Do("POST", defaultRanges, `{metadata: {name: r}, spec: {limits: [{type: Container, default: {cpu: 100m}}]}}`)
		expectMembers(t, c.Do("POST", hookedPods, podWithDefaults("", "")),
			"spec.containers.1.args.0=100m", "spec.containers.1.resources.limits.cpu=100m")

		c.Do("POST", defaultRanges, `{metadata: {name: s}, spec: {limits: [{type: Pod, max: {cpu: 150m}}]}}`)
		c.Refused(403, "per Pod is 150m, but limit is 200m", "POST", hookedPods, podWithDefaults("", ""))
	})
}

func TestDefaultsHoldAtOnceOnEachServer(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{Cluster: cluster.LocalConfig{Nodes: 3}},
		func(t *testing.T, c *servertest.Cluster) {
			c.SetLatency("n2", 5*time.Millisecond) // whichever server leads, some follower is behind the writer
			c.SetLatency("n3", 20*time.Millisecond)

			for i := range 27 {
				writer, other := c.Clients[i%3], c.Clients[i/3%3]
				writer.Do("PUT", defaultRanges+"/r",
					fmt.Sprintf(`{metadata: {name: r}, spec: {limits: [{type: Container, default: {cpu: %dm}}]}}`, i+1))
				expectMembers(t, other.Do("POST", hookedPods+"?dryRun=All", podWithDefaults("", "")),
					fmt.Sprintf("spec.containers.0.resources.limits.cpu=%dm", i+1))
			}

			c.Do("DELETE", defaultRanges+"/r", "")
			expectMembers(t, c.Clients[1].Do("POST", hookedPods, podWithDefaults("", "")),
				"spec.containers.0.resources.limits=<nil>")
		})
}

func TestPodsGetThePullSecretsOfTheirAccount(t *testing.T) {
	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		expectNoWarning(t, c.Do("POST", defaultAccounts,
			`{metadata: {name: app}, imagePullSecrets: [{name: a}, {name: b}]}`))
		for spec, want := range map[string]string{
			"":                        "<nil>",
			"serviceAccountName: app": "[map[name:a] map[name:b]]",
			"serviceAccountName: app, automountServiceAccountToken: false": "[map[name:a] map[name:b]]",
			"serviceAccountName: app, imagePullSecrets: [{name: own}]":     "[map[name:own]]",
		} {
			name := c.Do("POST", hookedPods, podWithDefaults("", spec)).GetName()
			if got := c.Get(hookedPods + "/" + name).At("spec.imagePullSecrets"); got != want {
				t.Errorf("%s: got %s, want %s", spec, got, want)
			}
		}

		c.Await(defaultAccounts+"/default", "kind", "ServiceAccount")
		c.Do("MERGE", defaultAccounts+"/default", `imagePullSecrets: [{name: hub}]`)
		expectMembers(t, c.Do("POST", hookedPods, podWithDefaults("", "")), "spec.imagePullSecrets.0.name=hub")
	})
}

func TestThePodsOfASetGetTheDefaults(t *testing.T) {
	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		c.Do("POST", defaultAccounts, `{metadata: {name: app}, imagePullSecrets: [{name: hub}]}`)
		c.Do("POST", defaultRanges,
			`{metadata: {name: r}, spec: {limits: [{type: Container, default: {cpu: 100m, memory: 64Mi}}]}}`)
		c.Do("POST", appsNS+"deployments", `{metadata: {name: web}, spec: {selector: {matchLabels: {app: web}},
			template: {metadata: {labels: {app: web}}, spec: {serviceAccountName: app,
				containers: [{name: c, image: i, resources: {limits: {memory: 32Mi}}}]}}}}`)

		// A container's own limit comes before the default request.
		expectMembers(t, c.Await(hookedPods, "items.#", "1"),
			"items.0.spec.containers.0.resources.limits=map[cpu:100m memory:32Mi]",
			"items.0.spec.containers.0.resources.requests=map[cpu:100m memory:32Mi]",
			"items.0.spec.imagePullSecrets.0.name=hub")
	})
}
