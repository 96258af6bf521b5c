package scenarios

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	authorizationv1 "k8s.io/api/authorization/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/internal/certs"
)

const (
	apiServices      = "/apis/apiregistration.k8s.io/v1/apiservices/"
	extensionTrust   = "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication"
	wardleRoot       = "/apis/wardle.example/v1"
	wardleService    = apiServices + "v1.wardle.example"
	defaultFlunders  = wardleRoot + "/namespaces/default/flunders"
	availabilityPath = "status.conditions.0.reason"
)

// extensionServer stands in for an extension server and for an adapter of metrics. It answers in the pod
// "extension", and only to the front proxy that the ConfigMap names.
type extensionServer struct {
	http.ServeMux
	bundle  string
	trusted atomic.Pointer[x509.CertPool]
	hangs   atomic.Bool
	audit   bytes.Buffer // of the API server, if there is only one

	mu       sync.Mutex
	flunders map[kube.Name]*kube.Object
	writes   int
	answers  map[string]string // by the path and the query of a GET

	callsOf  map[string]map[string]*kube.Request // by the user's name, and then by the method and the path
	groupsOf map[string][]string                 // by the user's name, as the admission of the API server has seen them
}

// extensionLoad is the CPU that a container of any other pod uses, in millicores.
var extensionLoad = map[string]time.Duration{"busy": 300, "idle": 10}

func runWithExtension(t *testing.T, servers int, test func(*testing.T, *servertest.Cluster, *extensionServer)) {
	synctest.Test(t, func(t *testing.T) {
		authority, err := certs.NewAuthority("test", 24*time.Hour)
		if err != nil {
			t.Fatal(err)
		}

		bundle, _, err1 := authority.PEM()
		cert, key, err2 := authority.Issue("extension", 24*time.Hour, "extension.default.svc")
		pair, err3 := tls.X509KeyPair(cert, key)
		if err := cmp.Or(err1, err2, err3); err != nil {
			t.Fatal(err)
		}

		s := newExtensionServer()
		s.bundle = base64.StdEncoding.EncodeToString(bundle)

		cfg := servertest.Config{Cluster: cluster.LocalConfig{Nodes: servers}}
		cfg.Server = func(c *apiserver.Config) {
			c.Limits.Streams = 2
			c.Admit = s.noteAdmission
			if servers == 1 {
				c.Audit = &s.audit
			}
		}

		cfg.Cluster.Node.Probe = func(context.Context, cluster.Running) error { return nil }
		cfg.Cluster.Node.Run = func(ctx context.Context, r cluster.Running) error {
			if r.Name == "extension" {
				return s.serveIn(ctx, r, pair)
			}
			return runner.RunContainers(ctx, r, runMeasuredContainer)
		}

		c := servertest.Start(t, cfg)
		s.readTrust(c.Client)
		test(t, c, s)
	})
}

func runMeasuredContainer(ctx context.Context, r cluster.Running) error {
	began := time.Now()
	r.MeasureWith(func() runner.Usage {
		return runner.Usage{CPU: time.Since(began) / 1000 * extensionLoad[r.MainName()], Memory: 1 << 20}
	})

	r.Agent.Started(nil)
	<-ctx.Done()
	return nil
}

func (s *extensionServer) serveIn(ctx context.Context, r cluster.Running, pair tls.Certificate) error {
	l, err := r.Listen("8443")
	if err != nil {
		return err
	}

	server := &http.Server{Handler: http.HandlerFunc(s.admit), ErrorLog: slog.NewLogLogger(slog.DiscardHandler, 0)}
	context.AfterFunc(ctx, func() { server.Close() })
	config := &tls.Config{Certificates: []tls.Certificate{pair}, ClientAuth: tls.RequireAnyClientCert}
	_ = server.Serve(tls.NewListener(l, config))
	return nil
}

func (s *extensionServer) readTrust(c *servertest.Client) {
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM([]byte(c.Get(extensionTrust).At("data.requestheader-client-ca-file"))) {
		c.T.Fatal("the ConfigMap has no CA of the front proxy")
	}
	s.trusted.Store(pool)
}

func (s *extensionServer) admit(w http.ResponseWriter, r *http.Request) {
	client := r.TLS.PeerCertificates[0]
	usages := []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	_, err := client.Verify(x509.VerifyOptions{Roots: s.trusted.Load(), KeyUsages: usages})

	s.noteCall(r)
	s.mu.Lock()
	answer, isSet := s.answers[r.URL.RequestURI()]
	s.mu.Unlock()

	switch {
	case err != nil || client.Subject.CommonName != "front-proxy-client":
		kube.WriteError(w, apierrors.NewUnauthorized("Unauthorized"))
	case s.hangs.Load():
		<-r.Context().Done()
	case isSet:
		kube.WriteJSON(w, http.StatusOK, []byte(answer))
	default:
		s.ServeHTTP(w, r)
	}
}

func (s *extensionServer) noteCall(r *http.Request) {
	q, _ := kube.ParseRequest(r)
	q.User = kube.User{Name: r.Header.Get("X-Remote-User"), Groups: r.Header.Values("X-Remote-Group")}

	s.mu.Lock()
	defer s.mu.Unlock()

	if s.callsOf[q.User.Name] == nil {
		s.callsOf[q.User.Name] = map[string]*kube.Request{}
	}
	s.callsOf[q.User.Name][r.Method+" "+q.Path] = q
}

func (s *extensionServer) noteAdmission(_ context.Context, a *apiserver.Admission) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.groupsOf[a.User.Name] = slices.Concat(s.groupsOf[a.User.Name], a.User.Groups)
	return nil
}

// checkController wants a controller to have been no administrator, and yet to pass the review by which a real
// extension server authorizes each call.
func (s *extensionServer) checkController(c *servertest.Client, name string) {
	c.T.Helper()
	user := "system:serviceaccount:kube-system:" + name

	s.mu.Lock()
	calls, groups := maps.Clone(s.callsOf[user]), slices.Clone(s.groupsOf[user])
	s.mu.Unlock()

	for call, q := range calls {
		groups = append(groups, q.User.Groups...)
		spec := authorizationv1.SubjectAccessReviewSpec{User: user, Groups: q.User.Groups}
		if q.Resource == "" {
			spec.NonResourceAttributes = &authorizationv1.NonResourceAttributes{Verb: q.Verb, Path: q.Path}
		} else {
			spec.ResourceAttributes = &authorizationv1.ResourceAttributes{
				Verb: q.Verb, Group: q.Group, Resource: q.Resource, Subresource: q.Subresource,
				Namespace: q.Namespace, Name: q.Name,
			}
		}

		review := string(kube.Encode(map[string]any{"spec": spec}))
		if c.Do("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", review).At("status.allowed") != "true" {
			c.T.Errorf("an extension server would refuse %s to %s", call, name)
		}
	}

	if len(groups) == 0 || slices.Contains(groups, "system:masters") {
		c.T.Errorf("%s has had the groups %v", name, groups)
	}
}

// answer takes "" to remove an answer.
func (s *extensionServer) answer(uri, body string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.answers[uri] = body
	maps.DeleteFunc(s.answers, func(_, body string) bool { return body == "" })
}

func (s *extensionServer) startPod(c *servertest.Cluster) {
	c.Do("POST", coreNS+"pods", `{metadata: {name: extension, labels: {app: extension}},
		spec: {containers: [{name: c, image: i, ports: [{containerPort: 8443}]}]}}`)
}

func (s *extensionServer) createService(c *servertest.Cluster) {
	c.Do("POST", coreNS+"services",
		`{metadata: {name: extension}, spec: {selector: {app: extension}, ports: [{port: 443, targetPort: 8443}]}}`)
}

func (s *extensionServer) apiService(version, group string) string {
	return fmt.Sprintf(`{metadata: {name: %s.%s}, spec: {version: %[1]s, group: %[2]s, groupPriorityMinimum: 2000,
		versionPriority: 10, service: {namespace: default, name: extension}, caBundle: %s}}`, version, group, s.bundle)
}

// install starts the server, and registers wardle.example.
func (s *extensionServer) install(c *servertest.Cluster) {
	s.startPod(c)
	s.createService(c)
	c.Do("POST", apiServices, s.apiService("v1", "wardle.example"))
	c.Await(wardleService, availabilityPath, "Passed")
}

// registerMetrics comes after install.
func (s *extensionServer) registerMetrics(c *servertest.Cluster, version, group string) {
	s.answer("/apis/"+group+"/"+version,
		`{"resources": [{"name": "pods/requests", "kind": "MetricValueList", "verbs": ["get"]}]}`)
	c.Do("POST", apiServices, s.apiService(version, group))
	c.Await(apiServices+version+"."+group, availabilityPath, "Passed")
}

func newExtensionServer() *extensionServer {
	s := &extensionServer{flunders: map[kube.Name]*kube.Object{}, answers: map[string]string{
		wardleRoot: `{"resources": [{"name": "flunders/scale", "namespaced": true, "kind": "Scale", "group": "autoscaling", "version": "v1", "verbs": ["get"]},
			{"name": "flunders", "namespaced": true, "kind": "Flunder", "verbs": ["create", "get", "list", "delete", "patch"]}]}`,
	}}

	s.callsOf = map[string]map[string]*kube.Request{}
	s.groupsOf = map[string][]string{}

	const collection = wardleRoot + "/namespaces/{namespace}/flunders"
	for pattern, verb := range map[string]flunderVerb{
		"GET " + wardleRoot + "/flunders":  s.listFlunders,
		"GET " + collection:                s.listFlunders,
		"POST " + collection:               s.createFlunder,
		"GET " + collection + "/{name}":    func(_ kube.Name, o, _ *kube.Object) any { return o.Object },
		"PATCH " + collection + "/{name}":  s.patchFlunder,
		"DELETE " + collection + "/{name}": s.deleteFlunder,
		collection + "/{name}/scale":       s.scaleFlunder,
	} {
		s.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) { s.serveFlunder(w, r, verb) })
	}

	return s
}

type flunderVerb func(name kube.Name, stored, body *kube.Object) any

func (s *extensionServer) serveFlunder(w http.ResponseWriter, r *http.Request, verb flunderVerb) {
	data, _ := io.ReadAll(r.Body)
	body, _ := kube.Decode(data)
	name := kube.Name{Namespace: r.PathValue("namespace"), Name: r.PathValue("name")}

	s.mu.Lock()
	var answer []byte
	if stored := s.flunders[name]; stored != nil || name.Name == "" {
		answer = kube.Encode(verb(name, stored, body))
	}
	s.mu.Unlock()

	if answer == nil {
		kube.WriteError(w, apierrors.NewNotFound(schema.GroupResource{Resource: "flunders"}, name.Name))
		return
	}

	kube.WriteJSON(w, http.StatusOK, answer)
}

func (s *extensionServer) storeFlunder(o *kube.Object) any {
	s.writes++
	o.SetResourceVersion(fmt.Sprint(s.writes))
	s.flunders[kube.NameOf(o)] = o
	if o.GetDeletionTimestamp() != nil && len(o.GetFinalizers()) == 0 {
		delete(s.flunders, kube.NameOf(o))
	}
	return o.Object
}

func (s *extensionServer) listFlunders(in kube.Name, _, _ *kube.Object) any {
	items := []any{}
	for name, o := range s.flunders {
		if in.Namespace == "" || in.Namespace == name.Namespace {
			items = append(items, o.Object)
		}
	}
	return map[string]any{"items": items}
}

func (s *extensionServer) createFlunder(in kube.Name, _, o *kube.Object) any {
	o.SetNamespace(in.Namespace)
	o.SetUID(types.UID("uid-of-" + o.GetName()))
	return s.storeFlunder(o)
}

func (s *extensionServer) patchFlunder(_ kube.Name, o, patch *kube.Object) any {
	for member, value := range kube.Field[map[string]any](patch, "metadata") {
		kube.SetField(o, value, "metadata", member)
	}
	return s.storeFlunder(o)
}

func (s *extensionServer) deleteFlunder(_ kube.Name, o, options *kube.Object) any {
	o.SetDeletionTimestamp(new(metav1.Now()))
	switch kube.Field[string](options, "propagationPolicy") {
	case "Orphan":
		o.SetFinalizers([]string{metav1.FinalizerOrphanDependents})
	case "Foreground":
		o.SetFinalizers([]string{metav1.FinalizerDeleteDependents})
	}
	return s.storeFlunder(o)
}

func (s *extensionServer) scaleFlunder(_ kube.Name, o, scale *kube.Object) any {
	if scale.Object != nil {
		o.Object["spec"] = scale.Object["spec"]
	}
	return map[string]any{
		"metadata": o.Object["metadata"],
		"spec":     o.Object["spec"],
		"status":   map[string]any{"selector": "a=b"},
	}
}
