package scenarios

import (
	"testing"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestKubeDNSLeadsToTheResolverUntilAUserTakesIt(t *testing.T) {
	local := cluster.LocalConfig{Node: cluster.Config{PodNetwork: cluster.PodNetwork{DNS: true}}}
	servertest.Run(t, servertest.Config{Cluster: local}, func(t *testing.T, c *servertest.Cluster) {
		const (
			system  = "/api/v1/namespaces/kube-system/"
			service = system + "services/kube-dns"
			slices  = "/apis/discovery.k8s.io/v1/namespaces/kube-system/endpointslices"
		)

		c.Await(service, "spec.ports.0.name", "dns")
		rowsWant(t, c.Get(system+"services?labelSelector=k8s-app=kube-dns"), "items.0.spec.ports.1.name", "dns-tcp")

		resolver := c.Nodes()[0].DNS.Addr().Addr().String()
		c.Await(system+"endpoints/kube-dns", "subsets.0.addresses.0.ip", resolver)
		slice := c.Await(slices, "items.0.endpoints.0.addresses.0", resolver)
		c.Await(slices+"/"+slice.At("items.0.metadata.name"), "ports.#", "2")

		c.Do("MERGE", service, "spec: {selector: {k8s-app: coredns}}")
		c.Await(system+"endpoints/kube-dns", "subsets.0.addresses.#", "0")

		c.Do("DELETE", service, "")
		c.Do("POST", system+"services", "{metadata: {name: kube-dns}, spec: {ports: [{port: 5353}]}}")
		if err := c.Nodes()[0].CreateDNSService(t.Context()); err != nil {
			t.Fatal(err)
		}

		rowsWant(t, c.Get(service), "spec.ports.0.port", "5353")
		c.Await(slices, "items.#", "0")
	})
}

func TestSliceOfTheAPIHasItsName(t *testing.T) {
	scale.Gate(t)

	inAccessLab(t, cluster.LocalConfig{Nodes: 3}, func(t *testing.T, l accessLab) {
		const ofAPI = endpointSlices + "?labelSelector=kubernetes.io/service-name=kubernetes"
		l.Await(endpointSlices+"/kubernetes", "endpoints.#", "3")

		all := l.Await(ofAPI, "items.0.endpoints.#", "3")
		rowsWant(t, all, "items.#", "1", "items.0.metadata.name", "kubernetes")
		l.Refused(403, "mirrors", "MERGE", endpointSlices+"/kubernetes", "metadata: {labels: {a: b}}")

		l.Partition("n3")
		l.Await(endpointSlices+"/kubernetes", "endpoints.#", "2")

		seen := l.Watch(ofAPI + "&resourceVersion=" + all.GetResourceVersion())
		if len(seen) == 0 {
			t.Error("the watch has no event")
		}

		for _, event := range seen {
			rowsWant(t, event, "type", "MODIFIED", "object.metadata.name", "kubernetes")
		}
	})
}
