package apitest_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	admissionv1 "k8s.io/api/admission/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/clientcmd"
	"sigs.k8s.io/yaml"

	"github.com/clusterparts/clusterparts/cluster/apiserver/apitest"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestMain(m *testing.M) { leak.Main(m) }

type objects struct {
	dynamic.ResourceInterface
	t *testing.T
}

func open(t *testing.T, env *apitest.Env, resourceVersionGroup string) objects {
	kind, _ := schema.ParseResourceArg(resourceVersionGroup)
	return objects{dynamic.NewForConfigOrDie(env.REST).Resource(*kind).Namespace("default"), t}
}

func (o objects) try(text string) error {
	var object unstructured.Unstructured
	if err := yaml.Unmarshal([]byte(text), &object.Object); err != nil {
		o.t.Fatal(err)
	}
	_, err := o.Create(o.t.Context(), &object, metav1.CreateOptions{})
	return err
}

func (o objects) create(text string) {
	o.t.Helper()
	if err := o.try(text); err != nil {
		o.t.Fatal(err)
	}
}

// want looks for texts in an object's JSON.
func (o objects) want(name string, texts ...string) {
	o.t.Helper()
	object, err := o.Get(o.t.Context(), name, metav1.GetOptions{})
	data, _ := json.Marshal(object)
	for _, text := range texts {
		if !strings.Contains(string(data), text) {
			o.t.Errorf("no %s in %s (%v)", text, data, err)
		}
	}
}

func deployment(name string) string {
	return fmt.Sprintf(`{apiVersion: apps/v1, kind: Deployment, metadata: {name: %s}, spec: {replicas: 2, selector: {matchLabels: {app: %[1]s}}, template: {metadata: {labels: {app: %[1]s}}, spec: {
 securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}, initContainers: [{name: init, image: init}, {name: side, image: side, restartPolicy: Always}],
 containers: [{name: main, image: %[1]s, readinessProbe: {httpGet: {port: 80}}, livenessProbe: {grpc: {port: 81}}}]}}}}`, name)
}

func TestTenMinutesPassInABubble(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		env := apitest.Start(t, apitest.Config{
			Nodes: 3,
			Ready: func(c apitest.Container) bool { return c.Image != "broken" },
		})
		deployments := open(t, env, "deployments.v1.apps")
		deployments.create(deployment("good"))
		deployments.create(deployment("broken"))
		time.Sleep(11 * time.Minute)
		deployments.want("good", `"availableReplicas":2`)
		deployments.want("broken", "ProgressDeadlineExceeded")
	})
}

func TestContainersAreFunctions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := apitest.Start(t, apitest.Config{Run: func(ctx context.Context, c apitest.Container) error {
			if c.Image == "client" {
				conn, err := c.Dial(ctx, "tcp", "server.default:80")
				if err != nil {
					return err
				}
				defer conn.Close()
				var code apitest.Exit
				fmt.Fscan(conn, &code)
				return code
			}

			l, err := c.Listen("http")
			for err == nil {
				var conn net.Conn
				conn, err = l.Accept()
				if err == nil {
					digit, _ := os.ReadFile(c.Mounts["/etc/code"] + "/second")
					fmt.Fprintln(conn, c.Env["first"]+string(digit))
					conn.Close()
				}
			}

			return err
		}})

		pods := open(t, env, "pods.v1.")
		open(t, env, "configmaps.v1.").
			create(`{apiVersion: v1, kind: ConfigMap, metadata: {name: code}, data: {first: "4", second: "2"}}`)
		open(t, env, "services.v1.").
			create(`{apiVersion: v1, kind: Service, metadata: {name: server}, spec: {selector: {app: server}, ports: [{port: 80, targetPort: http}]}}`)
		pods.create(`{apiVersion: v1, kind: Pod, metadata: {name: server, labels: {app: server}}, spec: {volumes: [{name: v, configMap: {name: code}}], containers: [{name: a, image: server,
 ports: [{name: http, containerPort: 8080}], envFrom: [{configMapRef: {name: code}}], volumeMounts: [{name: v, mountPath: /etc/code}]}]}}`)
		time.Sleep(time.Second)
		pods.create(`{apiVersion: v1, kind: Pod, metadata: {name: client}, spec: {restartPolicy: Never, containers: [{name: a, image: client}]}}`)
		time.Sleep(time.Second)
		pods.want("client", `"phase":"Failed"`, `"exitCode":42`)
	})
}

const rooms = `# as on Windows
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: rooms}
webhooks:
- {name: rooms.game.example, sideEffects: None, admissionReviewVersions: [v1], clientConfig: {service: {namespace: system, name: webhook, path: /check}},
   rules: [{apiGroups: [game.example], apiVersions: [v1], resources: [rooms], operations: [CREATE]}]}
---
{apiVersion: game.example/v1, kind: Room, metadata: {name: lobby}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: rooms.game.example}
spec: {group: game.example, scope: Namespaced, names: {kind: Room, plural: rooms}, versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}
`

func writeManifests(t *testing.T, text string) []string {
	dir := t.TempDir()
	os.WriteFile(dir+"/all.yaml", []byte("\ufeff"+strings.ReplaceAll(text, "\n", "\r\n")), 0o600)
	os.WriteFile(dir+"/kustomization.yaml", []byte("resources: [all.yaml]"), 0o600)
	return []string{dir}
}

func refuseAll(w http.ResponseWriter, r *http.Request) {
	var review admissionv1.AdmissionReview
	json.NewDecoder(r.Body).Decode(&review)
	review.Response = &admissionv1.AdmissionResponse{
		UID:    review.Request.UID,
		Result: &metav1.Status{Message: "refused at " + r.URL.Path},
	}
	w.Header().Set("Content-Type", "application/json")
	json.NewEncoder(w).Encode(review)
}

func expectWebhook(t *testing.T, env *apitest.Env) {
	all := open(t, env, "rooms.v1.game.example")
	all.want("lobby", `"kind":"Room"`)
	err := all.try("{apiVersion: game.example/v1, kind: Room, metadata: {name: a}}")
	if !strings.Contains(fmt.Sprint(err), "refused at /check") {
		t.Error(err)
	}
}

func TestWebhooksInMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := apitest.Start(t, apitest.Config{Manifests: writeManifests(t, rooms)})
		env.ServeWebhooks(http.HandlerFunc(refuseAll))
		expectWebhook(t, env)
	})
}

func TestRealAddresses(t *testing.T) {
	manifests, temp := writeManifests(t, rooms), t.TempDir()
	t.Setenv("TMPDIR", temp)
	env := apitest.Start(t, apitest.Config{Manifests: manifests, Listen: "127.0.0.1:0", Nodes: 2})

	l, err := net.Listen("tcp", fmt.Sprint(env.Webhooks.Host, ":", env.Webhooks.Port))
	if err != nil {
		t.Skip("another program has taken the free port: ", err)
	}

	server := &http.Server{Handler: http.HandlerFunc(refuseAll)}
	defer server.Close()

	go server.ServeTLS(l, env.Webhooks.CertDir+"/tls.crt", env.Webhooks.CertDir+"/tls.key")
	env.REST, err = clientcmd.RESTConfigFromKubeConfig(env.Kubeconfig)
	if err != nil {
		t.Fatal(err)
	}

	expectWebhook(t, env)
	env.Close()
	if left, _ := os.ReadDir(temp); len(left) > 0 {
		t.Errorf("%v is left", left)
	}
}

func TestErrorsNameTheirCause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for want, cfg := range map[string]apitest.Config{
			"Nodes":          {Nodes: -1},
			"nowhere":        {Manifests: []string{"nowhere"}},
			"has no objects": {Manifests: writeManifests(t, "")},
			"all.yaml: CustomResourceDefinition rooms.game.example": {Manifests: writeManifests(t, strings.Replace(rooms, "Namespaced", "Wide", 1))},
		} {
			if _, err := apitest.Open(cfg); !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("%v; want %s", err, want)
			}
		}
	})
}

func BenchmarkStart(b *testing.B) {
	for b.Loop() {
		env, err := apitest.Open(apitest.Config{})
		if err != nil {
			b.Fatal(err)
		}
		env.Close()
	}
}
