package kube

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"sigs.k8s.io/yaml"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestMain(m *testing.M) {
	scale.RelaxCollector()
	leak.Main(m)
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// document writes a manifest. id is "Kind name" or "Kind namespace/name", and may end in " @year" for the creation
// time.
func document(id, spec string) string {
	fields := strings.Fields(id)
	namespace, name, ok := strings.Cut(fields[1], "/")
	if !ok {
		namespace, name = "default", fields[1]
	}

	created := "null"
	if len(fields) > 2 {
		created = fields[2][1:] + "-01-01T00:00:00Z"
	}

	return fmt.Sprintf("\n---\n{apiVersion: %s, kind: %s, metadata: {namespace: %s, name: %s, creationTimestamp: %s}, spec: {%s}}",
		schemas[fields[0]].apiVersions[0], fields[0], namespace, name, created, spec)
}

func gatewayDocument(id, spec string) string {
	return document("Gateway "+id, "gatewayClassName: ours, "+spec)
}

var plainGateway = gatewayDocument("gw",
	"listeners: [{name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}]")

func routeDocument(id, spec string) string {
	return document(id, "parentRefs: [{name: gw, namespace: default}], "+spec)
}

func backendRules(service string) string {
	return "rules: [{backendRefs: [{name: " + service + ", port: 80}]}]"
}

var authority = sync.OnceValue(func() *certs.Authority { return must(certs.NewAuthority("test", time.Hour)) })

func secretDocument(namespace, name string, hosts ...string) string {
	certificate, key, err := authority().Issue(name, time.Hour, hosts...)
	return must(fmt.Sprintf("\n---\n{apiVersion: v1, kind: Secret, metadata: {namespace: %s, name: %s}, stringData: {tls.crt: %q, tls.key: %q}}",
		namespace, name, certificate, key), err)
}

var keyDocuments = sync.OnceValue(func() string {
	bundle, _, err := authority().PEM()
	return secretDocument("default", "tls", "www.example.com", "secure.example.com") +
		must(fmt.Sprintf("\n---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: ca}, data: {ca.crt: %q}}", bundle),
			err)
})

func everything() string {
	return string(must(os.ReadFile("testdata/everything.yaml"))) + keyDocuments()
}

func splitDocuments(text string) (documents [][]byte) {
	for document := range strings.SplitSeq(text, "\n---\n") {
		if strings.TrimSpace(document) != "" {
			documents = append(documents, must(yaml.YAMLToJSONStrict([]byte(document))))
		}
	}
	return documents
}

// decodeAll also returns invalid objects.
func decodeAll(text string) (objects []Object) {
	for _, document := range splitDocuments(text) {
		o, _ := Decode(document)
		objects = append(objects, o)
	}
	return objects
}

func newService(key string) clusterparts.Service {
	namespace, name, _ := strings.Cut(key, "/")
	return clusterparts.Service{Namespace: namespace, Name: name, Ports: []clusterparts.ServicePort{
		{Name: "http", Port: 80},
		{Name: "dns", Port: 53, Protocol: clusterparts.UDP},
		{Name: "https", Port: 443, AppProtocol: "https"},
	}}
}

var testServices = []clusterparts.Service{
	newService("default/a"), newService("default/b"), newService("default/secure"), newService("other/a"),
	{Namespace: "default", Name: "alias", ExternalName: "example.com"},
}

var ingressListeners = []gateway.Listener{{Addr: ":8000"}, {Addr: ":8001", Protocol: gateway.HTTPS}}

// translateChecked fails the test unless the gateway takes the result.
func translateChecked(t testing.TB, snapshot Snapshot, options Options) *Translation {
	t.Helper()
	translation, err := Translate(snapshot, options)
	if err == nil {
		_, err = gateway.NewRoutes(translation.Spec)
	}
	if err != nil {
		t.Fatal(err)
	}
	return translation
}

// describe returns a line for each fact of a translation.
func describe(translation *Translation) (lines []string) {
	add := func(format string, args ...any) { lines = append(lines, fmt.Sprintf(format, args...)) }
	addConditions := func(of string, conditions Conditions) {
		for _, c := range conditions {
			add("%s %s=%s %s", of, c.Type, c.Status, c.Reason)
		}
	}

	for _, s := range translation.Statuses {
		addConditions(s.Name, s.Conditions)
		for _, l := range s.Listeners {
			addConditions(s.Name+"."+l.Name, l.Conditions)
			add("%s.%s routes=%d", s.Name, l.Name, l.AttachedRoutes)
			add("%s.%s kinds=%d", s.Name, l.Name, len(l.SupportedKinds))
		}

		for _, p := range s.Parents {
			addConditions(s.Name+">"+p.ParentRef.Name, p.Conditions)
		}

		for _, a := range s.Ancestors {
			addConditions(s.Name+">"+a.AncestorRef.Name, a.Conditions)
		}

		if s.Kind == kindGateway {
			add("%s sets=%d", s.Name, *s.AttachedListenerSets)
			add("%s addresses=%v", s.Name, s.Addresses)
		}
	}

	for _, w := range translation.Warnings {
		add("warning %s %s", w.Object, w.Path)
	}

	for _, l := range translation.Spec.Listeners {
		add("listener %s %s", l.Name, l.Addr)
	}

	addBackends := func(name string, backends []gateway.Backend) {
		add("route %s", name)
		for _, b := range backends {
			switch {
			case b.Invalid != "":
				add("route %s invalid", name)
			case b.TLS != nil:
				add("route %s tls %s client=%t", name, b.TLS.ServerName, b.TLS.Certificate != nil)
			default:
				add("route %s plain %s", name, b.Service)
			}
		}
	}

	for _, r := range translation.Spec.Routes {
		addBackends(r.Name, r.Backends)
	}

	for _, r := range translation.Spec.Streams {
		addBackends(r.Name, r.Backends)
	}

	slices.Sort(lines)
	return lines
}

// expectFacts wants each fact among the lines of describe. For one that begins with "!", no line may begin with the
// rest.
func expectFacts(t *testing.T, translation *Translation, facts ...string) {
	t.Helper()
	lines := describe(translation)
	for _, fact := range facts {
		prefix, isNegated := strings.CutPrefix(fact, "!")
		if isNegated && slices.ContainsFunc(lines, func(line string) bool { return strings.HasPrefix(line, prefix) }) ||
			!isNegated && !slices.Contains(lines, fact) {
			t.Errorf("want %s", fact)
		}
	}

	if t.Failed() {
		t.Logf("got:\n%s\n%v", strings.Join(lines, "\n"), translation.Warnings)
	}
}

// testbed is a gateway with a controller, a client and backends, on a network in memory.
type testbed struct {
	*Controller
	t       *testing.T
	net     *memnet.Net
	gateway *gateway.Gateway
	client  *http.Transport
	hosts   int
}

func newTestbed(t *testing.T, options Options) *testbed {
	b := &testbed{t: t, net: memnet.New(memnet.Config{})}
	options.ClassName, options.Advertise = "ours", []string{"gateway.example.com"}
	b.gateway = must(gateway.Open(gateway.Config{Network: b.net.Host("gateway")}))

	b.Controller = must(NewController(Config{Gateway: b.gateway, Options: options}))
	client := b.net.Host("client")
	b.client = &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			_, port, _ := net.SplitHostPort(address)
			return client.DialContext(ctx, network, "gateway:"+port)
		},
	}

	t.Cleanup(func() {
		b.Close()
		b.gateway.Close()
		b.net.Close()
	})

	return b
}

// startService starts endpoints that answer with the service's name, and tell the rest in headers.
func (b *testbed) startService(key string, endpoints int, config *tls.Config) clusterparts.Service {
	service := newService(key)
	slice := &clusterparts.EndpointSlice{
		Namespace: service.Namespace, Name: service.Name, Service: service.Name,
		Ports: []clusterparts.EndpointPort{{Name: "http", Port: 8080}},
	}
	for range endpoints {
		b.hosts++
		host := b.net.Host(fmt.Sprint("pod", b.hosts))

		listener := must(host.Listen(b.t.Context(), "tcp", ":8080"))
		if config != nil {
			listener = tls.NewListener(listener, config)
		}

		server := &http.Server{ErrorLog: slog.NewLogLogger(slog.DiscardHandler, 0),
			Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Endpoint", host.Name())
				w.Header().Set("Request", r.Method+" "+r.Host+r.RequestURI)
				fmt.Fprint(w, service.Name)
			})}

		go server.Serve(listener)
		b.t.Cleanup(func() { server.Close() })

		slice.Endpoints = append(slice.Endpoints, clusterparts.Endpoint{Addr: host.Addr(), Ready: true, Serving: true})
	}

	service.Slices = []*clusterparts.EndpointSlice{slice}
	if err := b.SetService(service); err != nil {
		b.t.Fatal(err)
	}

	return service
}

func (b *testbed) startServices(names ...string) {
	for _, name := range names {
		b.startService("default/"+name, 1, nil)
	}
}

func (b *testbed) apply(text string) {
	b.t.Helper()
	for _, o := range decodeAll(text) {
		if err := b.SetObject(o); err != nil {
			b.t.Fatal(err)
		}
	}
	if err := b.Sync(0); err != nil {
		b.t.Fatal(err)
	}
}

// send takes "[METHOD] URL [Name:value ...]", with "+" for a space in a value. The answer is the service's name, or
// else the status code or "error".
func (b *testbed) send(line string) (answer string, response *http.Response) {
	fields := strings.Fields(line)
	if strings.Contains(fields[0], "://") {
		fields = append([]string{"GET"}, fields...)
	}

	request := must(http.NewRequestWithContext(b.t.Context(), fields[0], fields[1], nil))
	for _, header := range fields[2:] {
		name, value, _ := strings.Cut(header, ":")
		request.Header.Add(name, strings.ReplaceAll(value, "+", " "))
		if name == "Host" {
			request.Host = value
		}
	}

	response, err := b.client.RoundTrip(request)
	if err != nil {
		return "error", &http.Response{}
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusOK {
		return fmt.Sprint(response.StatusCode), response
	}

	return string(must(io.ReadAll(response.Body))), response
}

// expectAnswers takes lines "request => answer".
func (b *testbed) expectAnswers(lines ...string) {
	b.t.Helper()
	for _, line := range lines {
		request, want, _ := strings.Cut(line, " => ")
		if got, _ := b.send(request); got != want {
			b.t.Errorf("%s: got %s, want %s", request, got, want)
		}
	}
}

func (b *testbed) trustAuthority() {
	b.client.TLSClientConfig = &tls.Config{RootCAs: authority().Pool()}
}

func (b *testbed) expectFacts(facts ...string) {
	b.t.Helper()
	expectFacts(b.t, &Translation{Statuses: must(clusterparts.Collect(b.t.Context(), b.Watch)), Warnings: b.Warnings()},
		facts...)
}
