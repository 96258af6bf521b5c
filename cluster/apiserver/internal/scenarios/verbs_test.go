package scenarios

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestWritesAreConditional(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		first := c.Do("POST", leasesNS, `{metadata: {name: a, uid: mine}, spec: {holderIdentity: one}}`)
		c.Refused(409, "already exists", "POST", leasesNS, `{metadata: {name: a}}`)
		wantAt(t, c.Do("PUT", leasesNS+"/a", first.Body), "metadata.resourceVersion", first.GetResourceVersion())
		second := c.Do("PUT", leasesNS+"/a", strings.Replace(first.Body, `"one"`, `"two"`, 1))
		wantAt(t, c.Get(leasesNS+"/a"), "spec.holderIdentity", "two", "metadata.uid", string(first.GetUID()),
			"metadata.resourceVersion", second.GetResourceVersion())
		c.Refused(409, "has been modified", "PUT", leasesNS+"/a", first.Body)
		c.Refused(409, "UID", "DELETE", leasesNS+"/a", `{preconditions: {uid: mine}}`)
		wantAt(t, c.Do("DELETE", leasesNS+"/a", ""), "status", "Success")
		c.Refused(409, "UID", "PUT", leasesNS+"/a", second.Body)
		if again := c.Do("POST", leasesNS, `{metadata: {name: a}}`); again.GetUID() == first.GetUID() {
			t.Error("a new object has the UID of its predecessor")
		}
	})
}

func TestConcurrentPatchesAllCount(t *testing.T) {
	servertest.Run(t, servertest.Config{Cluster: cluster.LocalConfig{Nodes: 3}},
		func(t *testing.T, c *servertest.Cluster) {
			c.Do("POST", coreNS+"configmaps", `{metadata: {name: a}}`)
			var wg sync.WaitGroup
			for i := range 12 {
				wg.Go(func() { c.Clients[i%3].Try("MERGE", coreNS+"configmaps/a", fmt.Sprintf(`{data: {k%d: v}}`, i)) })
			}
			wg.Wait()
			if len(kube.Field[map[string]any](c.Get(coreNS+"configmaps/a").Object, "data")) != 12 {
				t.Error(c.Get(coreNS + "configmaps/a").Body)
			}
		})
}

func TestFourPatchesAndScale(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		const web, containers = appsNS + "deployments/web", "spec.template.spec.containers."
		if a := c.Do("APPLY", web+"?fieldManager=ann", plainDeployment("web", 0, "")); a.Code != 201 {
			t.Errorf("an apply that creates has the code %d", a.Code)
		}

		settled := c.Await(web, "status.observedGeneration", "1")
		time.Sleep(2 * time.Second)
		wantAt(t, c.Do("APPLY", web+"?fieldManager=ann",
			strings.Replace(plainDeployment("web", 0, ""), "10m", `"0.01"`, 1)),
			"metadata.managedFields.0.time", settled.At("metadata.managedFields.0.time"))
		wantAt(t, c.Do("STRATEGIC", web, `{spec: {template: {spec: {containers: [{name: b, image: b}]}}}}`),
			containers+"#", "2", "metadata.generation", "2")
		wantAt(t, c.Do("JSONPATCH", web, `[{op: remove, path: /spec/template/spec/containers/0}]`),
			containers+"0.name", "a")
		c.Refused(422, "does not apply", "JSONPATCH", web, `[{op: test, path: /spec/replicas, value: 5}]`)
		wantAt(t, c.Do("MERGE", web+"/scale?fieldManager=bob", `{spec: {replicas: 2}}`), "kind", "Scale",
			"spec.replicas", "2", "status.selector", "app=web")
		c.Refused(409, `conflict with "bob" with subresource "scale"`,
			"APPLY", web+"?fieldManager=ann", plainDeployment("web", 1, ""))
		wantAt(t, c.Do("APPLY", web+"?fieldManager=ann&force=true", plainDeployment("web", 1, "labels: {x: z}")),
			"spec.replicas", "1")
		wantAt(t, c.Do("APPLY", web+"?fieldManager=ann", plainDeployment("web", 1, "")), "metadata.labels", "<nil>")
		wantAt(t, c.Do("PUT", web+"/scale", `{spec: {}}`), "spec.replicas", "0")
	})
}

func TestDryRunsWriteNothing(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		stored := c.Do("POST", coreNS+"configmaps", `{metadata: {name: a}}`)
		time.Sleep(time.Minute)
		before := c.Node("n1").Store.Revision()

		a := c.Do("POST", coreNS+"services?dryRun=All", `{metadata: {name: s}, spec: {ports: [{port: 80}]}}`)
		if a.At("spec.clusterIP") == "<nil>" {
			t.Error(a.Body)
		}

		wantAt(t, c.Do("MERGE", coreNS+"configmaps/a?dryRun=All", `{data: {k: v}}`), "data.k", "v",
			"metadata.uid", string(stored.GetUID()))
		c.Do("DELETE", coreNS+"configmaps/a", `{dryRun: [All]}`)
		c.Do("DELETE", coreNS+"configmaps?dryRun=All", `{}`)
		c.Do("POST", "/api/v1/namespaces?dryRun=All", `{metadata: {name: x}}`)
		c.Refused(400, "dryRun", "DELETE", coreNS+"configmaps/a?dryRun=true", "")
		if after := c.Node("n1").Store.Revision(); after != before {
			t.Errorf("the revision went from %d to %d", before, after)
		}
	})
}

func TestBadRequestsAreRefusedByName(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		c.Refused(400, "spec.leaseDurationSeconds", "POST", leasesNS,
			`{metadata: {name: a}, spec: {leaseDurationSeconds: 4294967297}}`)
		c.Refused(400, `unknown field "spec.holder"`,
			"POST", leasesNS+"?fieldValidation=Strict", `{metadata: {name: a}, spec: {holder: x}}`)
		c.Refused(400, "namespace", "POST", leasesNS, `{metadata: {name: a, namespace: kube-system}}`)
		c.Refused(400, "does not match the name", "PUT", leasesNS+"/a", `{metadata: {name: b}}`)
		c.Refused(400, "must be a Lease", "POST", leasesNS, `{kind: Pod, metadata: {name: a}}`)
		c.Refused(422, "metadata.name", "POST", leasesNS, `{metadata: {name: a/b}}`)
		c.Refused(404, "nowhere", "POST", "/api/v1/namespaces/nowhere/configmaps", `{metadata: {name: a}}`)
		c.Refused(404, "", "GET", coreNS+"nodes", "")
		c.Refused(404, "", "GET", coreNS+"namespaces/kube-system", "")
		c.Refused(404, "", "DELETE", "/api/v1/configmaps", "")
		c.Refused(400, "field label not supported", "GET", leasesNS+"?fieldSelector=spec.x%3D1", "")
		c.Refused(400, "continue", "GET", leasesNS+"?continue=x", "")
		c.Refused(504, "Too large resource version", "GET", leasesNS+"?resourceVersion=99999999999999999", "")
		c.With("Accept", "text/html").Refused(406, "application/json", "GET", leasesNS, "")
		c.With("Content-Type", "text/plain").Refused(415, "text/plain", "POST", leasesNS, "x")
		raw := c.With("Content-Type", "application/yaml")
		raw.Refused(400, "levels", "POST", leasesNS, strings.Repeat(`{"a":`, 600)+"1"+strings.Repeat("}", 600))
		raw.Refused(400, "aliases", "POST", leasesNS,
			"a: &a "+strings.Repeat("x", 100_000)+"\nb: ["+strings.Repeat("*a,", 100)+"]")
		raw.With("Expect", "100-continue").Refused(413, "limit", "POST", leasesNS, strings.Repeat(" ", 3<<20+1))
		wantAt(t, c.Get(leasesNS), "items.#", "0")

		warned := c.Do("POST", leasesNS, `{metadata: {name: a}, "x\r\nSet-Cookie: a": 1}`).Header
		if want := `299 - "unknown field \"x\\r\\nSet-Cookie: a\""`; warned.Get("Warning") != want {
			t.Errorf("the header is %v; want the warning %s", warned, want)
		}
	})
}

func TestPagesAreOfOneRevisionOnAnyServer(t *testing.T) {
	servertest.Run(t, servertest.Config{Cluster: cluster.LocalConfig{Nodes: 2}},
		func(t *testing.T, c *servertest.Cluster) {
			for _, name := range []string{"a", "b", "c", "d"} {
				c.Do("POST", leasesNS, "metadata: {name: "+name+"}")
			}

			first := c.Get(leasesNS + "?limit=2")
			wantAt(t, first, "items.#", "2", "metadata.remainingItemCount", "2")
			c.Do("DELETE", leasesNS+"/c", "")
			c.Do("POST", leasesNS, "metadata: {name: e}")
			wantAt(t, c.Get(leasesNS), "items.2.metadata.name", "d", "items.3.metadata.name", "e")

			next := leasesNS + "?limit=2&continue=" + first.GetContinue()
			for _, client := range c.Clients {
				wantAt(t, client.Get(next), "items.0.metadata.name", "c", "items.1.metadata.name", "d",
					"metadata.continue",
					"<nil>")
			}

			store := c.Node("n1").Store
			if err := store.Compact(t.Context(), store.Revision()); err != nil {
				t.Fatal(err)
			}

			expired := c.Await(next, "code", "410")
			wantAt(t, c.Get(leasesNS+"?continue="+expired.GetContinue()), "items.0.metadata.name", "d", "items.#", "2")
			wantAt(t, c.Watch(leasesNS + "?resourceVersion=" + first.GetResourceVersion())[0], "type", "ERROR",
				"object.code", "410")
		})
}

func TestWatchResumesWithinATransaction(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		from := c.Get(coreNS + "pods").GetResourceVersion()
		c.Do("POST", appsNS+"deployments", plainDeployment("many", 20, ""))
		c.Await(appsNS+"deployments/many", "status.readyReplicas", "20")

		all := c.Watch(coreNS + "pods?resourceVersion=" + from)
		late := servertest.Serve(t, c.Node("n1"), nil) // it has seen none of that
		for _, cut := range []int{0, 7, len(all) - 1} {
			rest := late.Watch(coreNS + "pods?resourceVersion=" + all[cut].At("object.metadata.resourceVersion"))
			if !slices.EqualFunc(rest, all[cut+1:], func(a, b servertest.Answer) bool { return a.Body == b.Body }) {
				t.Errorf("after event %d of %d there come %d, or other ones", cut+1, len(all), len(rest))
			}
		}
	})
}

func TestStalledWatchHoldsUpNobody(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		const path = coreNS + "configmaps?labelSelector=big"
		stalled := c.Send("GET", path+"&watch=1", "")
		defer stalled.Body.Close()

		from, began := c.Get(path).GetResourceVersion(), time.Now()
		big := state.ConfigMap{
			Labels: clusterparts.Labels{"big": ""},
			Data:   map[string]string{"k": strings.Repeat("x", 200<<10)},
		}
		for i := range 10 {
			if _, err := c.Node("n1").ConfigMaps.Put(t.Context(), fmt.Sprint("default/big", i), big); err != nil {
				t.Fatal(err)
			}
		}

		events := c.Watch(path + "&resourceVersion=" + from)
		if len(events) < 10 || time.Since(began) > 2*time.Second || c.Server.Stats().Streams != 1 {
			t.Errorf("another watch has got %d events after %v; %+v", len(events), time.Since(began), c.Server.Stats())
		}

		time.Sleep(2 * time.Minute)
		if c.Server.Stats().Streams != 0 {
			t.Error("the watch that nobody reads is still open")
		}
	})
}

func TestServerWithoutMajorityServesOnlyWhatMayBeStale(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{Cluster: cluster.LocalConfig{Nodes: 3}},
		func(t *testing.T, c *servertest.Cluster) {
			c.Do("POST", leasesNS, "metadata: {name: a}")
			c.Partition("n1")
			time.Sleep(10 * time.Second)
			c.Clients[1].Do("DELETE", leasesNS+"/a", "")
			c.Refused(503, "no majority", "GET", leasesNS+"/a", "")
			c.Refused(503, "not ready", "GET", "/readyz", "")
			c.Get(leasesNS + "/a?resourceVersion=0")
			c.Heal()
			c.Refused(404, "not found", "GET", leasesNS+"/a", "")
			c.Node("n1").Close()
			<-c.Server.Done()
			if !errors.Is(c.Server.Err(), clusterparts.ErrClosed) {
				t.Error(c.Server.Err())
			}
		})
}

func TestOpenNamesAllInvalidFields(t *testing.T) {
	_, err := apiserver.Open(apiserver.Config{Listen: "6443"})
	if all := kube.FieldErrors(err); len(all) != 2 || all[0].Field != "Node" || all[1].Field != "Listen" {
		t.Error(err)
	}
}

// A new manager has nothing in the cache of shapes, and so is the oracle.
func TestLikeObjectsGetTheirOwnManagedFields(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		for i, spec := range []string{
			"ports: [{port: 1}]", "ports: [{port: 2}]", "ports: [{port: 2}], selector: {a: b}",
			"ports: [{port: 2}], selector: {a: c}", "ports: [{port: 1}]",
		} {
			time.Sleep(time.Second)
			body := "{metadata: {generateName: a}, spec: {" + spec + "}}"
			want := c.Do("POST", fmt.Sprint(coreNS, "services?fieldManager=fresh", i),
				body).At("metadata.managedFields")
			wantAt(t, c.Do("POST", coreNS+"services?fieldManager=same", body),
				"metadata.managedFields", strings.Replace(want, fmt.Sprint("fresh", i), "same", 1))
		}
	})
}

func TestCertificateOutlastsARestartWithoutMajority(t *testing.T) {
	servertest.Run(t, servertest.Config{Cluster: cluster.LocalConfig{Nodes: 3}},
		func(t *testing.T, c *servertest.Cluster) {
			network, roots := memnet.New(memnet.Config{}), x509.NewCertPool()
			defer network.Close()

			ca, _ := c.Server.CA(t.Context())
			roots.AppendCertsFromPEM(ca)
			for range 2 {
				host := network.Host("api")
				server, err := apiserver.Open(apiserver.Config{
					Node:    c.Node("n1"),
					Listen:  host.Addr().String() + ":0",
					Network: host,
				})
				if err != nil {
					t.Fatal(err)
				}

				raw, _ := host.DialContext(t.Context(), "tcp", server.Addr().String())
				err = tls.Client(raw, &tls.Config{RootCAs: roots, ServerName: "localhost"}).Handshake()
				if err != nil {
					t.Error(err)
				}

				raw.Close()
				server.Close()
				for _, node := range c.Nodes() {
					node.Close()
				}

				c.Start("n1")
			}
		})
}

func TestCreationAnswersWhatIsReadLater(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		for _, rest := range []string{
			"}",
			"labels: {a: b}, annotations: {" + corev1.LastAppliedConfigAnnotation +
				": x}}, data: {a: <}, binaryData: {b: AA==}",
			"}, immutable: false, data: {}",
		} {
			created := c.Do("POST", coreNS+"configmaps", "{metadata: {generateName: a, "+rest+"}")
			if read := c.Get(coreNS + "configmaps/" + created.GetName()); read.Body != created.Body {
				t.Errorf("created %s, and read %s", created.Body, read.Body)
			}
		}
	})
}
