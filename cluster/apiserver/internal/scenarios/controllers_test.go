package scenarios

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

func ownedByAll(owners ...servertest.Answer) string {
	var refs []string
	for _, o := range owners {
		refs = append(refs, fmt.Sprintf("{apiVersion: %s, kind: %s, name: %s, uid: %s, blockOwnerDeletion: true}",
			o.GetAPIVersion(), o.GetKind(), o.GetName(), o.GetUID()))
	}
	return "ownerReferences: [" + strings.Join(refs, ", ") + "]"
}

func TestGarbageGoesWithItsLastOwner(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		one := c.Do("POST", leasesNS, "metadata: {name: one}")
		two := c.Do("POST", coreNS+"configmaps", "metadata: {name: two}")
		c.Do("POST", appsNS+"deployments", plainDeployment("web", 1, ownedByAll(one, two)))
		c.Await(coreNS+"pods", "items.#", "1")
		c.Do("DELETE", leasesNS+"/one", "")
		c.Do("POST", leasesNS, "metadata: {name: one}") // another one
		c.Await(appsNS+"deployments/web", "metadata.ownerReferences.#", "1")

		node := c.Node("n1")
		if _, err := node.ConfigMaps.Delete(t.Context(), "default/two"); err != nil {
			t.Fatal(err)
		}

		c.Await(appsNS+"deployments/web", "code", "404")
		c.Await(coreNS+"pods", "items.#", "0")
		for kv := range node.Store.Range(t.Context(), raftstore.Range{Prefix: kube.Prefix}) {
			if strings.HasSuffix(kv.Key, "two") || strings.HasSuffix(kv.Key, "web") {
				t.Errorf("%s is left", kv.Key)
			}
		}
	})
}

func TestOwnersFromAnotherClusterDeleteNothing(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		const exported = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a, ownerReferences: [{apiVersion: v1, kind: Secret, name: s, uid: x}]}"
		if _, _, err := c.Node("n1").Apply(t.Context(), []byte(exported)); err != nil {
			t.Fatal(err)
		}

		c.Do("MERGE", coreNS+"configmaps/a", "metadata: {labels: {a: b}}")
		c.Do("POST", leasesNS,
			"metadata: {name: a, ownerReferences: [{apiVersion: x.example/v1, kind: Unknown, name: s, uid: x}]}")
		time.Sleep(time.Minute)
		c.Get(coreNS + "configmaps/a")
		c.Get(leasesNS + "/a")
	})
}

func TestForegroundOrphanAndCycle(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		create := func(name, more string) servertest.Answer {
			return c.Do("POST", leasesNS, "metadata: {name: "+name+", "+more+"}")
		}

		create("c", "finalizers: [a.example/hold], "+ownedByAll(create("b", ownedByAll(create("a", "")))))
		c.Do("DELETE", leasesNS+"/a?propagationPolicy=Foreground", "")
		time.Sleep(time.Minute)
		wantAt(t, c.Get(leasesNS), "items.#", "3", "items.2.metadata.deletionGracePeriodSeconds", "0")
		c.Refused(422, "no new finalizers", "MERGE", leasesNS+"/c", "metadata: {finalizers: [a.example/other]}")
		c.Do("MERGE", leasesNS+"/c", "metadata: {finalizers: null}")
		c.Await(leasesNS, "items.#", "0")

		last := create("c", ownedByAll(create("b", ownedByAll(create("a", "")))))
		c.Do("MERGE", leasesNS+"/a", "metadata: {"+ownedByAll(last)+"}")
		c.Do("DELETE", leasesNS+"/a", "propagationPolicy: Foreground")
		c.Await(leasesNS, "items.#", "0")

		create("b", ownedByAll(create("a", "")))
		c.Do("DELETE", leasesNS+"/a", "propagationPolicy: Orphan")
		c.Await(leasesNS+"/a", "code", "404")
		time.Sleep(time.Minute)
		wantAt(t, c.Get(leasesNS+"/b"), "metadata.ownerReferences", "<nil>")

		c.Do("POST", appsNS+"deployments", plainDeployment("web", 2, ""))
		c.Await(appsNS+"deployments/web", "status.readyReplicas", "2")
		c.Do("DELETE", appsNS+"deployments/web", "propagationPolicy: Foreground")
		c.Await(appsNS+"deployments/web", "code", "404")
		wantAt(t, c.Get(coreNS+"pods"), "items.#", "0")
	})
}

func TestNamespaceGoesWithItsContentsAcrossLeaders(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{Cluster: cluster.LocalConfig{Nodes: 3}},
		func(t *testing.T, all *servertest.Cluster) {
			const shop = "/api/v1/namespaces/shop"
			node := all.Node("n1")
			for _, key := range []string{"shop/web", "shop-2/web"} {
				_, err := node.Sets.Put(t.Context(), key, workload.Set{
					Replicas: 2,
					Pod:      workload.Pod{Command: []string{"web"}},
				})
				if err != nil {
					t.Fatal(err)
				}
			}

			all.Await(shop, "status.phase", "Active")
			leader := slices.IndexFunc(all.Clients, func(c *servertest.Client) bool { return c.Server.Stats().Leading })
			c := all.Clients[(leader+1)%3]
			c.Do("POST", shop+"/secrets", "metadata: {name: s, finalizers: [a.example/hold]}")
			c.Do("POST", shop+"/services", "{metadata: {name: s}, spec: {selector: {a: b}, ports: [{port: 80}]}}")
			wantAt(t, c.Do("DELETE", shop, ""), "status.phase", "Terminating")
			all.Clients[leader].Server.Close()
			c.Refused(403, "being terminated", "POST", shop+"/configmaps", "metadata: {name: late}")
			c.Await(shop, "status.conditions.2.message", "a.example/hold")
			c.Do("MERGE", shop+"/secrets/s", "metadata: {finalizers: null}")
			c.Await(shop, "code", "404")
			time.Sleep(10 * time.Second)

			for kv := range node.Store.Range(t.Context(), raftstore.Range{}) {
				if strings.Contains(kv.Key+"/", "/shop/") && !strings.Contains(kv.Key, "event") {
					t.Errorf("%s is left", kv.Key)
				}
			}

			wantAt(t, c.Get(shop+"-2/pods"), "items.#", "2")
			c.Refused(403, "may not be deleted", "DELETE", "/api/v1/namespaces/default", "")
		})
}

func TestQuotaHoldsAgainstConcurrentCreationsAndSets(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{Cluster: cluster.LocalConfig{Nodes: 3}},
		func(t *testing.T, c *servertest.Cluster) {
			const limit = coreNS + "resourcequotas/q"
			c.Do("POST", coreNS+"resourcequotas", "{metadata: {name: q}, spec: {hard: {secrets: 3, cpu: 30m}}}")
			c.Await(limit, "status.used.secrets", "0")

			var wg sync.WaitGroup
			for i := range 9 {
				wg.Go(func() { c.Clients[i%3].Try("POST", coreNS+"secrets", "metadata: {generateName: s}") })
			}

			wg.Wait()
			c.Refused(403, "exceeded quota: q, requested: secrets=1, used: secrets=3, limited: secrets=3",
				"POST", coreNS+"secrets", "metadata: {name: s}")
			wantAt(t, c.Do("DELETE", coreNS+"secrets", ""), "items.#", "3")
			c.Await(limit, "status.used.secrets", "0")

			c.Refused(403, "must specify cpu",
				"POST", coreNS+"pods", "{metadata: {name: p}, spec: {containers: [{name: a, image: a}]}}")
			c.Do("POST", appsNS+"deployments", plainDeployment("web", 5, ""))
			time.Sleep(10 * time.Second)
			wantAt(t, c.Get(appsNS+"deployments/web"), "status.readyReplicas", "3")

			c.Do("DELETE", limit, "")
			c.Await(appsNS+"deployments/web", "status.readyReplicas", "5")
		})
}

func TestAQuotaGetsNoMistypedKeyAndKeepsOneThatItHas(t *testing.T) {
	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		const quotas = coreNS + "resourcequotas"
		for key, refusal := range map[string]string{
			"limit.memory": "must be a standard resource for quota",
			"deployments":  "must be a standard resource for quota",
			"storage":      "must be a standard resource for quota",
			"count/a/b":    "spec.hard[count/a/b]",
		} {
			c.Refused(422, refusal, "POST", quotas, "{metadata: {name: q}, spec: {hard: {"+key+": 1}}}")
		}

		c.Do("POST", quotas, `{metadata: {name: q}, spec: {hard: {secrets: 0, limits.cpu: 1, count/jobs.batch: 1,
  hugepages-2Mi: 2Mi, requests.hugepages-1Gi: 1Gi, requests.example.com/gpu: 1}}}`)
		c.Await(quotas+"/q", "status.used.secrets", "0")

		// As an earlier version has stored it.
		store := c.Nodes()[0].Store
		for row, err := range store.Range(t.Context(), raftstore.Range{Prefix: kube.Prefix}) {
			if err == nil && strings.HasSuffix(row.Key, "resourcequotas/default/q") {
				mistyped := strings.ReplaceAll(string(row.Value), "limits.cpu", "deployment")
				_, err = store.Put(t.Context(), row.Key, []byte(mistyped))
			}
			if err != nil {
				t.Fatal(err)
			}
		}

		wantAt(t, c.Get(quotas+"/q"), "spec.hard.deployment", "1")
		c.Refused(403, "exceeded quota", "POST", coreNS+"secrets", "metadata: {name: s}")
		c.Refused(422, "spec.hard[other]", "MERGE", quotas+"/q", "spec: {hard: {other: 1}}")
		c.Do("MERGE", quotas+"/q", "spec: {hard: {secrets: 1}}")
		c.Await(quotas+"/q", "status.hard.secrets", "1")
		c.Do("MERGE", quotas+"/q/status", "status: {used: {deployment: 1}}")
		c.Do("POST", coreNS+"secrets", "metadata: {name: s}")
		c.Do("DELETE", quotas+"/q", "")
	})
}

func TestNamespaceWaitsForThePodsOfARowThatIsNotServed(t *testing.T) {
	scale.Gate(t)

	owner := workload.Owner[int]{
		Prefix: "/own/",
		Set:    func(n int) (workload.Set, error) { return workload.Set{Replicas: n}, nil },
	}

	cfg := servertest.Config{}
	cfg.Cluster.Node.Controllers = []workload.Controller{owner}
	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		const shop = "/api/v1/namespaces/shop"
		rows := owner.Table(c.Node("n1").Store)
		rows.Put(t.Context(), "shop/a", 1)
		c.Await(shop, "status.phase", "Active")
		uid := c.Await(shop+"/pods", "items.#", "1").At("items.0.metadata.uid")
		c.Do("DELETE", shop, "")
		time.Sleep(time.Second)
		wantAt(t, c.Get(shop+"/pods"), "items.0.metadata.uid", uid)
		rows.Delete(t.Context(), "shop/a")
		c.Await(shop, "code", "404")
	})
}
