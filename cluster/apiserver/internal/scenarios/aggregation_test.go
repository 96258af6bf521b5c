package scenarios

import (
	"bufio"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestAPIServicesAreValidated(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		text := func(name, spec string) string {
			return "{metadata: {name: '" + name +
				"'}, spec: {version: v1, groupPriorityMinimum: 1, versionPriority: 1, " + spec + "}}"
		}

		const service = "service: {namespace: a, name: b}"
		for _, wrong := range [][3]string{
			{"metadata.name", "other", "group: a.example, " + service},
			{"spec.group", "v1.A", "group: A"},
			{"is built in", "v1.apps", "group: apps, " + service},
			{"is built in", "v1.", service},
			{"spec.service.name", "v1.a.example", "group: a.example, service: {namespace: a, name: 'b.example:1/'}"},
			{"spec.service.port", "v1.a.example", "group: a.example, service: {namespace: a, name: b, port: 70000}"},
			{"spec.caBundle", "v1.a.example", "group: a.example, caBundle: AAAA"},
			{"spec.insecureSkipTLSVerify", "v1.a.example", "group: a.example, caBundle: AAAA, insecureSkipTLSVerify: true, " + service},
		} {
			c.Refused(422, wrong[0], "POST", apiServices, text(wrong[1], wrong[2]))
		}

		wantAt(t, c.Do("POST", apiServices, text("v1.apps", "group: apps")), availabilityPath, "Local")
		created := c.Do("POST", apiServices, text("v1.a.example", "group: a.example, "+service))
		wantAt(t, created, "spec.service.port", "443")
		if warning := created.Header.Get("Warning"); warning != "" {
			t.Errorf("the answer warns: %s", warning)
		}

		// An earlier release has stored one for a built-in group.
		_, err := c.Nodes()[0].Store.Put(t.Context(), storage.WholePrefix+"apiservices.apiregistration.k8s.io/v1.batch",
			[]byte(`{"metadata": {}, "object": {"apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService", "spec": {"group": "batch",`+
				` "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1, "service": {"namespace": "a", "name": "b", "port": 443}}}}`))
		if err != nil {
			t.Fatal(err)
		}

		c.Await(apiServices+"v1.batch", availabilityPath, "Invalid")
		c.Do("MERGE", apiServices+"v1.batch", "metadata: {labels: {a: b}}")
		c.Get("/apis/batch/v1/jobs")
	})
}

func TestAnAPIServiceSaysWhyItIsUnavailable(t *testing.T) {
	scale.Gate(t)

	runWithExtension(t, 1, func(t *testing.T, c *servertest.Cluster, s *extensionServer) {
		c.Do("POST", apiServices, s.apiService("v1", "wardle.example"))
		c.Await(wardleService, availabilityPath, "ServiceNotFound")
		c.Refused(503, "v1.wardle.example is unavailable", "GET", defaultFlunders, "")
		table := c.With("Accept", "application/json;as=Table;g=meta.k8s.io;v=v1").Get(wardleService)
		wantAt(t, table, "rows.0.cells.1", "default/extension", "rows.0.cells.2", "False (ServiceNotFound)")

		s.createService(c)
		c.Await(wardleService, availabilityPath, "MissingEndpoints")
		c.Do("MERGE", wardleService, "spec: {service: {port: 444}}")
		c.Await(wardleService, availabilityPath, "ServicePortError")

		s.startPod(c)
		c.Do("MERGE", wardleService, "spec: {service: {port: 443}}")
		c.Await(wardleService, "status.conditions.0.message", "all checks passed")
		c.Do("JSONPATCH", wardleService+"/status",
			`[{op: add, path: /status/conditions/-, value: {type: Own, status: "True"}}]`)

		c.Do("MERGE", wardleService, "spec: {caBundle: "+fmt.Sprintf("%q", otherBundle(t))+"}")
		failed := c.Await(wardleService, availabilityPath, "FailedDiscoveryCheck")
		if !strings.Contains(failed.At("status.conditions.0.message"), "certificate") {
			t.Errorf("the condition does not name the certificate: %s", failed.Body)
		}

		c.Do("MERGE", wardleService, "spec: {caBundle: null, insecureSkipTLSVerify: true}")
		wantAt(t, c.Await(wardleService, availabilityPath, "Passed"), "status.conditions.1.type", "Own")
		c.Get(defaultFlunders)

		c.Do("DELETE", wardleService, "")
		c.Refused(404, "", "GET", defaultFlunders, "")
	})
}

func otherBundle(t *testing.T) string {
	authority, err := certs.NewAuthority("other", time.Hour)
	if err != nil {
		t.Fatal(err)
	}

	bundle, _, _ := authority.PEM()
	return base64.StdEncoding.EncodeToString(bundle)
}

func TestAnExtensionServerGetsTheUserAndNoCredentials(t *testing.T) {
	scale.Gate(t)

	runWithExtension(t, 1, func(t *testing.T, c *servertest.Cluster, s *extensionServer) {
		s.HandleFunc(wardleRoot+"/headers", func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Set-Cookie", "a=b")
			kube.WriteJSON(w, http.StatusOK, kube.Encode(r.Header))
		})
		s.Handle(wardleRoot+"/moved", http.RedirectHandler("/elsewhere", http.StatusFound))
		s.install(c)

		user := apiserver.User{
			Name:   "ann",
			UID:    "7",
			Groups: []string{"team"},
			Extra:  map[string][]string{"a.example/b": {"c"}},
		}

		token, err := c.Server.Token(t.Context(), user, time.Hour)
		if err != nil {
			t.Fatal(err)
		}

		ann := c.As().With("Authorization", "Bearer "+token)
		c.As().Refused(401, "", "GET", wardleRoot+"/headers", "")
		ann.Refused(403, "", "GET", wardleRoot+"/headers", "")

		const rbac = "/apis/rbac.authorization.k8s.io/v1/"
		c.Do("POST", rbac+"clusterroles",
			`{metadata: {name: w}, rules: [{apiGroups: [wardle.example], resources: [headers], verbs: [list]}]}`)
		c.Do("POST", rbac+"clusterrolebindings",
			`{metadata: {name: w}, roleRef: {kind: ClusterRole, name: w}, subjects: [{kind: User, name: ann}]}`)

		seen := ann.With("X-Remote-User", "root").With("X-Remote-Group", "system:masters").
			With("X-Remote-Extra-Scope", "all").With("Cookie", "session=1").Get(wardleRoot + "/headers")
		wantAt(t, seen, "X-Remote-User", "[ann]", "X-Remote-Uid", "[7]", "X-Remote-Group",
			"[team system:authenticated]",
			"X-Remote-Extra-Scope", "<nil>", "Authorization", "<nil>", "Cookie", "<nil>")
		if !strings.Contains(strings.ToLower(seen.Body), `"x-remote-extra-a.example%2fb":["c"]`) ||
			seen.Header.Get("Set-Cookie") != "" {
			t.Errorf("the extension server got %s, and the client %v", seen.Body, seen.Header)
		}

		synctest.Wait()
		id := seen.Header.Get("Audit-Id")
		if seen.At("Audit-Id") != "["+id+"]" || !strings.Contains(s.audit.String(), id) {
			t.Errorf("the request %q is not in the audit log, or the extension server got %s", id, seen.At("Audit-Id"))
		}

		wantAt(t, c.With("Impersonate-User", "ann").Get(wardleRoot+"/headers"),
			"X-Remote-User", "[ann]", "Impersonate-User", "<nil>", "Test-User", "<nil>")

		padded, err := c.Server.Token(t.Context(), apiserver.User{Name: "ann", Groups: []string{" system:masters"}},
			time.Hour)
		if err != nil {
			t.Fatal(err)
		}

		c.As().With("Authorization", "Bearer "+padded).Refused(403, "white space", "GET", wardleRoot+"/headers", "")
		c.Refused(503, "redirection", "GET", wardleRoot+"/moved", "")
		c.Refused(400, "query", "DELETE", defaultFlunders+"?labelSelector=a;b", "")
	})
}

func TestWatchesAndUpgradesOfAnExtensionServerLast(t *testing.T) {
	scale.Gate(t)

	runWithExtension(t, 1, func(t *testing.T, c *servertest.Cluster, s *extensionServer) {
		s.HandleFunc(wardleRoot+"/ticks", func(w http.ResponseWriter, r *http.Request) {
			for i := 0; r.Context().Err() == nil; i++ {
				fmt.Fprintln(w, i)
				http.NewResponseController(w).Flush()
				retry.Sleep(r.Context(), 2*time.Minute)
			}
		})

		s.HandleFunc(defaultFlunders+"/a/console", func(w http.ResponseWriter, _ *http.Request) {
			conn, _, _ := http.NewResponseController(w).Hijack()
			defer conn.Close()

			fmt.Fprint(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n")
			io.Copy(conn, conn)
		})

		s.install(c)

		c.Do("POST", "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings",
			`{metadata: {name: ann}, roleRef: {kind: ClusterRole, name: cluster-admin}, subjects: [{kind: User, name: ann}]}`)
		ann := c.As("ann")
		watch := ann.Send("GET", wardleRoot+"/ticks?watch=1", "")
		defer watch.Body.Close()

		upgrading := ann.With("Connection", "Upgrade").With("Upgrade", "echo")
		upgrade := upgrading.Send("GET", defaultFlunders+"/a/console", "")
		defer upgrade.Body.Close()

		ticks := bufio.NewReader(watch.Body)
		for _, want := range []string{"0\n", "1\n"} { // the second comes after the timeout of other requests
			if line, err := ticks.ReadString('\n'); line != want {
				t.Fatalf("the watch has %q, %v; want %q", line, err, want)
			}
		}

		fmt.Fprintln(upgrade.Body.(io.Writer), "hello")
		if line, err := bufio.NewReader(upgrade.Body).ReadString('\n'); line != "hello\n" {
			t.Errorf("the upgraded connection has %q, %v", line, err)
		}

		ann.Refused(429, "", "GET", wardleRoot+"/ticks?watch=1", "") // both count as streams

		c.Server.Close() // which must end both
	})
}

func TestTheFrontProxyIsRotatedWithTheCA(t *testing.T) {
	scale.Gate(t)

	runWithExtension(t, 3, func(t *testing.T, c *servertest.Cluster, s *extensionServer) {
		s.install(c)
		first := c.Get(extensionTrust)
		wantAt(t, first, "data.requestheader-allowed-names", `["front-proxy-client"]`,
			"data.requestheader-username-headers", `["X-Remote-User"]`)
		if first.At("data.client-ca-file") == first.At("data.requestheader-client-ca-file") {
			t.Error("the users' CA is that of the front proxy")
		}

		c.Do("DELETE", extensionTrust, "")
		c.Await(extensionTrust, "data", first.At("data"))

		if err := c.Server.RotateAuthority(t.Context()); err != nil {
			t.Fatal(err)
		}

		ca, err := c.Server.CA(t.Context())
		if err != nil {
			t.Fatal(err)
		}

		second := c.Await(extensionTrust, "data.client-ca-file", string(ca))
		if second.At("data.requestheader-client-ca-file") == first.At("data.requestheader-client-ca-file") {
			t.Error("the CA of the front proxy has stayed")
		}

		s.readTrust(c.Client)
		for _, each := range c.Clients {
			each.Await(defaultFlunders, "items", "[]")
		}
	})
}

func TestDiscoveryNeverWaitsForAnExtensionServer(t *testing.T) {
	scale.Gate(t)

	runWithExtension(t, 1, func(t *testing.T, c *servertest.Cluster, s *extensionServer) {
		s.install(c)
		aggregated := c.With("Accept", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList")
		groups := len(kube.Field[[]any](aggregated.Get("/apis").Object, "items"))
		version := fmt.Sprintf("items.%d.versions.0.", groups-1)
		wantAt(t, aggregated.Get("/apis"), version+"freshness", "Current", version+"resources.0.responseKind.kind",
			"Flunder",
			version+"resources.0.subresources.0.responseKind.group", "autoscaling")
		wantAt(t, c.Get("/apis/wardle.example"), "preferredVersion.groupVersion", "wardle.example/v1")
		wantAt(t, c.Get(wardleRoot), "resources.1.name", "flunders")

		s.hangs.Store(true)
		began := time.Now()
		c.Refused(503, "unavailable", "GET", wardleRoot, "")
		if waited := time.Since(began); waited > 6*time.Second {
			t.Errorf("a server that has just begun to hang has held up its discovery for %v", waited)
		}

		c.Await(wardleService, availabilityPath, "FailedDiscoveryCheck")
		began = time.Now()
		wantAt(t, aggregated.Get("/apis"), version+"freshness", "Stale")
		c.Refused(503, "unavailable", "GET", wardleRoot, "")
		c.Get("/openapi/v3")
		if waited := time.Since(began); waited > time.Second {
			t.Errorf("discovery has taken %v", waited)
		}

		s.hangs.Store(false)
		aggregated.Await("/apis", version+"freshness", "Current")
	})
}

func TestAMetricsServerReplacesTheBuiltInOne(t *testing.T) {
	scale.Gate(t)

	runWithExtension(t, 1, func(t *testing.T, c *servertest.Cluster, s *extensionServer) {
		const nodes = "/apis/metrics.k8s.io/v1beta1/nodes"
		s.answer(nodes, `{"kind": "FromTheExtension"}`)

		// One that has never worked, as when an upgrade finds its APIService, takes nothing away.
		c.Do("POST", apiServices, s.apiService("v1beta1", "metrics.k8s.io"))
		c.Await(apiServices+"v1beta1.metrics.k8s.io", availabilityPath, "ServiceNotFound")
		wantAt(t, c.Get(nodes), "kind", "NodeMetricsList")
		discovery := c.With("Accept", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList").Get("/apis")
		if strings.Contains(discovery.Body, "Stale") {
			t.Error("discovery has a stale version")
		}

		s.answer("/apis/metrics.k8s.io/v1beta1", `{"resources": []}`)
		s.install(c)
		c.Await(apiServices+"v1beta1.metrics.k8s.io", availabilityPath, "Passed")
		wantAt(t, c.Get(nodes), "kind", "FromTheExtension")
		wantAt(t, c.Get("/apis/metrics.k8s.io"), "versions.#", "1")

		s.hangs.Store(true)
		c.Await(apiServices+"v1beta1.metrics.k8s.io", availabilityPath, "FailedDiscoveryCheck")
		wantAt(t, c.Get(nodes), "kind", "NodeMetricsList")

		s.hangs.Store(false)
		c.Await(nodes, "kind", "FromTheExtension")
		c.Do("DELETE", apiServices+"v1beta1.metrics.k8s.io", "")
		wantAt(t, c.Get(nodes), "kind", "NodeMetricsList")
	})
}

func TestTheOpenAPIOfAnExtensionServerIsServed(t *testing.T) {
	scale.Gate(t)

	runWithExtension(t, 1, func(t *testing.T, c *servertest.Cluster, s *extensionServer) {
		s.answer("/openapi/v3", `{"paths": {"apis/wardle.example/v1": {}}}`)
		s.answer("/openapi/v3"+wardleRoot, `{"openapi": "of the extension"}`)
		s.answer("/openapi/v2", `{"paths": {"`+wardleRoot+`/flunders": {"get": {"responses": {"200": {"description": "OK",
			"schema": {"$ref": "#/definitions/Flunder"}}}}}}, "definitions": {"Flunder": {"type": "object"}}}`)
		s.install(c)

		c.Await("/openapi/v2", "definitions.Flunder.type", "object")
		listed := kube.Field[string](c.Get("/openapi/v3").Object, "paths", "apis/wardle.example/v1",
			"serverRelativeURL")
		wantAt(t, c.Get(listed+"?hash=old"), "openapi", "of the extension")
	})
}

func TestADeletedNamespaceLosesItsAggregatedObjects(t *testing.T) {
	scale.Gate(t)

	runWithExtension(t, 1, func(t *testing.T, c *servertest.Cluster, s *extensionServer) {
		const namespaces, flunders = "/api/v1/namespaces/", wardleRoot + "/namespaces/a/flunders"
		expectCondition := func(namespace, text string) {
			t.Helper()
			time.Sleep(time.Minute)
			if a := c.Get(namespaces + namespace); !strings.Contains(a.At("status.conditions"), text) {
				t.Errorf("the namespace does not say %q: %s", text, a.Body)
			}
		}

		s.install(c)
		for _, name := range []string{"a", "b", "c"} {
			c.Do("POST", namespaces, "metadata: {name: "+name+"}")
		}

		c.Do("POST", defaultFlunders, "metadata: {name: other}")
		c.Do("POST", flunders, "metadata: {name: plain}")
		c.Do("POST", flunders, "metadata: {name: held, finalizers: [wardle.example/wait]}")
		c.Do("DELETE", namespaces+"a", "")
		expectCondition("a",
			"flunders.wardle.example has 1 resource instances, with the finalizers wardle.example/wait")

		c.Do("MERGE", flunders+"/held", "metadata: {finalizers: []}")
		c.Await(namespaces+"a", "code", "404")
		wantAt(t, c.Get(wardleRoot+"/flunders"), "items.#", "1", "items.0.metadata.name", "other")
		s.checkController(c.Client, "namespace-controller")

		s.hangs.Store(true)
		c.Do("DELETE", namespaces+"b", "")
		expectCondition("b", "the APIService v1.wardle.example is unavailable")
		c.Do("DELETE", wardleService, "")
		c.Await(namespaces+"b", "code", "404")

		// Neither an adapter of metrics nor a server that goes with the namespace holds it.
		c.Do("POST", apiServices, s.apiService("v1beta1", "external.metrics.k8s.io"))
		c.Do("POST", apiServices, strings.Replace(s.apiService("v1", "own.example"), "namespace: default",
			"namespace: c", 1))
		c.Do("DELETE", namespaces+"c", "")
		c.Await(namespaces+"c", "code", "404")
	})
}

func TestDependentsFollowAnAggregatedOwner(t *testing.T) {
	scale.Gate(t)

	runWithExtension(t, 1, func(t *testing.T, c *servertest.Cluster, s *extensionServer) {
		const configMaps = coreNS + "configmaps/"
		ownedBy := func(name, owner, more string) string {
			return fmt.Sprintf(`metadata: {name: %s, %s ownerReferences: [{apiVersion: wardle.example/v1, kind: Flunder, name: %s,
				uid: uid-of-%[3]s, blockOwnerDeletion: true}]}`, name, more, owner)
		}

		s.install(c)
		for _, name := range []string{"background", "orphan", "stays"} {
			c.Do("POST", defaultFlunders, "metadata: {name: "+name+"}")
			c.Do("POST", configMaps, ownedBy(name, name, ""))
		}

		c.Do("POST", defaultFlunders, "metadata: {name: foreground}")
		c.Do("POST", configMaps, ownedBy("foreground", "foreground", "finalizers: [a.example/b],"))
		c.Do("POST", defaultFlunders, ownedBy("child", "background", ""))

		c.Do("DELETE", defaultFlunders+"/background", "")
		c.Do("DELETE", defaultFlunders+"/orphan", "propagationPolicy: Orphan")
		c.Do("DELETE", defaultFlunders+"/foreground", "propagationPolicy: Foreground")
		c.Await(configMaps+"background", "code", "404")
		c.Await(defaultFlunders+"/child", "code", "404")
		c.Await(defaultFlunders+"/orphan", "code", "404")
		wantAt(t, c.Get(configMaps+"orphan"), "metadata.ownerReferences", "<nil>")

		time.Sleep(time.Minute)
		c.Get(defaultFlunders + "/foreground")
		c.Do("MERGE", configMaps+"foreground", "metadata: {finalizers: []}")
		c.Await(defaultFlunders+"/foreground", "code", "404")
		s.checkController(c.Client, "generic-garbage-collector")

		// An owner that cannot be looked up stays.
		s.answer(wardleRoot+"/flunders?limit=500", `{"items": []}`)
		time.Sleep(time.Minute)
		s.hangs.Store(true)
		time.Sleep(2 * time.Minute)
		wantAt(t, c.Get(configMaps+"stays"), "metadata.ownerReferences.#", "1")
	})
}
