package scenarios

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	admissionv1 "k8s.io/api/admission/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const (
	mutatingHooks   = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations"
	validatingHooks = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations"
	hookedMaps      = "/api/v1/namespaces/default/configmaps"
	hookedPods      = "/api/v1/namespaces/default/pods"
	hookOnMaps      = `rules: [{operations: ["*"], apiGroups: [""], apiVersions: [v1], resources: [configmaps]}]`
)

// hookServer answers at a URL in memory, and on port 8443 of each pod.
type hookServer struct {
	http.ServeMux
	host, bundle string
}

func runWithHooks(t *testing.T, test func(*testing.T, *servertest.Cluster, *hookServer)) {
	synctest.Test(t, func(t *testing.T) {
		network := memnet.New(memnet.Config{Backlog: 64})
		hooks := &hookServer{host: network.Host("hooks").Addr().String()}

		authority, err := certs.NewAuthority("test", time.Hour)
		if err != nil {
			t.Fatal(err)
		}

		bundle, _, err1 := authority.PEM()
		cert, key, err2 := authority.Issue("hooks", time.Hour, hooks.host, "hooks.default.svc")
		pair, err3 := tls.X509KeyPair(cert, key)

		listener, err4 := network.Host("hooks").Listen(t.Context(), "tcp", ":443")
		if err := cmp.Or(err1, err2, err3, err4); err != nil {
			t.Fatal(err)
		}

		hooks.bundle = base64.StdEncoding.EncodeToString(bundle)
		server := &http.Server{Handler: hooks, ErrorLog: slog.NewLogLogger(slog.DiscardHandler, 0)}
		serve := func(l net.Listener) {
			_ = server.Serve(tls.NewListener(l, &tls.Config{Certificates: []tls.Certificate{pair}}))
		}

		go serve(listener)
		t.Cleanup(func() { server.Close(); network.Close() })

		cfg := servertest.Config{Server: func(c *apiserver.Config) { c.Network = network.Host("api") }}
		cfg.Cluster.Node.Run = func(ctx context.Context, r cluster.Running) error {
			l, err := r.Listen("8443")
			if err == nil {
				context.AfterFunc(ctx, func() { l.Close() })
				serve(l)
			}
			return err
		}

		test(t, servertest.Start(t, cfg), hooks)
	})
}

func (s *hookServer) clientConfig(name string) string {
	return fmt.Sprintf(`clientConfig: {url: "https://%s/%s", caBundle: %s}`, s.host, name, s.bundle)
}

func (s *hookServer) configuration(name, members string) string {
	return fmt.Sprintf(`{metadata: {name: %s}, webhooks: [{name: %[1]s.shop.example, sideEffects: None, admissionReviewVersions: [v1], %s, %s}]}`,
		name, s.clientConfig(name), members)
}

type hookAnswer = admissionv1.AdmissionResponse

func (s *hookServer) answer(name string, decide func(request servertest.Answer) hookAnswer) {
	s.HandleFunc("/"+name, func(w http.ResponseWriter, r *http.Request) {
		var review admissionv1.AdmissionReview
		_ = json.NewDecoder(r.Body).Decode(&review)
		review.Response = new(decide(servertest.Answer{Object: kube.From(review.Request)}))
		review.Response.UID = cmp.Or(review.Response.UID, review.Request.UID)
		_, _ = w.Write(kube.Encode(review))
	})
}

func hookAdds(path string, value any) hookAnswer {
	return hookAnswer{
		Allowed:   true,
		PatchType: new(admissionv1.PatchTypeJSONPatch),
		Patch:     kube.Encode([]any{map[string]any{"op": "add", "path": path, "value": value}}),
	}
}

func hookDenies(r servertest.Answer) hookAnswer {
	text := fmt.Sprint([]string{
		r.At("operation"), r.At("object.kind"), r.At("oldObject.kind"), r.At("userInfo.username"), r.At("dryRun"),
	})
	return hookAnswer{Result: &metav1.Status{Code: 403, Message: text}}
}

func TestWebhooksMutateInOrder(t *testing.T) {
	runWithHooks(t, func(t *testing.T, c *servertest.Cluster, hooks *hookServer) {
		for name, policy := range map[string]string{"a": "IfNeeded", "b": "Never"} {
			hooks.answer(name, func(r servertest.Answer) hookAnswer {
				a := hookAdds("/data/trail", r.At("object.data.trail")+name)
				a.Warnings = []string{"greetings from " + name}
				return a
			})
			c.Do("POST", mutatingHooks, hooks.configuration(name, hookOnMaps+", reinvocationPolicy: "+policy))
		}

		a := c.Do("POST", hookedMaps, `{metadata: {name: m}, data: {trail: ""}}`)
		expectMembers(t, a, "data.trail=aba")
		expectWarned(t, a, "greetings from b")
		c.Refused(500, "cannot be changed", "DELETE", hookedMaps+"/m", "")

		hooks.answer("move", func(servertest.Answer) hookAnswer {
			return hookAdds("/metadata/namespace", "kube-system")
		})
		c.Do("POST", mutatingHooks, hooks.configuration("move", hookOnMaps))
		expectMembers(t, c.Do("POST", hookedMaps, `{metadata: {name: stays}, data: {trail: ""}}`),
			"metadata.namespace=default")
	})
}

func TestWebhooksSeeTheirVersion(t *testing.T) {
	runWithHooks(t, func(t *testing.T, c *servertest.Cluster, hooks *hookServer) {
		hooks.answer("h", func(r servertest.Answer) hookAnswer {
			if r.At("kind.kind") == "Scale" {
				return hookAdds("/spec/replicas", 2)
			}
			return hookAdds("/metadata/annotations", map[string]string{
				"seen": r.At("object.apiVersion") + " for " + r.At("requestKind.version"),
			})
		})

		c.Do("POST", crdPath, gizmoDefinition)
		c.Do("POST", mutatingHooks, hooks.configuration("h",
			`rules: [{operations: ["*"], apiGroups: ["*"], apiVersions: [v1], resources: [gizmos, "*/scale"]}]`))
		expectMembers(t, c.Do("POST", gizmosV2, `metadata: {name: a}`),
			"metadata.annotations.seen=shop.example/v1 for v2")
		expectMembers(t, c.Do("MERGE", gizmosV1+"/a/scale", `spec: {replicas: 5}`), "spec.replicas=2")
		c.Do("STRATEGIC", mutatingHooks+"/h", `webhooks: [{name: h.shop.example, matchPolicy: Exact}]`)
		expectMembers(t, c.Do("POST", gizmosV2, `metadata: {name: b}`), "metadata.annotations=<nil>")

		hooks.answer("deep", func(servertest.Answer) hookAnswer {
			return hookAdds("/deep", json.RawMessage(strings.Repeat("[", 600)+strings.Repeat("]", 600)))
		})
		c.Do("POST", mutatingHooks, hooks.configuration("deep",
			`rules: [{operations: ["*"], apiGroups: ["*"], apiVersions: [v2], resources: [gizmos]}]`))
		c.Refused(500, "levels", "POST", gizmosV2, `metadata: {name: c}`)
	})
}

func TestWebhooksSelect(t *testing.T) {
	runWithHooks(t, func(t *testing.T, c *servertest.Cluster, hooks *hookServer) {
		hooks.answer("deny", hookDenies)
		c.Do("POST", validatingHooks, hooks.configuration("deny",
			hookOnMaps+`, objectSelector: {matchLabels: {a: b}}, namespaceSelector: {matchLabels: {c: d}}`))
		c.Do("POST", hookedMaps, `metadata: {name: early, labels: {a: b}}`)
		c.Do("MERGE", "/api/v1/namespaces/default", `metadata: {labels: {c: d}}`)
		c.Do("POST", hookedMaps, `metadata: {name: plain}`)
		c.Refused(403, "denied the request: [CREATE ConfigMap <nil> admin true]",
			"POST", hookedMaps+"?dryRun=All", `metadata: {name: late, labels: {a: b}}`)
		c.Refused(403, "[UPDATE ConfigMap ConfigMap admin false]",
			"MERGE", hookedMaps+"/early", `metadata: {labels: null}`)
		c.Refused(403, "[DELETE <nil> ConfigMap", "DELETE", hookedMaps+"?labelSelector=a", "")
	})
}

func TestWebhookInAPodGuardsSubresources(t *testing.T) {
	runWithHooks(t, func(t *testing.T, c *servertest.Cluster, hooks *hookServer) {
		hooks.answer("deny", hookDenies)
		c.Do("POST", hookedPods,
			`{metadata: {name: p, labels: {a: b}}, spec: {containers: [{name: c, image: i, ports: [{containerPort: 8443}]}]}}`)
		c.Do("POST", "/api/v1/namespaces/default/services",
			`{metadata: {name: hooks}, spec: {selector: {a: b}, ports: [{port: 443, targetPort: 8443}]}}`)
		time.Sleep(15 * time.Second)
		everything := hooks.configuration("deny",
			`rules: [{operations: ["*"], apiGroups: ["*"], apiVersions: ["*"], resources: ["*/*"]}]`)
		everything = regexp.MustCompile(`url: ".*?"`).ReplaceAllString(everything,
			"service: {namespace: default, name: hooks, path: /deny}")
		c.Do("POST", validatingHooks, everything)
		c.Refused(403, "[CONNECT PodExecOptions", "POST", hookedPods+"/p/exec?command=ls&stdout=1", "")
		c.Refused(403, "[CREATE Eviction", "POST", hookedPods+"/p/eviction", `metadata: {name: p}`)
		c.Refused(403, "[UPDATE Pod", "STRATEGIC", hookedPods+"/p/resize",
			"spec: {containers: [{name: c, resizePolicy: [{resourceName: cpu, restartPolicy: RestartContainer}]}]}")
		c.Do("DELETE", validatingHooks+"/deny", "")
	})
}

func TestWebhooksSeeTheDeletionsOfControllers(t *testing.T) {
	scale.Gate(t)

	const team, teamMaps = "/api/v1/namespaces/team", "/api/v1/namespaces/team/configmaps"
	runWithHooks(t, func(t *testing.T, c *servertest.Cluster, hooks *hookServer) {
		var users sync.Map
		hooks.answer("keep", func(r servertest.Answer) hookAnswer {
			users.Store(r.At("userInfo.username"), true)
			return hookDenies(r)
		})

		c.Do("POST", "/api/v1/namespaces", `metadata: {name: team}`)
		c.Do("POST", teamMaps, `metadata: {name: keep, labels: {kept: "yes"}}`)
		c.Do("POST", validatingHooks, hooks.configuration("keep",
			strings.Replace(hookOnMaps, `["*"]`, "[DELETE]", 1)+`, objectSelector: {matchLabels: {kept: "yes"}}`))

		c.Do("MERGE", teamMaps+"/keep",
			`metadata: {ownerReferences: [{apiVersion: v1, kind: ConfigMap, name: gone, uid: "1"}]}`)
		c.Do("POST", teamMaps,
			`metadata: {name: other, ownerReferences: [{apiVersion: v1, kind: ConfigMap, name: gone, uid: "1"}]}`)
		c.Await(teamMaps+"/other", "code", "404")

		c.Do("DELETE", team, "")
		c.Await(team, "status.conditions.0.reason", "ContentDeletionFailed")
		time.Sleep(time.Minute)
		c.Get(teamMaps + "/keep")

		for _, name := range []string{"generic-garbage-collector", "namespace-controller"} {
			if _, wasSeen := users.Load("system:serviceaccount:kube-system:" + name); !wasSeen {
				t.Errorf("the webhook has not seen %s", name)
			}
		}

		c.Do("DELETE", validatingHooks+"/keep", "")
		c.Await(team, "code", "404")
	})
}

func TestARefusedWriteOfTheGarbageCollectorIsAnEventOnceForEachReason(t *testing.T) {
	scale.Gate(t)

	runWithHooks(t, func(t *testing.T, c *servertest.Cluster, hooks *hookServer) {
		onUpdates := strings.Replace(hookOnMaps, `["*"]`, "[UPDATE]", 1)
		refuseUpdates := func(name string) {
			hooks.answer(name, hookDenies)
			c.Do("POST", validatingHooks, hooks.configuration(name, onUpdates))
		}

		shop := c.Do("POST", hookedMaps, `metadata: {name: shop}`)
		refuseUpdates("first")
		c.Do("DELETE", hookedMaps+"/shop?propagationPolicy=Orphan", "")
		time.Sleep(time.Minute)

		found := awaitEventOf(c, shop, "FailedGarbageCollection")
		wantAt(t, found, "items.#", "1", "items.0.type", "Warning")
		if !strings.Contains(found.At("items.0.message"), "first") {
			t.Error(found.Body)
		}

		refuseUpdates("second")
		c.Do("DELETE", validatingHooks+"/first", "")
		time.Sleep(time.Minute)
		wantAt(t, awaitEventOf(c, shop, "FailedGarbageCollection"), "items.#", "2")

		c.Do("DELETE", validatingHooks+"/second", "")
		c.Await(hookedMaps+"/shop", "code", "404")
	})
}

func TestWebhookFailures(t *testing.T) {
	scale.Gate(t)

	runWithHooks(t, func(t *testing.T, c *servertest.Cluster, hooks *hookServer) {
		hooks.answer("slow", func(servertest.Answer) hookAnswer {
			time.Sleep(3 * time.Second)
			return hookAnswer{Allowed: true}
		})

		hooks.answer("uid", func(servertest.Answer) hookAnswer { return hookAnswer{Allowed: true, UID: "other"} })
		hooks.answer("patch", func(servertest.Answer) hookAnswer { return hookAdds("/data", nil) })
		hooks.Handle("/moved", http.RedirectHandler("/uid", http.StatusTemporaryRedirect))
		hooks.HandleFunc("/huge", func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(make([]byte, 17<<20)) })

		for name, text := range map[string]string{
			"slow":     "deadline",
			"uid":      "request's uid",
			"patch":    "no patch",
			"moved":    "307",
			"huge":     "more than",
			"stranger": "certificate",
		} {
			configuration := hooks.configuration(name, hookOnMaps+", timeoutSeconds: 2")
			if name == "stranger" {
				configuration = strings.Replace(configuration, hooks.bundle, "null", 1)
			}
			c.Do("POST", validatingHooks, configuration)
			c.Refused(500, text, "POST", hookedMaps, `metadata: {generateName: m}`)
			c.Do("JSONPATCH", validatingHooks+"/"+name, `[{op: add, path: /webhooks/0/failurePolicy, value: Ignore}]`)
			expectWarned(t, c.Do("POST", hookedMaps, `metadata: {generateName: m}`), "is ignored")
			c.Do("DELETE", validatingHooks+"/"+name, "")
		}

		for _, bad := range [][3]string{
			{"https", "http", "url"},
			{"None", "Some", "sideEffects"},
			{`["*"]`, "[PATCH]", "operations"},
			{"[v1]", "[v9]", "admissionReviewVersions"},
		} {
			c.Refused(422, bad[2], "POST", validatingHooks,
				strings.Replace(hooks.configuration("bad", hookOnMaps), bad[0], bad[1], 1))
		}

		time.Sleep(3 * time.Second) // for the slow one
	})
}

func TestAdmitFunction(t *testing.T) {
	admit := func(_ context.Context, a *apiserver.Admission) error {
		switch {
		case a.Operation == "DELETE":
			return fmt.Errorf("%v must stay", a.Old["data"])
		case a.Name == "invalid":
			return &clusterparts.FieldError{Path: "data.owner", Reason: "is required"}
		case a.Name == "broken":
			a.Object["data"] = 1
		default:
			a.Object["data"], a.Warnings = map[string]string{"owner": a.User.Name}, []string{"signed"}
		}

		return nil
	}

	servertest.Run(t, servertest.Config{Server: func(c *apiserver.Config) { c.Admit = admit }},
		func(t *testing.T, c *servertest.Cluster) {
			expectWarned(t, c.Do("POST", hookedMaps, `metadata: {name: m}`), "signed")
			c.Refused(403, "map[owner:admin] must stay", "DELETE", hookedMaps+"/m", "")
			c.Refused(422, "data.owner", "POST", hookedMaps, `metadata: {name: invalid}`)
			c.Refused(500, "Config.Admit", "POST", hookedMaps, `metadata: {name: broken}`)
		})
}
