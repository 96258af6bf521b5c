package scenarios

import (
	"fmt"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
)

func hookOnWritesOf(resource string) string {
	return `rules: [{operations: [CREATE, UPDATE], apiGroups: [""], apiVersions: [v1], resources: [` + resource + `]}]`
}

// recordValidations returns the requests that a validating webhook gets.
func recordValidations(c *servertest.Cluster, hooks *hookServer, resource string) <-chan servertest.Answer {
	seen := make(chan servertest.Answer, 100)
	hooks.answer("record", func(request servertest.Answer) hookAnswer {
		seen <- request
		return hookAnswer{Allowed: true}
	})

	c.Do("POST", validatingHooks, hooks.configuration("record", hookOnWritesOf(resource)))
	return seen
}

func TestValidationSeesTheServiceThatIsStored(t *testing.T) {
	runWithHooks(t, func(t *testing.T, c *servertest.Cluster, hooks *hookServer) {
		seen := recordValidations(c, hooks, "services")
		write := func(method, path, name, spec string) {
			t.Helper()
			stored := c.Do(method, coreNS+path, "{metadata: {name: "+name+"}, spec: {"+spec+"}}")
			wantAt(t, <-seen, "object.spec", stored.At("spec"))
		}

		const ports = "ports: [{name: a, port: 53}, {name: b, port: 53, protocol: UDP}], "
		write("POST", "services", "headless", "clusterIP: None")
		write("POST", "services", "changing", ports)
		for i, spec := range []string{
			ports + "type: NodePort",
			ports + "type: LoadBalancer, externalTrafficPolicy: Local",
			ports + "type: LoadBalancer, allocateLoadBalancerNodePorts: false",
			"type: ExternalName, externalName: a.example",
			ports + "ipFamilyPolicy: PreferDualStack",
		} {
			write("POST", "services", fmt.Sprint("s", i), spec)
			write("PUT", "services/changing", "changing", spec)
		}
	})
}

func TestAServiceChoosesAgainIfItsPortIsTakenDuringAdmission(t *testing.T) {
	runWithHooks(t, func(t *testing.T, c *servertest.Cluster, hooks *hookServer) {
		const service = "{metadata: {name: %s}, spec: {type: NodePort, ports: [{port: 80, nodePort: %s}]}}"
		const port = "spec.ports.0.nodePort"
		hooks.answer("overtake", func(request servertest.Answer) hookAnswer {
			if request.At("name") == "slow" { // the second time, the name is taken
				c.Try("POST", coreNS+"services", fmt.Sprintf(service, "fast", request.At("object."+port)))
			}
			return hookAnswer{Allowed: true}
		})
		c.Do("POST", validatingHooks, hooks.configuration("overtake", hookOnWritesOf("services")))

		slow := c.Do("POST", coreNS+"services", fmt.Sprintf(service, "slow", "0")).At(port)
		if fast := c.Get(coreNS + "services/fast").At(port); fast == slow {
			t.Errorf("both services have the port %s", fast)
		}
		c.Refused(422, "already allocated", "POST", coreNS+"services", fmt.Sprintf(service, "late", slow))
	})
}

func TestValidationSeesLabelKeysInTheSelectors(t *testing.T) {
	runWithHooks(t, func(t *testing.T, c *servertest.Cluster, hooks *hookServer) {
		seen := recordValidations(c, hooks, "pods")
		const added = "object.spec.topologySpreadConstraints.0.labelSelector.matchExpressions."
		const spread = `topologySpreadConstraints: [{maxSkew: 1, topologyKey: zone, whenUnsatisfiable: ScheduleAnyway,
 labelSelector: {matchLabels: {app: web}}, matchLabelKeys: [app, track, pod-template-hash]}]`
		const spec = "spec: {containers: [{name: c, image: i}], " + spread + "}"

		c.Do("POST", appsNS+"deployments", deploymentWithSpec(spec))
		wantAt(t, <-seen, added+"#", "1", added+"0.key", "pod-template-hash")
		c.Await(podsAt, "items.0.spec.nodeName", "n1")

		c.Do("POST", podsAt, "{metadata: {name: p, labels: {track: a}}, "+spec+"}")
		wantAt(t, <-seen, added+"#", "1", added+"0.values.0", "a")

		// Neither the manifest nor a later label counts as a change of the spec.
		c.Do("MERGE", podsAt+"/p", "spec: {"+spread+"}")
		c.Do("MERGE", podsAt+"/p", "metadata: {labels: {track: b, pod-template-hash: c}}")
	})
}

func TestOverheadComesOnlyFromAClass(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		const overhead = "overhead: {ephemeral-storage: 9Gi}"
		c.Refused(403, "spec.overhead", "POST", podsAt, podWithDefaults("", overhead))
		c.Do("POST", appsNS+"deployments",
			deploymentWithSpec("spec: {containers: [{name: c, image: i}], "+overhead+"}"))
		time.Sleep(5 * time.Second)
		wantAt(t, c.Get(podsAt), "items.#", "0")

		c.Do("POST", podsAt, podWithDefaults("", "overhead: {}"))
	})
}
