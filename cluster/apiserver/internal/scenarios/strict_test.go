package scenarios

import (
	"context"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/testmode"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestOnlyAServerForTestsRefusesAllThatKubernetesDoes(t *testing.T) {
	scale.Gate(t)

	const gizmo = "{apiVersion: shop.example/v1, kind: Gizmo, "
	requests := []struct {
		code                     int
		text, method, path, body string
	}{
		{422, `spec.ports: Invalid value: "null"`, "APPLY", "/a?fieldManager=m", gizmo + "metadata: {name: a}, spec: {ports: null}}"},
		{422, `status: Invalid value: "null"`, "APPLY", "/a/status?fieldManager=m", gizmo + "metadata: {name: a}, status: {}}"},
		{400, "its kind", "POST", "", "metadata: {name: b}"},
		{400, "name on the URL", "APPLY", "/c?fieldManager=m", gizmo + "}"},
		{400, "name on the URL", "PUT", "/a/scale", "spec: {replicas: 1}"},
		{400, "must be a Gizmo", "MERGE", "/a", "kind: Other"},
		{422, "resourceVersion", "MERGE", "/a", "metadata: {resourceVersion: null}"},
		{400, "force", "MERGE", "/a?force=false", "{}"},
		{422, "resourceVersionMatch", "GET", "?resourceVersion=0&resourceVersionMatch=Exact", ""},
		{422, "sendInitialEvents", "GET", "?sendInitialEvents=true", ""},
		{400, "the body is a Gizmo", "DELETE", "/a", gizmo + "}"},
	}

	prepare := func(c *servertest.Client) {
		c.Do("POST", crdPath, gizmoDefinition)
		c.Do("POST", gizmosV1, gizmo+"metadata: {name: dropped}, spec: {ports: null}}")
		c.Do("APPLY", gizmosV1+"/a?fieldManager=m", gizmo+"metadata: {name: a}, spec: null}") // it has a default
		c.Do("APPLY", gizmosV1+"/a/status?fieldManager=m", gizmo+"metadata: {name: a}, status: {size: 1}}")
	}

	runBare(t, testmode.Controllers{}, nil, func(c bareCluster) {
		prepare(c.Client)
		for _, r := range requests {
			c.Refused(r.code, r.text, r.method, gizmosV1+r.path, r.body)
		}

		c.Refused(500, "too large", "POST", bareCore+"podtemplates", "{metadata: {name: a}, template: {spec: "+
			"{containers: [{name: c, image: i, args: ["+strings.Repeat("x", 1_600_000)+"]}]}}}")
		c.Do("PUT", leasesNS+"/a", "metadata: {name: a}")
		c.Refused(422, "resourceVersion", "PUT", leasesNS+"/a", "metadata: {name: a}")
		c.Refused(403, "system", "DELETE", "/apis/scheduling.k8s.io/v1/priorityclasses/system-node-critical", "")
	})

	onOneServer(t, func(_ *testing.T, c *servertest.Cluster) {
		prepare(c.Client)
		for _, r := range requests {
			c.Do(r.method, gizmosV1+r.path, r.body)
		}
	})
}

func TestAWebhookNamesANewObject(t *testing.T) {
	runWithHooks(t, func(t *testing.T, c *servertest.Cluster, hooks *hookServer) {
		hooks.answer("h", func(r servertest.Answer) hookAnswer {
			return hookAdds("/metadata/name", r.At("options.fieldManager"))
		})
		c.Do("POST", mutatingHooks, hooks.configuration("h", hookOnMaps))

		wantAt(t, c.Do("POST", hookedMaps+"?fieldManager=b", "metadata: {name: a}"), "metadata.name", "b")
		c.Refused(409, `"b" already exists`, "POST", hookedMaps+"?fieldManager=b", "metadata: {name: a}")
		c.Refused(422, "metadata.name", "POST", hookedMaps+"?fieldManager=a/b", "metadata: {name: a}")

		updated := c.Do("MERGE", hookedMaps+"/b?fieldManager=c", "{}")
		wantAt(t, updated, "metadata.name", "b")
		expectWarned(t, updated, "a change by admission is dropped")
	})
}

func TestAServerForTestsRefusesAnotherIdentityFromAdmission(t *testing.T) {
	cfg := servertest.Config{Server: func(c *apiserver.Config) {
		c.TestMode = apiserver.TestMode(testmode.Wrap(testmode.Settings{}))
		c.Admit = func(_ context.Context, a *apiserver.Admission) error {
			o := &kube.Object{Object: a.Object}
			for member, value := range kube.Field[map[string]any](o, "data") {
				kube.SetField(o, value, "metadata", member)
			}
			return nil
		}
	}}

	servertest.Run(t, cfg, func(_ *testing.T, c *servertest.Cluster) {
		c.Do("POST", hookedMaps, "metadata: {name: a}")
		for member, code := range map[string]int{"name": 422, "uid": 422, "namespace": 400, "resourceVersion": 409} {
			c.Refused(code, "", "MERGE", hookedMaps+"/a", "data: {"+member+": '7'}")
		}
	})
}

func TestLikelyMistakesAreWarnedOf(t *testing.T) {
	runBare(t, testmode.Controllers{}, nil, func(c bareCluster) {
		const spec = `spec: {imagePullSecrets: [{}], containers: [{name: c, image: i, env: [{name: A}, {name: A}],
  ports: [{containerPort: 1}, {containerPort: 1}], resources: {limits: {memory: 100m}}}]}`

		for _, a := range []servertest.Answer{
			c.Do("POST", barePods, "{metadata: {name: a}, "+spec+"}"),
			c.Do("POST", bareCore+"podtemplates", "{metadata: {name: a}, template: {"+spec+"}}"),
		} {
			for _, path := range []string{"imagePullSecrets[0].name", "env[1]", "ports[1]", "limits[memory]"} {
				expectWarned(t, a, path)
			}
		}

		c.Do("POST", crdPath, gizmoDefinition)
		expectWarned(t, c.Do("POST", gizmosV1,
			"{apiVersion: shop.example/v1, kind: Gizmo, metadata: {name: a, finalizers: [plain]}}"), "finalizer")
		c.Refused(422, `status.size: Invalid value: "string": size in body`, "MERGE", gizmosV1+"/a/status",
			"status: {size: a}")
	})
}

func TestOlderFormsOfRequests(t *testing.T) {
	runBare(t, testmode.Controllers{}, nil, func(c bareCluster) {
		first := c.createPod("a", "nodeName: x, ")
		second := c.Do("POST", barePods, `{spec: {`+bareSpec+`},
  metadata: {name: b, annotations: {container.apparmor.security.beta.kubernetes.io/c: localhost/p}}}`)
		c.check(second, "spec.containers.0.securityContext.appArmorProfile.localhostProfile", "p")

		for path, count := range map[string]string{
			barePods + "?limit=9&resourceVersion=" + first.GetResourceVersion(): "1",
			barePods + "?resourceVersion=" + first.GetResourceVersion():         "2",
			barePods + "?limit=9&resourceVersion=0&timeout=0s":                  "2",
			barePods + "?fieldSelector=spec.host=x":                             "1",
			"/api/v1/namespaces//pods":                                          "2",
		} {
			c.check(c.Get(path), "items.#", count)
		}

		c.As("ann").Refused(403, "cluster scope", "GET", "/api/v1/namespaces//pods", "")
		c.Refused(404, "", "DELETE", "/api/v1/namespaces//pods", "")
		c.Refused(400, "invalid timeout", "GET", "/version?timeout=soon", "")
		c.Refused(422, "nodePort: Invalid value: 7: ", "POST", bareCore+"services",
			"{metadata: {name: a}, spec: {type: NodePort, ports: [{port: 80, nodePort: 7}]}}")
	})
}
