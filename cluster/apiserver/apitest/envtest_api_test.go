package apitest_test

import (
	"bufio"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/apiserver/apitest"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestEnvtestComparesTheItemsOfAList(t *testing.T) {
	scale.Gate(t)

	withAndWithoutControllers(t, func(c *servertest.Client) {
		for at, object := range map[string]string{
			coreAt + "configmaps": "{metadata: {name: a}, data: {apiVersion: inner, kind: inner}}",
			coreAt + "pods":       namedSpec("a", oneContainer),
			deploymentsAt:         namedSpec("a", threeReplicas),
		} {
			c.Do("POST", at, object)
			time.Sleep(time.Minute)

			want := []any{kube.Without(c.Get(at+"/a").Object, "apiVersion", "kind")}
			got := kube.Field[[]any](c.Get(at+"?fieldSelector=metadata.name=a").Object, "items")
			if !reflect.DeepEqual(got, want) {
				c.T.Errorf("%s lists %v, want %v", at, got, want)
			}
		}

		defineGears(c, "{strategy: None}", gearVersion("v1", "size"))
		c.Do("APPLY", gearAt("v1", "first"), gear("v1", "size: 1"))
		wantAt(c, "/apis/example.com/v1/gears", "items.0.kind=Gear", "items.0.apiVersion=example.com/v1")
	})
}

func TestEnvtestTriesToCreateACopy(t *testing.T) {
	withAndWithoutControllers(t, func(c *servertest.Client) {
		const copied = `{metadata: {name: copy, resourceVersion: "7"}}`
		c.Do("POST", coreAt+"configmaps?dryRun=All", copied)
		c.Refused(400, "resourceVersion should not be set", "POST", coreAt+"configmaps", copied) // Kubernetes: 500
		c.Refused(422, "data[a b]", "POST", coreAt+"configmaps",
			`{metadata: {name: copy, resourceVersion: "7"}, data: {a b: c}}`)
		c.Refused(404, "not found", "GET", coreAt+"configmaps/copy", "")
	})
}

func TestEnvtestWritesVersionZero(t *testing.T) {
	withAndWithoutControllers(t, func(c *servertest.Client) {
		c.Do("POST", coreAt+"configmaps", `{metadata: {name: a, resourceVersion: "0"}}`)
		c.Do("PUT", coreAt+"configmaps/a", `{metadata: {name: a, resourceVersion: "0"}, data: {b: c}}`)
		wantAt(c, coreAt+"configmaps/a", "data.b=c")
	})
}

func TestEnvtestCannotPretendADeletion(t *testing.T) {
	withoutControllers(t, func(c *servertest.Client) {
		c.Do("POST", coreAt+"configmaps", "{metadata: {name: a}}")
		c.Refused(422, "metadata.deletionTimestamp", "MERGE", coreAt+"configmaps/a",
			`{metadata: {deletionTimestamp: "2020-01-01T00:00:00Z"}}`)
	})
}

func TestEnvtestWritesMetadataWithAStatus(t *testing.T) {
	withoutControllers(t, func(c *servertest.Client) {
		for _, kind := range []struct{ at, spec, label, owners string }{
			{coreAt + "services", "ports: [{port: 80}]", "new", "1"},
			{coreAt + "pods", oneContainer, "new", "0"},
			{deploymentsAt, threeReplicas, "<nil>", "1"},
		} {
			c.Do("POST", kind.at, namedSpec("a", kind.spec))
			c.Do("MERGE", kind.at+"/a/status", `{metadata: {labels: {l: new}, finalizers: [example.com/f],
  ownerReferences: [{apiVersion: v1, kind: Node, name: other, uid: u}]}}`)
			wantAt(c, kind.at+"/a", "metadata.finalizers=[example.com/f]", "metadata.labels.l="+kind.label,
				"metadata.ownerReferences.#="+kind.owners)
		}
	})
}

func TestEnvtestGetsEachEventAtOnce(t *testing.T) {
	withoutControllers(t, func(c *servertest.Client) {
		watch := c.Send("GET", coreAt+"configmaps?watch=1", "")
		defer watch.Body.Close()

		events := bufio.NewScanner(watch.Body)
		for range 3 {
			c.Do("POST", coreAt+"configmaps", "{metadata: {generateName: a}}")
			written := time.Now()
			if !events.Scan() || time.Since(written) > 0 {
				c.T.Errorf("the event has taken %v (%v)", time.Since(written), events.Err())
			}
		}
	})
}

const heldAt = "/api/v1/namespaces/held"

// finalizeHeld deletes the namespace "held", and does not wait for its objects.
func finalizeHeld(c *servertest.Client) {
	c.Do("DELETE", heldAt, "")
	time.Sleep(time.Minute)

	wantAt(c, heldAt, "status.phase=Terminating")
	c.Do("PUT", heldAt+"/finalize", namedSpec("held", ""))
	time.Sleep(time.Minute)
}

func TestEnvtestFinalizesANamespace(t *testing.T) {
	withAndWithoutControllers(t, func(c *servertest.Client) {
		c.Do("POST", "/api/v1/namespaces", namedSpec("held", ""))
		c.Do("POST", heldAt+"/configmaps", "{metadata: {name: stuck, finalizers: [example.com/f]}}")
		finalizeHeld(c)

		c.Refused(404, "not found", "GET", heldAt, "")
		wantAt(c, "/api/v1/configmaps?fieldSelector=metadata.name=stuck", "items.#=1")
	})
}

func TestNoPodKeepsRunningWithoutANamespace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startAndConnect(t, apitest.Config{})
		c.Do("POST", "/api/v1/namespaces", namedSpec("held", ""))
		c.Do("POST", heldAt+"/pods", namedSpec("p", oneContainer))

		// A webhook without a service refuses the pod's deletion.
		c.Do("POST", validatorsAt, validator("DELETE", "pods", "{service: {namespace: default, name: missing}}"))
		finalizeHeld(c)

		wantAt(c, heldAt+"/pods/p", "status.phase=Running")
		wantAt(c, heldAt, "status.phase=Active")
	})
}

const validatorsAt = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations"

func validator(operation, resource, clientConfig string) string {
	return fmt.Sprintf(`{metadata: {name: w}, webhooks: [{name: w.example.com, sideEffects: None,
  rules: [{apiGroups: [""], apiVersions: [v1], operations: [%s], resources: [%s]}],
  admissionReviewVersions: [v1], clientConfig: %s}]}`, operation, resource, clientConfig)
}

// serveReviews returns the clientConfig of a webhook as envtest writes it, with two slashes.
func serveReviews(t *testing.T, respond func(review *kube.Object) map[string]any) string {
	mux := http.NewServeMux()
	mux.HandleFunc("/review", func(w http.ResponseWriter, r *http.Request) {
		review := &kube.Object{}
		if err := json.NewDecoder(r.Body).Decode(review); err != nil {
			t.Error(err)
			return
		}

		response := respond(review)
		response["uid"] = kube.Field[string](review, "request", "uid")
		review.Object["response"] = response
		kube.WriteJSON(w, http.StatusOK, kube.Encode(review.Object))
	})

	server := httptest.NewTLSServer(mux)
	t.Cleanup(server.Close)

	authority := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	return fmt.Sprintf("{url: %q, caBundle: %s}", server.URL+"//review", base64.StdEncoding.EncodeToString(authority))
}

func TestEnvtestInstallsAWebhook(t *testing.T) {
	hook := serveReviews(t, func(review *kube.Object) map[string]any {
		return map[string]any{"allowed": kube.Field[string](review, "request", "name") == "good"}
	})

	c := startAndConnect(t, apitest.Config{})
	c.Do("POST", validatorsAt, validator("CREATE", "secrets", hook))
	c.Do("POST", coreAt+"secrets", "{metadata: {name: good}}")
	c.Refused(400, "denied the request", "POST", coreAt+"secrets", "{metadata: {name: bad}}")
}

func defineGears(c *servertest.Client, conversion string, versions ...string) {
	c.Do("APPLY", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/gears.example.com?fieldManager=test",
		fmt.Sprintf(`{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition,
  metadata: {name: gears.example.com}, spec: {group: example.com, scope: Cluster, names: {kind: Gear, plural: gears},
  conversion: %s, versions: [%s]}}`, conversion, strings.Join(versions, ", ")))
}

// gearVersion defines a version whose spec has one integer. v1 is stored.
func gearVersion(name, field string) string {
	return fmt.Sprintf(`{name: %s, served: true, storage: %t, schema: {openAPIV3Schema: {type: object,
  properties: {spec: {type: object, properties: {%s: {type: integer}}}}}}}`, name, name == "v1", field)
}

func gearAt(version, manager string) string {
	return "/apis/example.com/" + version + "/gears/g?fieldManager=" + manager
}

func gear(version, spec string) string {
	return "{apiVersion: example.com/" + version + ", kind: Gear, metadata: {name: g}, spec: {" + spec + "}}"
}

func TestEnvtestMeetsTheManagerOfAnOldVersion(t *testing.T) {
	withoutControllers(t, func(c *servertest.Client) {
		defineGears(c, "{strategy: None}", gearVersion("v1", "size"), gearVersion("v1beta1", "teeth"))
		c.Do("APPLY", gearAt("v1beta1", "old"), gear("v1beta1", ""))

		refusal := c.Try("APPLY", gearAt("v1", "new"), gear("v1", "size: 2"))
		if !strings.Contains(refusal.At("message"), ".spec.size: field not declared in schema") {
			c.T.Errorf("a field that the manager's version lacks: %s", refusal.Body)
		}

		defineGears(c, "{strategy: None}", gearVersion("v1", "size"))
		refusal = c.Try("APPLY", gearAt("v1", "new"), gear("v1", "size: 2"))
		if !strings.Contains(refusal.At("message"), "example.com/v1beta1") {
			c.T.Errorf("a manager whose version is gone: %s", refusal.Body)
		}

		c.Do("JSONPATCH", gearAt("v1", "new"),
			"[{op: replace, path: /metadata/managedFields/0/apiVersion, value: example.com/v1}]")
		c.Do("APPLY", gearAt("v1", "new"), gear("v1", "size: 2"))
	})
}

func TestEnvtestMeetsAConflictAcrossVersions(t *testing.T) {
	fields := map[any]string{"example.com/v1": "size", "example.com/v2": "teeth"}
	hook := serveReviews(t, func(review *kube.Object) map[string]any {
		wanted := kube.Field[string](review, "request", "desiredAPIVersion")
		objects := kube.Field[[]any](review, "request", "objects")
		for _, item := range objects {
			o := &kube.Object{Object: item.(map[string]any)}
			o.Object["spec"] = map[string]any{fields[wanted]: kube.Field[int64](o, "spec", fields[o.GetAPIVersion()])}
			o.SetAPIVersion(wanted)
		}
		return map[string]any{"convertedObjects": objects, "result": map[string]any{"status": "Success"}}
	})

	c := startAndConnect(t, apitest.Config{Controllers: &apitest.Controllers{}})
	defineGears(c, "{strategy: Webhook, webhook: {conversionReviewVersions: [v1], clientConfig: "+hook+"}}",
		gearVersion("v1", "size"), gearVersion("v2", "teeth"))

	c.Do("APPLY", gearAt("v1", "first"), gear("v1", "size: 1"))
	c.Refused(409, ".spec.size", "APPLY", gearAt("v2", "second"), gear("v2", "teeth: 2"))
	c.Do("APPLY", gearAt("v2", "second")+"&force=true", gear("v2", "teeth: 2"))
	wantAt(c, "/apis/example.com/v1/gears/g", "spec.size=2")
}
