package scenarios

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

const rowsCore = "/api/v1/namespaces/default/"

// rowsWant takes paths and values in turn.
func rowsWant(t *testing.T, a servertest.Answer, pairs ...string) {
	t.Helper()
	for ; len(pairs) > 0; pairs = pairs[2:] {
		if got := a.At(pairs[0]); got != pairs[1] {
			t.Errorf("%s is %s; want %s in %.3000s", pairs[0], got, pairs[1], a.Body)
		}
	}
}

func rowsMust[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func TestAppliedRowsShowAndCanBeChanged(t *testing.T) {
	scale.Gate(t)

	const rbac, roleRef = "rbac.authorization.k8s.io/v1",
		"roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: x}"
	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		n := c.Nodes()[0]
		for _, k := range []struct{ version, kind, plural, body, path, want string }{
			{"v1", "ConfigMap", "configmaps", "binaryData: {a: /w==}", "binaryData.a", "/w=="},
			{"v1", "Secret", "secrets", "stringData: {a: b}", "data.a", "Yg=="},
			{"v1", "Service", "services", "spec: {ports: [{port: 80}]}", "spec.ports.0.targetPort", "80"},
			{"v1", "Endpoints", "endpoints", "subsets: [{addresses: [{ip: 192.0.2.1}], ports: [{port: 1}]}]", "subsets.0.ports.0.protocol", "TCP"},
			{"v1", "Namespace", "namespaces", "", "spec.finalizers.0", "kubernetes"},
			{"v1", "ServiceAccount", "serviceaccounts", "", "kind", "ServiceAccount"},
			{"v1", "LimitRange", "limitranges", "spec: {limits: [{type: Pod}]}", "spec.limits.#", "1"},
			{"v1", "PersistentVolumeClaim", "persistentvolumeclaims", "spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1G}}}", "status.phase", "Pending"},
			{"v1", "PersistentVolume", "persistentvolumes", "spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1G}, hostPath: {path: /x}}", "status.phase", "Available"},
			{"storage.k8s.io/v1", "StorageClass", "storageclasses", "provisioner: x", "reclaimPolicy", "Delete"},
			{"scheduling.k8s.io/v1", "PriorityClass", "priorityclasses", "value: 7", "value", "7"},
			{rbac, "Role", "roles", "", "kind", "Role"},
			{rbac, "ClusterRole", "clusterroles", "", "kind", "ClusterRole"},
			{rbac, "RoleBinding", "rolebindings", roleRef, "roleRef.name", "x"},
			{rbac, "ClusterRoleBinding", "clusterrolebindings", roleRef, "roleRef.name", "x"},
			{"discovery.k8s.io/v1", "EndpointSlice", "endpointslices", "addressType: IPv4", "addressType", "IPv4"},
			{"networking.k8s.io/v1", "NetworkPolicy", "networkpolicies", "spec: {podSelector: {}}", "spec.policyTypes.0", "Ingress"},
			{"networking.k8s.io/v1", "Ingress", "ingresses", "spec: {rules: [{host: a.example}]}", "metadata.generation", "1"},
			{"networking.k8s.io/v1", "IngressClass", "ingressclasses", "spec: {controller: a.example/b}", "spec.controller", "a.example/b"},
			{"gateway.networking.k8s.io/v1", "GatewayClass", "gatewayclasses", "spec: {controllerName: a.example/b}", "spec.controllerName", "a.example/b"},
			{"gateway.networking.k8s.io/v1beta1", "HTTPRoute", "httproutes", "spec: {}", "apiVersion", "gateway.networking.k8s.io/v1beta1"},
			{"policy.networking.k8s.io/v1alpha2", "ClusterNetworkPolicy", "clusternetworkpolicies", "spec: {tier: Admin, priority: 1, subject: {namespaces: {}}}", "spec.tier", "Admin"},
		} {
			kind, all := rowsMust(n.Kind(k.kind)), strings.Replace("/apis/"+k.version, "/apis/v1", "/api/v1", 1)
			if kind.Namespaced {
				all += "/namespaces/default"
			}

			all += "/" + k.plural
			text := fmt.Sprintf("apiVersion: %s\nkind: %s\nmetadata: {name: x}\n%s", k.version, k.kind, k.body)
			rowsWant(t, c.Do("POST", all+"?dryRun=All", text), k.path, k.want)
			if _, _, err := n.Apply(t.Context(), []byte(text)); err != nil {
				t.Fatal(err)
			}

			time.Sleep(100 * time.Millisecond)
			first := c.Get(all + "/x")
			rowsWant(t, first, k.path, k.want)
			if first.At("metadata.creationTimestamp") == "<nil>" {
				t.Errorf("no creation time: %s", first.Body)
			}

			rowsWant(t, c.Do("PUT", all+"/x", first.Body), "metadata.resourceVersion", first.GetResourceVersion())
			c.Do("MERGE", all+"/x", "metadata: {labels: {by: client}, annotations: {a: b}, finalizers: [a.example/b]}")

			o := rowsMust(kind.Get(t.Context(), "", "x"))
			if !bytes.Contains(append(o.Written, o.Row.Value...), []byte(`"by":"client"`)) {
				t.Errorf("Go reads %s", o.Written)
			}

			c.Do("DELETE", all+"/x", "")
			rowsWant(t, c.Get(all+"?labelSelector=by"), "items.0.metadata.finalizers.#", "1",
				"items.0.metadata.uid", string(first.GetUID()), "items.0.metadata.annotations.a", "b")
			c.Do("MERGE", all+"/x", "metadata: {finalizers: null}")
			c.Await(all+"/x", "code", "404")
		}
	})
}

func TestWritesKeepWhatOnlyTheOtherSideCanSay(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		n, ctx, claim := c.Nodes()[0], t.Context(), rowsCore+"persistentvolumeclaims/x"
		rowsMust(n.Store.Put(ctx, "/app/x", nil))
		rowsMust(n.Claims.Put(ctx, "default/x", workload.Claim{Shared: true, Owner: "/app/x"}))
		c.Do("MERGE", claim, "metadata: {labels: {a: b}, finalizers: [a.example/b]}")

		got := rowsMust(n.Claims.Get(ctx, "default/x")).Value
		if !got.Shared || got.Owner != "/app/x" || got.Size != 0 {
			t.Errorf("%+v", got)
		}

		rowsMust(n.Claims.Put(ctx, "default/x", workload.Claim{Shared: true, Size: 1 << 20}))
		rowsWant(t, c.Get(claim), "metadata.labels.a", "b", "metadata.finalizers.1", "a.example/b",
			"spec.resources.requests.storage", "1Mi")
		rowsMust(n.Claims.Delete(ctx, "default/x"))
		rowsMust(n.Claims.Put(ctx, "default/x", workload.Claim{}))
		rowsWant(t, c.Get(claim), "metadata.labels", "<nil>", "metadata.finalizers", "[kubernetes.io/pvc-protection]")

		rowsMust(n.PersistentVolumes.Put(ctx, "x", workload.PersistentVolume{
			Size:   5,
			Class:  "c",
			Driver: workload.DirectoryDriver,
			Handle: "x",
			Node:   "far",
		}))

		c.Do("MERGE", "/api/v1/persistentvolumes/x", "spec: {persistentVolumeReclaimPolicy: Delete}")
		if got := rowsMust(n.PersistentVolumes.Get(ctx, "x")).Value; got.Node != "far" || got.Nodes != nil ||
			!got.DeleteWithClaim {
			t.Errorf("%+v", got)
		}

		rowsMust(n.StorageClasses.Put(ctx, "x", workload.StorageClass{Default: true}))
		c.Do("MERGE", "/apis/storage.k8s.io/v1/storageclasses/x", "metadata: {annotations: {a: b}}")
		rowsMust(n.StorageClasses.Put(ctx, "x", workload.StorageClass{}))
		rowsWant(t, c.Get("/apis/storage.k8s.io/v1/storageclasses/x"), "metadata.annotations", "map[a:b]")

		rowsMust(n.Services.Put(ctx, "default/x", clusterparts.Service{Headless: true, Owner: "/app/x"}))
		c.Do("PUT", rowsCore+"services/x", "{metadata: {name: x}, spec: {ports: [{port: 1}]}}")
		if got := rowsMust(n.Services.Get(ctx, "default/x")).Value; got.Owner != "/app/x" || len(got.Ports) != 1 {
			t.Errorf("%+v", got)
		}

		rowsMust(n.Store.Put(ctx, n.Secrets.Prefix()+"default/x", []byte("damaged")))
		c.Refused(409, "exists", "POST", rowsCore+"secrets", "metadata: {name: x}")

		lease := rowsMust(n.Store.GrantLease(ctx, 0, 5*time.Second))
		rowsMust(n.ConfigMaps.Put(ctx, "default/x", state.ConfigMap{}, raftstore.OnLease(lease.ID)))
		rowsWant(t, c.Do("MERGE", rowsCore+"configmaps/x", "{data: {a: b}, immutable: false}"), "immutable", "false")
		c.Await(rowsCore+"configmaps/x", "code", "404")

		const policy = "/apis/networking.k8s.io/v1/namespaces/default/networkpolicies/x"
		rowsMust(n.Policies.Put(ctx, "default/x", netpolicy.NetworkPolicy{PodSelector: &clusterparts.Selector{}}))
		rowsWant(t, c.Do("MERGE", policy, "metadata: {labels: {a: b}}"), "metadata.generation", "1")
		rowsWant(t, c.Do("MERGE", policy, "spec: {ingress: [{}]}"), "metadata.generation", "2")
		rowsMust(n.Policies.Put(ctx, "default/x", netpolicy.NetworkPolicy{PodSelector: &clusterparts.Selector{}}))
		rowsWant(t, c.Get(policy), "metadata.generation", "3", "spec.ingress", "<nil>")
	})
}

func TestSecretsOfTheAPIAreNeverStoredInClear(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		const value = "open-sesame!"
		n, encoded := c.Nodes()[0], base64.StdEncoding.EncodeToString([]byte(value))
		c.Do("POST", rowsCore+"secrets",
			fmt.Sprintf("{metadata: {name: x, annotations: {%s: %[2]s}}, stringData: {a: %[2]s}, immutable: true}",
				corev1.LastAppliedConfigAnnotation, value))
		c.Do("MERGE", rowsCore+"secrets/x", "metadata: {labels: {a: b}}")
		c.Refused(422, "immutable", "MERGE", rowsCore+"secrets/x", "data: {a: Yg==}")
		if err := n.Secrets.RotateKey(t.Context()); err != nil {
			t.Fatal(err)
		}

		got := c.Get(rowsCore + "secrets/x")
		if got.At("data.a") != encoded || got.GetAnnotations()[corev1.LastAppliedConfigAnnotation] != value {
			t.Error(got.Body)
		}

		for batch, err := range n.Store.History(t.Context(), raftstore.Range{}, n.Store.Stats().Oldest) {
			for _, change := range rowsMust(batch, err).Changes {
				if text := string(change.KV.Value); strings.Contains(text, value) || strings.Contains(text, encoded) {
					t.Errorf("%s has %s", change.KV.Key, text)
				}
			}
			if batch.Revision == n.Store.Revision() {
				break
			}
		}

		full := base64.StdEncoding.EncodeToString(make([]byte, 1<<20))
		for plural, member := range map[string]string{"secrets": "data", "configmaps": "binaryData"} {
			body := fmt.Sprintf(`{"metadata":{"name":"full"},%q:{"a":"%s"}}`, member, full)
			if c.With("Content-Type", "application/json").Do("POST", rowsCore+plural, body).At(member+".a") != full {
				t.Errorf("1 MiB of %s does not read back", plural)
			}
		}
	})
}

func TestServicesChangeTheirTypeAndTakeAStatus(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		const web = rowsCore + "services/web"
		row := func() clusterparts.Service {
			return rowsMust(c.Nodes()[0].Services.Get(t.Context(), "default/web")).Value
		}

		first := c.Do("POST", rowsCore+"services",
			"{metadata: {name: web}, spec: {type: LoadBalancer, externalTrafficPolicy: Local, ports: [{port: 80}]}}")
		ip := row().VIPs[0].String()
		rowsWant(t, first, "spec.clusterIP", ip, "spec.ports.0.nodePort", fmt.Sprint(row().Ports[0].NodePort))
		c.Refused(422, "clusterIP", "POST", rowsCore+"services",
			"{metadata: {name: other}, spec: {ports: [{port: 80}], clusterIP: "+ip+"}}")
		c.Refused(422, "clusterIP", "MERGE", web, "spec: {clusterIP: "+row().VIPs[0].Next().String()+"}")

		c.Do("MERGE", web+"/status", `status: {loadBalancer: {ingress: [{ip: 192.0.2.1, hostname: a.example}]},
  conditions: [{type: Mine, status: "True", reason: R, lastTransitionTime: "2020-01-01T00:00:00Z"}]}`)
		rowsWant(t, c.Do("MERGE", web, "metadata: {labels: {a: b}}"), "status.loadBalancer.ingress.0.hostname",
			"a.example")
		s := row()
		s.LoadBalancerIPs[0] = s.LoadBalancerIPs[0].Next()
		rowsMust(c.Nodes()[0].Services.Put(t.Context(), s.Key(), s))
		rowsWant(t, c.Get(web), "status.loadBalancer.ingress.0.ip", "192.0.2.2", "status.conditions.0.type", "Mine")

		rowsWant(t, c.Do("MERGE", web, "spec: {type: NodePort}"),
			"spec.ports.0.nodePort", first.At("spec.ports.0.nodePort"), "spec.healthCheckNodePort", "<nil>",
			"status.loadBalancer.ingress", "<nil>")
		rowsWant(t, c.Do("MERGE", web, "spec: {type: ClusterIP}"), "spec.ports.0.nodePort", "<nil>",
			"spec.clusterIP", ip)
		rowsWant(t, c.Do("MERGE", web, "spec: {type: ExternalName, externalName: a.example, clusterIP: ''}"),
			"spec.clusterIPs", "<nil>")
		rowsWant(t, c.Do("MERGE", web, "spec: {type: NodePort, externalName: null}"), "spec.clusterIPs.#", "1")
	})
}

func TestVolumesAreBoundReleasedAndFreedThroughTheAPI(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		const volumes, claims = "/api/v1/persistentvolumes", rowsCore + "persistentvolumeclaims"
		made := c.Do("POST", volumes,
			"{metadata: {name: v}, spec: {accessModes: [ReadWriteOnce], capacity: {storage: 2Gi}, hostPath: {path: /x}, mountOptions: [ro]}}")
		if got := made.Header.Values("Warning"); len(got) != 1 || !strings.Contains(got[0], "spec.mountOptions") {
			t.Errorf("warnings: %q", got)
		}

		bind := func(name string) {
			c.Do("POST", claims, "{metadata: {name: "+name+
				"}, spec: {storageClassName: '', accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}")
			c.Await(claims+"/"+name, "status.capacity.storage", "2Gi")
			claim := c.Do("MERGE", claims+"/"+name, "metadata: {labels: {a: b}}")
			rowsWant(t, claim, "spec.volumeName", "v", "status.phase", "Bound")
			rowsWant(t, c.Get(volumes+"/v"), "spec.claimRef.uid", string(claim.GetUID()))
		}

		bind("first")
		c.Do("DELETE", claims+"/first", "")
		c.Await(volumes+"/v", "status.phase", "Released")
		rowsWant(t, c.Do("MERGE", volumes+"/v", "metadata: {labels: {a: b}}"), "status.phase", "Released")
		rowsWant(t, c.Do("MERGE", volumes+"/v", "spec: {claimRef: null}"), "status.phase", "Available")
		bind("second")
		c.Do("DELETE", volumes+"/v", "")
		if v := c.Do("MERGE", volumes+"/v", "metadata: {labels: {a: c}}"); v.GetDeletionTimestamp() == nil {
			t.Error(v.Body)
		}

		c.Do("DELETE", claims+"/second", "")
		c.Await(volumes+"/v", "code", "404")
	})
}

func TestRowOfAnIngressClassChangesItsVersionOnlyWithWhatIsShown(t *testing.T) {
	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		const at, key = "/apis/networking.k8s.io/v1/ingressclasses", "IngressClass/a"
		edit := func(rows *table.Table[state.RouteObject], change func(*state.RouteObject)) {
			_, err := rows.Update(t.Context(), key, func(o *state.RouteObject) error { change(o); return nil })
			if err != nil {
				t.Fatal(err)
			}
		}

		n := c.Node("n1")
		created := c.Do("POST", at, "{metadata: {name: a, labels: {k: first}}, spec: {controller: a.example/b}}")

		// As a gateway does.
		edit(table.New[state.RouteObject](n.Store, n.RouteObjects.Prefix()), func(o *state.RouteObject) {
			o.Status.Serving = true
		})

		updated := c.Do("PUT", at+"/a", strings.Replace(created.Body, "first", "second", 1))
		for _, label := range []string{"third", "second"} {
			edit(n.RouteObjects, func(o *state.RouteObject) { o.Labels["k"] = label })
			c.Refused(409, "", "PUT", at+"/a", updated.Body)
		}
	})
}
