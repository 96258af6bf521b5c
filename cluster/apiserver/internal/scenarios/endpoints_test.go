package scenarios

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const endpointSlices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"

func TestEndpointsFollowTheSelectorOnEveryServer(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{Cluster: cluster.LocalConfig{Nodes: 3}},
		func(t *testing.T, c *servertest.Cluster) {
			const ofWeb, web = endpointSlices + "?labelSelector=kubernetes.io/service-name=my-web",
				rowsCore + "endpoints/my-web"
			scale := func(replicas int) {
				rowsMust(c.Nodes()[0].Sets.Put(t.Context(), "default/web", workload.Set{
					Replicas: replicas,
					Pod:      workload.Pod{Labels: clusterparts.Labels{"app": "web"}},
				}))
				c.Await(web, "subsets.0.addresses.#", fmt.Sprint(replicas))
				time.Sleep(time.Second)
			}

			service := c.Do("POST", rowsCore+"services",
				"{metadata: {name: my-web}, spec: {selector: {app: web}, ports: [{port: 80, targetPort: 81}]}}")
			c.Await(ofWeb, "items.0.metadata.ownerReferences.0.uid", string(service.GetUID()))
			scale(105)
			all := c.Get(ofWeb)
			pod := c.Get(rowsCore + "pods/" + all.At("items.0.endpoints.0.targetRef.name"))
			rowsWant(t, all, "items.#", "2", "items.0.ports.0.port", "81",
				"items.0.endpoints.0.targetRef.uid", string(pod.GetUID()))
			rowsWant(t, c.Clients[2].Get(ofWeb), "items", all.At("items"))

			slice := endpointSlices + "/" + all.At("items.0.metadata.name")
			c.Refused(403, "selector", "MERGE", slice, "metadata: {labels: {a: b}}")
			c.Do("DELETE", slice, "")
			seen := c.Watch(ofWeb + "&resourceVersion=" + all.GetResourceVersion())
			if len(seen) != 2 || seen[0].At("type") != "DELETED" || seen[1].At("type") != "ADDED" {
				t.Errorf("%d events", len(seen))
			}

			leader := slices.IndexFunc(c.Clients, func(s *servertest.Client) bool { return s.Server.Stats().Leading })
			c.Clients[leader].Server.Close()
			c.Client = c.Clients[(leader+1)%3]
			scale(1)
			c.Await(ofWeb, "items.#", "1")
			c.Do("DELETE", rowsCore+"services/my-web", "")
			c.Await(web, "code", "404")
			c.Await(ofWeb, "items.#", "0")
		})
}

func TestEndpointsOfClientsAreMirrored(t *testing.T) {
	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		const ofDB = endpointSlices + "?labelSelector=kubernetes.io/service-name=db"
		c.Do("POST", rowsCore+"endpoints",
			"{metadata: {name: db}, subsets: [{addresses: [{ip: 192.0.2.1}], ports: [{port: 1}]}]}")
		mirror := c.Await(ofDB, "items.0.endpoints.0.addresses.0", "192.0.2.1")
		c.Refused(403, "mirrors", "DELETE", endpointSlices+"/"+mirror.At("items.0.metadata.name"), "")
		c.Do("DELETE", rowsCore+"endpoints/db", "")
		c.Await(ofDB, "items.#", "0")
		c.Refused(403, "mirrors", "POST", endpointSlices, `{addressType: IPv4, metadata: {name: db.endpoints-0-ipv4,
			labels: {kubernetes.io/service-name: db, endpointslice.kubernetes.io/managed-by: clusterparts-endpoints}}}`)
	})
}

func TestServiceChangesBetweenSelectorAndEndpoints(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		const mirrors = endpointSlices +
			"?labelSelector=kubernetes.io/service-name=db,endpointslice.kubernetes.io/managed-by=clusterparts-endpoints"
		const outside = "{metadata: {name: db}, subsets: [{addresses: [{ip: 192.0.2.1}], ports: [{port: 1}]}]}"
		c.Do("POST", rowsCore+"services", "{metadata: {name: db}, spec: {ports: [{port: 1}]}}")

		for range 2 { // the second time, the copier is resting
			c.Do("MERGE", rowsCore+"services/db", "spec: {selector: null}")
			c.Do("PUT", rowsCore+"endpoints/db", outside)
			time.Sleep(time.Second)
			rowsWant(t, c.Get(rowsCore+"endpoints/db"), "subsets.0.addresses.0.ip", "192.0.2.1")
			rowsWant(t, c.Get(mirrors), "items.#", "1")

			c.Do("MERGE", rowsCore+"services/db", "spec: {selector: {app: db}}")
			rowsWant(t, c.Get(mirrors), "items.#", "0")
			c.Await(rowsCore+"endpoints/db", "kind", "Endpoints")
			c.Refused(403, "selector", "PUT", rowsCore+"endpoints/db", outside)
		}
	})
}

// TestARestoredSliceGetsNoTraffic restores a selector's slice, as Velero does, with the address of a pod of the past.
func TestARestoredSliceGetsNoTraffic(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		const (
			ofDB       = endpointSlices + "?labelSelector=kubernetes.io/service-name=db"
			db         = "{metadata: {name: db}, spec: {selector: {app: db}, ports: [{port: 1}]}}"
			controller = "endpointslice-controller.k8s.io"
		)

		put := func(name, manager string) {
			c.Do("POST", endpointSlices, fmt.Sprintf(`{addressType: IPv4, endpoints: [{addresses: [192.0.2.1]}],
				ports: [{port: 1}], metadata: {name: %s, labels: {kubernetes.io/service-name: db,
				endpointslice.kubernetes.io/managed-by: %s}}}`, name, manager))
			time.Sleep(time.Second)
		}

		deleteService := func(wantSlices string) {
			t.Helper()
			c.Do("DELETE", rowsCore+"services/db", "")
			time.Sleep(time.Second)
			rowsWant(t, c.Get(ofDB), "items.#", wantSlices)
		}

		c.Do("POST", rowsCore+"services", db)
		derived := c.Await(ofDB, "items.#", "1").At("items.0.metadata.name")
		put("db-other", controller)
		rowsWant(t, c.Get(ofDB), "items.#", "1")
		deleteService("0")

		// This copy comes before its service, whose own slice may hide it.
		put(derived, controller)
		put("db-by-hand", "example.com")
		rowsWant(t, c.Get(ofDB), "items.#", "2")
		c.Do("POST", rowsCore+"services", db)
		time.Sleep(time.Second)
		deleteService("1")
		rowsWant(t, c.Get(ofDB), "items.0.metadata.name", "db-by-hand")
	})
}
