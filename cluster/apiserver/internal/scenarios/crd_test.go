package scenarios

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	apiextensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const (
	crdPath    = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
	gizmoCRD   = crdPath + "/gizmos.shop.example"
	gizmosV1   = "/apis/shop.example/v1/namespaces/default/gizmos"
	gizmosV2   = "/apis/shop.example/v2/namespaces/default/gizmos"
	gizmoProps = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties"

	gizmoDefinition = `
metadata: {name: gizmos.shop.example}
spec:
  group: shop.example
  scope: Namespaced
  names: {plural: gizmos, kind: Gizmo, shortNames: [gz]}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}, scale: {specReplicasPath: .spec.size, statusReplicasPath: .status.size}}
    selectableFields: [{jsonPath: .spec.color}]
    additionalPrinterColumns:
    - {name: Size, type: integer, jsonPath: .spec.size}
    - {name: Web, type: string, jsonPath: '.spec.ports[?(@.name=="web")].port'}
    schema:
      openAPIV3Schema:
        type: object
        properties:
          status: {type: object, properties: {size: {type: integer}}}
          spec:
            type: object
            default: {}
            properties:
              size: {type: integer, default: 1, maximum: 9}
              color: {type: string, enum: [red, blue]}
              inner: {type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}
              ports:
                type: array
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [name]
                items: {type: object, required: [name], properties: {name: {type: string}, port: {x-kubernetes-int-or-string: true}}}
  - name: v2
    served: true
    deprecated: true
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
`
)

// expectMembers takes texts such as "spec.size=1".
func expectMembers(t *testing.T, a servertest.Answer, wanted ...string) {
	t.Helper()
	for _, pair := range wanted {
		if path, want, _ := strings.Cut(pair, "="); a.At(path) != want {
			t.Errorf("%s is %s; want %s: %.2000s", path, a.At(path), want, a.Body)
		}
	}
}

func expectWarned(t *testing.T, a servertest.Answer, text string) {
	t.Helper()
	if all := strings.Join(a.Header["Warning"], "\n"); !strings.Contains(all, text) {
		t.Errorf("the warnings lack %q: %s", text, all)
	}
}

func getAsTable(c *servertest.Cluster, path string) servertest.Answer {
	return c.With("Accept", "application/json;as=Table;g=meta.k8s.io;v=v1").Get(path)
}

func TestCustomResourceFollowsItsSchema(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{Cluster: cluster.LocalConfig{Nodes: 3}},
		func(t *testing.T, c *servertest.Cluster) {
			expectMembers(t, c.Clients[2].Do("POST", crdPath, gizmoDefinition), "status.conditions.1.type=Established",
				"status.acceptedNames.listKind=GizmoList", "status.storedVersions=[v1]")
			a := c.Do("POST", gizmosV1, `{metadata: {name: a}, status: {size: 5}, spec: {size: null, odd: 1, color: red, ports: [{name: db}, {name: web, port: 80}],
			inner: {apiVersion: v1, kind: Pod, free: 1, metadata: {odd: 1}}}}`)
			expectMembers(t, a, "spec.size=1", "spec.odd=<nil>", "spec.inner.free=1", "spec.inner.metadata.odd=<nil>",
				"status=<nil>")
			expectWarned(t, a, "spec.inner.metadata.odd")

			for spec, text := range map[string]string{
				`{size: 10}`:                       "less than or equal to 9",
				`{size: -1}`:                       "spec.size",
				`{color: green}`:                   `Unsupported value: "green"`,
				`{ports: [{}]}`:                    "spec.ports[0].name: Required value",
				`{ports: [{name: a}, {name: a}]}`:  "Duplicate value",
				`{ports: [{name: a, port: true}]}`: "spec.ports[0].port",
				`{inner: {kind: Pod}}`:             "spec.inner.apiVersion",
			} {
				c.Refused(422, text, "POST", gizmosV1, `{metadata: {name: b}, spec: `+spec+`}`)
			}

			c.Refused(400, "metadata", "POST", gizmosV1, `{metadata: {name: b, labels: 1}}`)
			expectMembers(t, c.Do("POST", gizmosV1, `metadata: {name: b}`), "spec.size=1")
			expectMembers(t, c.Do("MERGE", gizmosV1+"/a/status", `{spec: {size: 7}, status: {size: 2}}`), "spec.size=1",
				"metadata.generation=1")
			expectMembers(t, c.Do("MERGE", gizmosV1+"/a/scale", `spec: {replicas: 8}`), "status.replicas=2")
			expectMembers(t, getAsTable(c, gizmosV1+"?fieldSelector=spec.color=red"), "rows.#=1",
				"rows.0.cells=[a 8 80]")
			expectMembers(t, c.Do("APPLY", gizmosV1+"/a?fieldManager=other",
				`{apiVersion: shop.example/v1, kind: Gizmo, spec: {ports: [{name: more}]}}`), "spec.ports.#=3")

			c.Do("JSONPATCH", gizmoCRD, `[{op: add, path: `+gizmoProps+`/color/default, value: blue}, {op: add, path: `+
				gizmoProps+`/size/maximum, value: 3}]`)
			expectMembers(t, c.Get(gizmosV1), "items.1.spec.color=blue")
			c.Do("MERGE", gizmosV1+"/a", `spec: {color: blue}`) // its size is too large by now
			c.Refused(422, "spec.size", "MERGE", gizmosV1+"/a", `spec: {size: 7}`)

			a = c.Do("MERGE", gizmosV2+"/b", `spec: {size: 2}`)
			expectMembers(t, a, "apiVersion=shop.example/v2", "spec.size=2")
			expectWarned(t, a, "deprecated")
			c.Refused(409, ".spec.size", "APPLY", gizmosV1+"/b?fieldManager=other",
				`{apiVersion: shop.example/v1, kind: Gizmo, spec: {size: 3}}`)
		})
}

func TestCustomDefinitionIsValidated(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		for _, bad := range [][3]string{
			{"plural: gizmos", "plural: others", "metadata.name"},
			{"storage: true", "storage: false", "exactly one"},
			{"name: v2", "name: v1", "unique"},
			{"type: string, enum", "enum", "properties[color].type"},
			{"enum: [red, blue]", "pattern: '('", "pattern"},
			{"enum: [red, blue]", "$ref: other", "$ref"},
			{"default: 1", "default: 10", "properties[size].default"},
			{"default: {}", "default: {odd: 1}", "unknown field"},
			{"required: [name], ", "", "list-map-keys"},
			{"jsonPath: .spec.color", "jsonPath: .spec.ports", "selectableFields"},
			{"specReplicasPath: .spec.size", "specReplicasPath: size", "specReplicasPath"},
			{"scope: Namespaced", "conversion: {strategy: Webhook}", "clientConfig"},
			{"shop.example", "shop.k8s.io", "api-approved"},
		} {
			c.Refused(422, bad[2], "POST", crdPath, strings.ReplaceAll(gizmoDefinition, bad[0], bad[1]))
		}

		renamed := func(plural, kind, group string) string {
			return strings.NewReplacer("metadata: {",
				"metadata: {annotations: {api-approved.kubernetes.io: unapproved}, ",
				"gizmos", plural, "Gizmo", kind, "shop.example", group).Replace(gizmoDefinition)
		}

		c.Refused(422, "must differ", "POST", crdPath, renamed("roles", "Other", "rbac.authorization.k8s.io"))
		c.Do("POST", crdPath, gizmoDefinition)
		c.Refused(422, "immutable", "MERGE", gizmoCRD, `spec: {scope: Cluster}`)
		c.Refused(422, `"gz" is a name of gizmos`, "POST", crdPath, renamed("others", "Other", "shop.example"))
		c.Do("MERGE", gizmoCRD, `spec: {names: {shortNames: []}}`)
		c.Do("POST", crdPath, renamed("others", "Other", "shop.example"))

		const gateway = "gateway.networking.k8s.io"
		c.Do("POST", "/apis/"+gateway+"/v1/gatewayclasses",
			`{metadata: {name: kept}, spec: {controllerName: example.com/other}}`)
		expectWarned(t, c.Do("POST", crdPath, renamed("gatewayclasses", "GatewayClass", gateway)), "changes nothing")
		c.Refused(404, "", "GET", "/apis/"+gateway+"/v2/gatewayclasses", "")
		c.Do("DELETE", crdPath+"/gatewayclasses."+gateway, "")
		c.Await(crdPath+"/gatewayclasses."+gateway, "code", "404")
		c.Get("/apis/" + gateway + "/v1/gatewayclasses/kept")
	})
}

func TestCustomDefinitionGoesWithItsObjects(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		c.Do("POST", crdPath, gizmoDefinition)
		watch := c.Send("GET", gizmosV1+"?watch=1", "")
		defer watch.Body.Close()

		c.Do("POST", crdPath, strings.ReplaceAll(gizmoDefinition, "shop.example", "other.example"))
		c.Do("POST", gizmosV1, `metadata: {name: free}`)
		held := c.Do("POST", gizmosV1, `metadata: {name: held, finalizers: [shop.example/hold]}`)
		c.Do("POST", hookedMaps,
			`metadata: {name: owned, ownerReferences: [{apiVersion: shop.example/v1, kind: Gizmo, name: held, uid: `+
				held.At("metadata.uid")+`}]}`)
		c.Do("DELETE", gizmoCRD, "")
		c.Await(gizmosV1+"/free", "code", "404")
		c.Refused(403, "being deleted", "POST", gizmosV1, `metadata: {name: late}`)
		time.Sleep(5 * time.Second)
		c.Do("MERGE", gizmosV1+"/held", `metadata: {finalizers: []}`)
		c.Await(gizmoCRD, "code", "404")
		began := time.Now()

		events, _ := io.ReadAll(watch.Body)
		if strings.Count(string(events), `"DELETED"`) != 2 || time.Since(began) > time.Second {
			t.Errorf("after %v the watch has ended with %s", time.Since(began), events)
		}

		c.Refused(404, "", "GET", "/apis/shop.example/v1", "")
		c.Await(hookedMaps+"/owned", "code", "404")
		c.Do("POST", crdPath, gizmoDefinition)
		expectMembers(t, c.Get(gizmosV1), "items.#=0")
	})
}

func TestCustomResourceIsConvertedByWebhook(t *testing.T) {
	runWithHooks(t, func(t *testing.T, c *servertest.Cluster, hooks *hookServer) {
		var renames atomic.Bool
		hooks.HandleFunc("/convert", func(w http.ResponseWriter, r *http.Request) {
			var review apiextensionsv1.ConversionReview
			_ = json.NewDecoder(r.Body).Decode(&review)

			review.Response = &apiextensionsv1.ConversionResponse{
				UID:    review.Request.UID,
				Result: metav1.Status{Status: metav1.StatusSuccess},
			}
			for _, raw := range review.Request.Objects {
				o, _ := kube.Decode(
					[]byte(strings.NewReplacer(`"size"`, `"count"`, `"count"`, `"size"`).Replace(string(raw.Raw))),
				)
				o.SetAPIVersion(review.Request.DesiredAPIVersion)
				if renames.Load() {
					o.SetName("other")
				}

				o.SetFinalizers([]string{"shop.example/smuggled"})
				review.Response.ConvertedObjects = append(review.Response.ConvertedObjects, runtime.RawExtension{
					Raw: kube.Encode(o.Object),
				})
			}

			_, _ = w.Write(kube.Encode(review))
		})

		c.Do("POST", crdPath, gizmoDefinition+
			"  conversion: {strategy: Webhook, webhook: {conversionReviewVersions: [v1], "+
			hooks.clientConfig("convert")+"}}")
		c.Do("POST", gizmosV2, `{metadata: {name: a}, spec: {count: 3}}`)
		c.Do("JSONPATCH", gizmoCRD,
			`[{op: add, path: /spec/versions/0/storage, value: false}, {op: add, path: /spec/versions/1/storage, value: true}]`)
		c.Do("POST", gizmosV1, `{metadata: {name: b}, spec: {size: 4}}`)
		expectMembers(t, c.Get(gizmosV1), "items.0.spec.size=3", "items.1.spec.size=4",
			"items.1.metadata.finalizers=<nil>")
		expectMembers(t, c.Get(gizmosV2), "items.0.spec.count=3", "items.1.spec.count=4")
		c.Refused(422, "storedVersions", "JSONPATCH", gizmoCRD, `[{op: remove, path: /spec/versions/0}]`)

		c.Do("MERGE", gizmosV2+"/a", `{}`) // migrates it
		renames.Store(true)
		c.Get(gizmosV2)
		c.Refused(500, "conversion webhook", "GET", gizmosV1, "")
		c.Do("DELETE", gizmoCRD, "")
		c.Await(gizmoCRD, "code", "404")
	})
}

func TestCustomRulesWarnWithoutCEL(t *testing.T) {
	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		expectWarned(t, c.Do("POST", crdPath, strings.Replace(gizmoDefinition, "maximum: 9",
			"x-kubernetes-validations: [{rule: self < 2}]", 1)), "Config.Rules")
		expectWarned(t, c.Do("POST", gizmosV1, `{metadata: {name: a}, spec: {size: 3}}`), "Config.Rules")
	})
}

func TestCustomResourceKeepsTheFieldsOfANewerSchema(t *testing.T) {
	admit := func(_ context.Context, a *apiserver.Admission) error {
		if a.User.Name == "slow" {
			time.Sleep(10 * time.Second)
		}
		return nil
	}

	servertest.Run(t, servertest.Config{Server: func(c *apiserver.Config) { c.Admit = admit }},
		func(t *testing.T, c *servertest.Cluster) {
			c.Do("POST", crdPath, gizmoDefinition)
			c.Do("POST", gizmosV1, `metadata: {name: a}`)

			var slow sync.WaitGroup
			slow.Go(func() {
				c.As("slow", "system:masters").Refused(503, "try again", "MERGE", gizmosV1+"/a", `spec: {size: 2}`)
			})

			time.Sleep(time.Second)
			c.Do("JSONPATCH", gizmoCRD, `[{op: add, path: `+gizmoProps+`/added, value: {type: string}}]`)
			c.Do("MERGE", gizmosV1+"/a", `spec: {added: kept}`)
			slow.Wait()
			expectMembers(t, c.Get(gizmosV1+"/a"), "spec.added=kept")
		})
}
