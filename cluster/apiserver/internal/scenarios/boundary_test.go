package scenarios

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/ingress"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const (
	boundaryVolumes = "/api/v1/persistentvolumes"
	boundaryClasses = "/apis/storage.k8s.io/v1/storageclasses"
	boundaryGateway = "/apis/gateway.networking.k8s.io/v1"
)

func boundaryClaim(name, more string) string {
	return "{metadata: {name: " + name +
		"}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}" +
		more + "}}"
}

// awaitEventOf returns the first event with a reason about an object, as kubectl describe finds it.
func awaitEventOf(c *servertest.Cluster, o servertest.Answer, reason string) servertest.Answer {
	c.T.Helper()
	return c.Await("/api/v1/namespaces/"+o.GetNamespace()+"/events?fieldSelector=involvedObject.uid="+
		string(o.GetUID())+",reason="+reason, "items.0.involvedObject.name", o.GetName())
}

func TestAnOwnerMustBeInTheObjectsNamespace(t *testing.T) {
	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		n := c.Nodes()[0]
		metadata := func(name, owner string) string {
			return "metadata: {name: " + name + ", annotations: {" + clusterparts.AnnotationOwner + ": " + owner + "}}"
		}

		const ports, refusal = ", spec: {ports: [{port: 80}]}}", "must be the key of an object in the namespace default"
		for _, owner := range []string{
			n.Secrets.Prefix() + "a/token",
			n.Secrets.Prefix() + "default-b/token",
			"/cluster/nodes/default",
			"/app/default/x",
			"/cluster/kube/objects/leases.coordination.k8s.io/a/default/x",
		} {
			c.Refused(422, refusal, "POST", rowsCore+"services", "{"+metadata("probe", owner)+ports)
		}

		c.Refused(422, refusal, "POST", rowsCore+"pods",
			"{"+metadata("probe", "/app/x")+", spec: {containers: [{name: a, image: a}]}}")

		c.Do("POST", rowsCore+"configmaps", "metadata: {name: owner}")
		c.Do("POST", rowsCore+"services", "{"+metadata("own", n.ConfigMaps.Prefix()+"default/owner")+ports)
		c.Do("DELETE", rowsCore+"configmaps/owner", "")
		c.Await(rowsCore+"services/own", "code", "404")

		rowsMust(n.Store.Put(t.Context(), "/app/x", nil))
		rowsMust(n.Services.Put(t.Context(), "default/stored", clusterparts.Service{
			Owner: "/app/x",
			Ports: []clusterparts.ServicePort{{Port: 80}},
		}))
		c.Do("MERGE", rowsCore+"services/stored", "metadata: {labels: {a: b}}")
		c.Refused(422, refusal, "MERGE", rowsCore+"services/stored",
			"metadata: {annotations: {"+clusterparts.AnnotationOwnerCreated+": '7'}}")
	})
}

func TestARetainedVolumeStaysOutOfANamespaceThatIsMadeAgain(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		const namespaces, claims = "/api/v1/namespaces", "/api/v1/namespaces/team/persistentvolumeclaims"
		const source = "accessModes: [ReadWriteOnce], capacity: {storage: 2Gi}, hostPath: {path: /x}"
		claimAgain := func() servertest.Answer {
			c.Do("DELETE", namespaces+"/team", "")
			c.Await(namespaces+"/team", "code", "404")
			c.Do("POST", namespaces, "metadata: {name: team}")
			return c.Do("POST", claims, boundaryClaim("data", ", volumeName: v"))
		}

		time.Sleep(time.Minute) // the controllers begin
		c.Do("POST", boundaryVolumes, "{metadata: {name: v}, spec: {"+source+"}}")
		c.Do("POST", namespaces, "metadata: {name: team}")
		claim := c.Do("POST", claims, boundaryClaim("data", ", volumeName: v"))
		c.Await(claims+"/data", "status.phase", "Bound")

		for _, free := range []func(){
			func() { c.Do("JSONPATCH", boundaryVolumes+"/v", "[{op: remove, path: /spec/claimRef/uid}]") },
			func() { c.Do("MERGE", boundaryVolumes+"/v", "spec: {claimRef: {uid: "+string(claim.GetUID())+"}}") },
			func() { c.Do("MERGE", boundaryVolumes+"/v", "spec: {claimRef: null}") },
			func() { // as Velero restores it
				c.Do("DELETE", boundaryVolumes+"/v", "")
				c.Do("POST", boundaryVolumes,
					"{metadata: {name: v}, spec: {claimRef: {namespace: team, name: data}, "+source+"}}")
			},
		} {
			former := claim.GetUID()
			claim = claimAgain()
			c.Do("MERGE", boundaryVolumes+"/v", "metadata: {labels: {edited: "+string(former)+"}}")

			message := awaitEventOf(c, claim, "FailedBinding").At("items.0.message")
			if !strings.Contains(message, "earlier") {
				t.Error(message)
			}
			rowsWant(t, c.Get(claims+"/data"), "status.phase", "Pending")
			rowsWant(t, c.Get(boundaryVolumes+"/v"), "status.phase", "Released", "spec.claimRef.uid", string(former))

			free()
			c.Await(claims+"/data", "status.phase", "Bound")
		}
	})
}

func TestTheBuiltInClassesExplainAPendingClaim(t *testing.T) {
	scale.Gate(t)

	const isDefault = `"storageclass.kubernetes.io/is-default-class":"true"`
	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		const claims, directory = rowsCore + "persistentvolumeclaims", boundaryClasses + "/local-directory"
		rowsWant(t, c.Get(boundaryClasses), "items.#", "2",
			"items.0.metadata.name", "local-directory", "items.0.volumeBindingMode", "WaitForFirstConsumer",
			"items.1.provisioner", workload.LoopDriver, "items.1.allowVolumeExpansion", "true")
		if !strings.Contains(c.Get(directory).Body, isDefault) {
			t.Error("no class is the default")
		}

		time.Sleep(time.Minute) // the controllers begin
		waiting := c.Do("POST", claims, boundaryClaim("late", ""))
		rowsWant(t, awaitEventOf(c, waiting, "WaitForFirstConsumer"), "items.0.type", "Normal")

		c.Do("POST", boundaryClasses, "{metadata: {name: now}, provisioner: "+workload.DirectoryDriver+"}")
		c.Do("POST", claims, boundaryClaim("now", ", storageClassName: now"))
		c.Await(claims+"/now", "status.phase", "Bound")

		c.Do("MERGE", boundaryClasses+"/local-sized", "metadata: {annotations: {"+isDefault+"}}")
		if row := rowsMust(c.Nodes()[0].StorageClasses.Get(t.Context(), workload.SizedClass)); !row.Value.Default {
			t.Errorf("the row is %+v", row.Value)
		}
		c.Await(directory, "metadata.annotations", "<nil>")

		c.Do("DELETE", boundaryClasses+"/local-sized", "")
		c.Await(boundaryClasses+"/local-sized", "provisioner", workload.LoopDriver)
	})
}

func TestAProblemThatAroseWithoutAServerGetsOneEvent(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		const claims = rowsCore + "persistentvolumeclaims"
		for i := range 150 { // more than one write holds
			c.Do("POST", claims, boundaryClaim(fmt.Sprint("earlier", i), ""))
		}
		waiting := c.Do("POST", claims, boundaryClaim("late", ""))

		for range 2 { // the first server closes before it has stored the event
			c.Server.Close()
			c.Client = servertest.Serve(t, c.Nodes()[0], nil)
			time.Sleep(time.Minute)
			rowsWant(t, awaitEventOf(c, waiting, "WaitForFirstConsumer"), "items.#", "1")
		}
	})
}

func TestTheGatewayAPIsKindsShowTheirDefaults(t *testing.T) {
	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		const routes = boundaryGateway + "/namespaces/default/httproutes"
		const route = `{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: r},
  spec: {parentRefs: [{name: g}], rules: [{backendRefs: [{name: web, port: 80}]}]}}`

		// Apply stores it without them, as an earlier version did.
		if _, _, err := c.Nodes()[0].Apply(t.Context(), []byte(route)); err != nil {
			t.Fatal(err)
		}

		for _, a := range []servertest.Answer{
			c.Get(routes + "/r"),
			c.Do("PUT", routes+"/r", route),
			c.Do("MERGE", routes+"/r", "metadata: {finalizers: [a.b/c]}"),
		} {
			rowsWant(t, a, "spec.rules.0.matches.0.path.value", "/", "spec.rules.0.backendRefs.0.weight", "1",
				"spec.parentRefs.0.kind", "Gateway", "metadata.generation", "1")
		}

		// The default must not hide that the field is misspelt.
		c.Refused(422, "matchs", "MERGE", routes+"/r", "spec: {rules: [{matchs: [{path: {value: /a}}]}]}")

		const gateways = boundaryGateway + "/namespaces/default/gateways"
		made := c.Do("POST", gateways,
			"{metadata: {name: g}, spec: {gatewayClassName: other, listeners: [{name: l, port: 80, protocol: HTTP}]}}")
		rowsWant(t, made, "spec.listeners.0.allowedRoutes.namespaces.from", "Same", "status.conditions.1.reason",
			"Pending")

		c.Do("MERGE", gateways+"/g/status",
			"status: {conditions: [{type: Accepted, status: 'True', reason: Accepted}]}")
		rowsWant(t, c.Get(gateways+"/g"), "status.conditions.#", "1", "status.conditions.0.status", "True")
	})
}

func TestTheGatewayAPIsDefinitionsGiveWayToThoseOfAChart(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		const version = `"gateway.networking.k8s.io/bundle-version":"v1.7.1"`
		rowsWant(t, c.Get(crdPath), "items.#", "10")

		c.Do("POST", boundaryGateway+"/namespaces/default/tcproutes", "{metadata: {name: kept}, spec: {}}")
		const at = crdPath + "/tcproutes.gateway.networking.k8s.io"
		const older = `{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition,
  metadata: {name: tcproutes.gateway.networking.k8s.io, annotations: {api-approved.kubernetes.io: "https://a.example",
    gateway.networking.k8s.io/bundle-version: v1.2.0}},
  spec: {group: gateway.networking.k8s.io, scope: Namespaced, names: {kind: TCPRoute, plural: tcproutes},
    versions: [{name: v1alpha2, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}}`

		for _, write := range [][2]string{{"POST", crdPath}, {"MERGE", at}, {"APPLY", at + "?fieldManager=chart"}} {
			builtIn := c.Await(at, "spec.versions.#", "2")
			rowsWant(t, builtIn, "status.conditions.1.type", "Established", "spec.versions.0.name", "v1")
			if !strings.Contains(builtIn.Body, version) {
				t.Error(builtIn.Body)
			}

			c.Do(write[0], write[1], older)
			time.Sleep(time.Minute)
			rowsWant(t, c.Get(at), "spec.versions.0.name", "v1alpha2")

			c.Do("DELETE", at, "")
		}

		c.Await(at, "spec.versions.#", "2")
		c.Do("DELETE", at, "")
		time.Sleep(time.Minute)
		rowsWant(t, c.Get(at), "metadata.deletionTimestamp", "<nil>")
		c.Get(boundaryGateway + "/namespaces/default/tcproutes/kept")
	})
}

func TestAnIngressLearnsWhatIsNotServed(t *testing.T) {
	scale.Gate(t)

	node := cluster.Config{Addons: []cluster.Addon{ingress.Addon(ingress.Config{})}}
	servertest.Run(t, servertest.Config{Cluster: cluster.LocalConfig{Node: node}},
		func(t *testing.T, c *servertest.Cluster) {
			const shop = `spec: {tls: [{secretName: tls}], rules: [{host: shop.test, http: {paths: [
  {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}}`

			time.Sleep(time.Minute) // the controllers begin
			first := c.Do("POST", "/apis/networking.k8s.io/v1/namespaces/default/ingresses",
				"{metadata: {name: shop, annotations: {cert-manager.io/cluster-issuer: letsencrypt}}, "+shop)
			rowsWant(t, awaitEventOf(c, first, "FailedCertificate"), "items.0.type", "Warning", "items.0.message",
				"ordering the certificate in Secret default/tls: the gateways have no settings for ACME")

			c.Do("POST", "/api/v1/namespaces", "metadata: {name: b}")
			second := c.Do("POST", "/apis/networking.k8s.io/v1/namespaces/b/ingresses",
				"{metadata: {name: shop}, "+shop)
			expectWarned(t, second, "the host shop.test belongs to another namespace")
			found := awaitEventOf(c, second, "NotFullyServed")
			if !strings.Contains(found.Body, "the path / is taken") {
				t.Error(found.Body)
			}
		})
}

func TestAnIngressIsWarnedOfAReservedHost(t *testing.T) {
	scale.Gate(t)

	var gateways ingress.Config
	gateways.Boundary.Owners = map[string][]string{"*.a.test": {"a"}, "b.test": {"b"}, "*.own.a.test": {"default"}}

	node := cluster.Config{Addons: []cluster.Addon{ingress.Addon(gateways)}}
	servertest.Run(t, servertest.Config{Cluster: cluster.LocalConfig{Node: node}},
		func(t *testing.T, c *servertest.Cluster) {
			time.Sleep(time.Minute) // the controllers begin
			for host, want := range map[string]bool{
				"x.y.a.test": true, "b.test": true, "x.own.a.test": false, "a.test": false,
			} {
				answer := c.Do("POST", "/apis/networking.k8s.io/v1/namespaces/default/ingresses",
					"{metadata: {generateName: i}, spec: {rules: [{host: "+host+"}]}}")
				if got := strings.Contains(answer.Header.Get("Warning"), "belongs to another namespace"); got != want {
					t.Errorf("the host %s is warned of: %t", host, got)
				}
			}
		})
}
