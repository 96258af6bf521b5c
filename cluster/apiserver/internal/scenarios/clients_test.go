package scenarios

import (
	"compress/gzip"
	"encoding/base64"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestPatchesAreAsLenientAsKubernetes(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		const service, web = coreNS + "services/web", appsNS + "deployments/web"
		c.Do("POST", coreNS+"services", "{metadata: {name: web}, spec: {ports: [{port: 80}]}}")
		c.Do("POST", appsNS+"deployments", plainDeployment("web", 0, ""))

		for _, row := range []struct{ method, path, patch, field, want string }{
			{"JSONPATCH", service, "[{op: replace, path: /spec/type, value: NodePort}, {op: replace, path: /spec/ports/0/nodePort, value: 30080}]", "spec.ports.0.nodePort", "30080"},
			{"JSONPATCH", web, "[{op: replace, path: /spec/template/spec/containers/0/args, value: [a]}]", "spec.template.spec.containers.0.args", "[a]"},
			{"JSONPATCH", web, "[{op: add, path: x/spec/minReadySeconds, value: 3}]", "spec.minReadySeconds", "3"},
			{"JSONPATCH", web, "[{op: test, path: /spec/paused, value: null}, {op: replace, path: /spec/minReadySeconds}]", "spec.minReadySeconds", "<nil>"},
			{"JSONPATCH", web, "[{op: copy, from: /spec/selector/matchLabels, path: /metadata/labels}, {op: copy, from: /metadata/name, path: /metadata/labels/b}]", "metadata.labels", "map[app:web b:web]"},
			{"STRATEGIC", web + "/scale", "{kind: Deployment, apiVersion: autoscaling/v1, spec: {replicas: 1}}", "spec.replicas", "1"},
			{"STRATEGIC", web + "/scale", plainDeployment("web", 2, ""), "spec.replicas", "2"},
			{"MERGE", web + "/scale", plainDeployment("web", 0, ""), "kind", "Scale"},
			{"STRATEGIC", web, "{apiVersion: extensions/v1beta1, metadata: {labels: {a: b}}}", "apiVersion", "apps/v1"},
			{"MERGE", web, "{apiVersion: null, kind: Other, metadata: {labels: {a: c}}}", "metadata.labels.a", "c"},
		} {
			wantAt(t, c.Do(row.method, row.path, row.patch), row.field, row.want)
		}

		c.Refused(422, "does not apply", "JSONPATCH", web, "[{op: replace, path: /spec/no/parent, value: 1}]")
		c.Refused(422, "does not apply", "JSONPATCH", web, "[{op: remove, path: /spec/paused}]")
		c.Refused(422, "does not apply", "JSONPATCH", web, "[{op: replace, path: ''}]")
		c.Refused(400, "must be a Deployment", "JSONPATCH", web, "[{op: replace, path: /kind, value: Pod}]")
		c.Do("DELETE", service, "null")
	})
}

func TestJSONPatchesAreBounded(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		const path = coreNS + "configmaps/a"
		raw := c.With("Content-Type", "application/json")
		raw.Do("POST", coreNS+"configmaps", `{"metadata":{"name":"a"},"data":{"a":"`+strings.Repeat("<", 700<<10)+`"}}`)
		c.Do("JSONPATCH", path, "[{op: copy, from: /metadata/name, path: /data/b}]") // the library escapes each "<"
		c.Do("MERGE", path, "data: {a: "+strings.Repeat("a", 100<<10)+"}")

		var doublings []string
		for i := range 40 {
			doublings = append(doublings, fmt.Sprintf("{op: copy, from: /data, path: /data/k%d}", i))
		}

		c.Refused(422, "add more than", "JSONPATCH", path, "["+strings.Join(doublings, ",")+"]")
		raw.Refused(413, "at most 10000", "JSONPATCH", path, "["+strings.Repeat("{},", 10_000)+"{}]")
	})
}

func TestLargeAnswersAreCompressed(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		const list = coreNS + "configmaps"
		noise := make([]byte, 400<<10) // compressed, it is still more than a connection buffers
		_, _ = rand.NewChaCha8([32]byte{}).Read(noise)
		large := state.ConfigMap{Data: map[string]string{"a": base64.StdEncoding.EncodeToString(noise)}}
		rowsMust(c.Node("n1").ConfigMaps.Put(t.Context(), "default/large", large))
		time.Sleep(10 * time.Second) // until the lists have their last resourceVersion

		for _, row := range []struct{ accept, path, want string }{
			{"gzip", list, "gzip"},
			{"br, GZIP;q=0.5", list + "/large", "gzip"},
			{"gzip", "/openapi/v3/apis/batch/v1", "gzip"},
			{"gzip;q=0", list, ""},
			{"br", list, ""},
			{"gzip", list + "/kube-root-ca.crt", ""},
			{"gzip", list + "?watch=1&timeoutSeconds=1", ""},
		} {
			a := c.With("Accept-Encoding", row.accept).Get(row.path)
			if got := a.Header.Get("Content-Encoding"); got != row.want {
				t.Fatalf("%v: the encoding is %q", row, got)
			}

			if row.want != "" {
				plain := rowsMust(io.ReadAll(rowsMust(gzip.NewReader(strings.NewReader(a.Body)))))
				if string(plain) != c.With("Accept-Encoding", "identity").Get(row.path).Body {
					t.Errorf("%v: the compressed answer is another one", row)
				}
			}
		}

		// Clients that do not read hold only so many compressors, and give them back.
		compressing := c.With("Accept-Encoding", "gzip")
		var stalled []io.Closer
		for i := range 17 {
			response := compressing.Send("GET", list, "")
			stalled = append(stalled, response.Body)
			if got := response.Header.Get("Content-Encoding"); (got == "gzip") != (i < 16) {
				t.Errorf("answer %d has the encoding %q", i, got)
			}
		}

		for _, body := range stalled {
			body.Close()
		}

		synctest.Sleep(time.Second)
		if compressing.Get(list).Header.Get("Content-Encoding") != "gzip" {
			t.Error("no compressor has come back")
		}
	})
}

func TestContinueTokenExpiresInAnIdleStore(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		for _, name := range []string{"a", "b", "c"} {
			c.Do("POST", leasesNS, "metadata: {name: "+name+"}")
		}

		time.Sleep(time.Minute)
		store := c.Node("n1").Store
		first := c.Get(leasesNS + "?limit=1")
		idle := store.Revision()
		next := leasesNS + "?limit=1&continue="

		time.Sleep(4 * time.Minute)
		wantAt(t, c.Get(next+first.GetContinue()), "metadata.resourceVersion", first.GetResourceVersion())
		time.Sleep(2 * time.Minute)
		if store.Revision() != idle {
			t.Fatal("the store is not idle")
		}

		expired := c.Try("GET", next+first.GetContinue(), "")
		wantAt(t, expired, "code", "410", "reason", "Expired")
		second := c.Get(next + expired.GetContinue())
		wantAt(t, second, "items.0.metadata.name", "b", "metadata.remainingItemCount", "1")
		wantAt(t, c.Get(next+second.GetContinue()), "metadata.resourceVersion", second.GetResourceVersion())
		if second.GetResourceVersion() == first.GetResourceVersion() {
			t.Error("the list goes on at the version that has expired")
		}

		// A reader cannot make the server write at will.
		forged := fmt.Appendf(nil, `{"rev":%d,"from":"default/b","began":1}`, store.Revision())
		c.Refused(410, "too old", "GET", next+base64.RawURLEncoding.EncodeToString(forged), "")
		if store.Revision() != idle+1 {
			t.Errorf("the revision has gone from %d to %d", idle, store.Revision())
		}
	})
}

func TestFirstListThatReadsAheadHasEachObjectOnce(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		var want, got []string
		for i := range 200 {
			want = append(want, fmt.Sprintf("m%03d", i))
			rowsMust(c.Node("n1").ConfigMaps.Put(t.Context(), "default/"+want[i], state.ConfigMap{}))
		}

		for token, page := "", 0; page == 0 || token != ""; page++ {
			a := c.Get(coreNS + "configmaps?fieldSelector=metadata.name!%3Dkube-root-ca.crt&limit=90&continue=" + token)
			token = a.GetContinue()
			for i := 0; a.At(fmt.Sprint("items.", i)) != "<nil>"; i++ {
				got = append(got, a.At(fmt.Sprint("items.", i, ".metadata.name")))
			}

			c.Try("DELETE", coreNS+"configmaps/m199", "") // the later pages still have it
		}

		if !slices.Equal(got, want) {
			t.Errorf("got %v", got)
		}
	})
}

// A new manager has nothing in the cache of shapes, and so is the oracle.
func TestPodsThatDifferWithinListsGetTheirOwnManagedFields(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		for i, row := range [][2]string{
			{"", "args: [a], env: [{name: A, value: a}]"},
			{"", "args: [b, c], env: [{name: A, value: b}]"},
			{"", "args: [a], env: [{name: B, value: a}]"},
			{"", "args: [a], env: [{name: A}]"},
			{"", "args: [a], env: [{name: A, value: a}, {name: A, value: b}]"},
			{"", "ports: [{containerPort: 1}]"},
			{"", "ports: [{containerPort: 2}]"},
			{"", "ports: [{containerPort: 2, protocol: UDP}]"},
			{"finalizers: [example.com/a]", ""},
			{"finalizers: [example.com/b]", ""},
		} {
			body := "{metadata: {name: a, " + row[0] + "}, spec: {containers: [{name: c, image: i, " + row[1] + "}]}}"
			create := func(manager string) string {
				return c.Do("POST", coreNS+"pods?dryRun=All&fieldManager="+manager, body).
					At("metadata.managedFields.0.fieldsV1")
			}

			if got, want := create("same"), create(fmt.Sprint("fresh", i)); got != want {
				t.Errorf("%v: got %s, want %s", row, got, want)
			}
		}
	})
}

func TestOnlyTypedClientsGetItemsWithoutTheirType(t *testing.T) {
	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		typed := c.With("Accept", "application/vnd.kubernetes.protobuf, */*")
		wantAt(t, typed.Get("/api/v1/namespaces"), "items.0.kind", "<nil>")
		wantAt(t, c.Get("/api/v1/namespaces"), "items.0.kind", "Namespace")

		clientGo := c.With("User-Agent", "operator/v0.0.0 (linux/amd64) kubernetes/$Format")
		wantAt(t, clientGo.Get("/api/v1/namespaces"), "items.0.kind", "<nil>")

		const partial = ";as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"
		metadata := c.With("Accept", "application/vnd.kubernetes.protobuf"+partial+",application/json"+partial)
		wantAt(t, metadata.Get("/api/v1/namespaces"), "items.0.kind", "<nil>", "items.0.metadata.name", "default")
	})
}
