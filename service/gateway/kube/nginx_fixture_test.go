package kube

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// annotated adds annotations, given as "name=value", to a document. A name without "/" is one of ingress-nginx.
func annotated(document string, annotations ...string) string {
	all := map[string]string{}
	for _, annotation := range annotations {
		name, value, _ := strings.Cut(annotation, "=")
		if !strings.Contains(name, "/") {
			name = nginxPrefix + name
		}
		all[name] = value
	}

	return strings.Replace(document, "metadata: {",
		fmt.Sprintf("metadata: {annotations: %s, ", must(json.Marshal(all))), 1)
}

// ingressOf takes "name [@year]", and "host Type /path service".
func ingressOf(id, rule string, annotations ...string) string {
	f := strings.Fields(rule)
	return annotated(document("Ingress "+id,
		"rules: ["+hostRule(f[0], fmt.Sprintf("%s '%s' %s", f[1], f[2], f[3]))+"]"), annotations...)
}

func withTLS(ingress, secret string) string {
	return strings.Replace(ingress, "spec: {", "spec: {tls: [{secretName: "+secret+"}], ", 1)
}

func dataDocument(kind, name string, data map[string]string) string {
	field := map[string]string{kindSecret: "stringData", kindConfigMap: "data"}[kind]
	return fmt.Sprintf("\n---\n{apiVersion: v1, kind: %s, metadata: {name: %s}, %s: %s}",
		kind, name, field, must(json.Marshal(data)))
}

// passwordDocument has the user "ann" with the password "pw", whose header is annLogin.
var passwordDocument = dataDocument(kindSecret, "users", map[string]string{
	"auth": "# staff\nann:$apr1$salt$dIQSC7CZVMfwYUarWFsjy0:Ann\r\n",
})

const annLogin = "Authorization:Basic+YW5uOnB3"

func authorityDocument() string {
	bundle, _, err := authority().PEM()
	return dataDocument(kindSecret, "ca", map[string]string{"ca.crt": string(must(bundle, err))})
}

// newNginxTestbed has the services a, b and c, and "echo" and "login" as described below.
func newNginxTestbed(t *testing.T, options Options) *testbed {
	options.IngressListeners = []gateway.Listener{{Addr: ":80"}, {Addr: ":443", Protocol: gateway.HTTPS}}
	b := newTestbed(t, options)
	b.startServices("a", "b", "c")
	b.trustAuthority()

	// It answers with the headers that the path names, or with the length and the body.
	b.startHandler("echo", func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			fmt.Fprint(w, r.ContentLength, " ", string(must(io.ReadAll(r.Body))))
			return
		}
		fmt.Fprint(w, strings.Join(r.Header.Values(r.URL.Path[1:]), "|"))
	})

	// It admits who has the header Token.
	b.startHandler("login", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("User", r.Host+r.RequestURI+" "+r.Header.Get("X-Original-Method")+" "+
			r.Header.Get("X-Original-Url"))
		if r.Header.Get("Token") == "" {
			w.WriteHeader(http.StatusUnauthorized)
		}
	})

	return b
}

// startHandler starts a service with one endpoint, on a host of the same name.
func (b *testbed) startHandler(name string, handler http.HandlerFunc) {
	host := b.net.Host(name)
	server := &http.Server{Handler: handler, Protocols: new(http.Protocols)}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	go server.Serve(must(host.Listen(b.t.Context(), "tcp", ":8080")))
	b.t.Cleanup(func() { server.Close() })

	service := newService("default/" + name)
	service.Slices = []*clusterparts.EndpointSlice{{
		Namespace: "default", Name: name, Service: name, Ports: []clusterparts.EndpointPort{{Name: "http", Port: 8080}},
		Endpoints: []clusterparts.Endpoint{{Addr: host.Addr(), Ready: true, Serving: true}},
	}}
	if err := b.SetService(service); err != nil {
		b.t.Fatal(err)
	}
}

// expectHeader takes lines "request => value".
func (b *testbed) expectHeader(name string, lines ...string) {
	b.t.Helper()
	for _, line := range lines {
		request, want, _ := strings.Cut(line, " => ")
		if answer, response := b.send(request); response.Header.Get(name) != want {
			b.t.Errorf("%s: got %s with %s %q, want %q", request, answer, name, response.Header.Get(name), want)
		}
	}
}
