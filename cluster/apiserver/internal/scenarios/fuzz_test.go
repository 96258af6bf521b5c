package scenarios

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	apiextensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"sigs.k8s.io/randfill"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/builtin"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
)

// fuzzedServer serves dry runs, so each input meets the same objects, and a failure can be repeated.
func fuzzedServer(f *testing.F) func(t *testing.T, method, target, media, accept string, body []byte) {
	c := servertest.Start(f, servertest.Config{
		Cluster: cluster.LocalConfig{Node: cluster.Config{Failover: 20 * time.Minute}},
		Server:  func(cfg *apiserver.Config) { cfg.Logger = slog.New(slog.DiscardHandler) },
	})
	c.Do("POST", appsNS+"deployments", plainDeployment("a", 0, ""))
	c.Do("POST", coreNS+"services", "{metadata: {name: a}, spec: {ports: [{port: 80}]}}")
	c.Do("POST", coreNS+"pods",
		"{metadata: {name: a}, spec: {nodeSelector: {a: b}, containers: [{name: a, image: a}]}}")
	c.Do("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", fuzzedDefinition)
	c.Do("POST", "/apis/x.example/v1/things", "{apiVersion: x.example/v1, kind: Thing, metadata: {name: a}}")

	return func(t *testing.T, method, target, media, accept string, body []byte) {
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond) // for watches; a timeout is no failure
		defer cancel()

		r, err := http.NewRequestWithContext(ctx, method, "https://api/"+target, bytes.NewReader(body))
		if err != nil {
			return
		}

		r.TLS, r.Header, r.URL.RawQuery = &tls.ConnectionState{}, c.With("Content-Type", media).With("Accept",
			accept).Header, "dryRun=All&"+r.URL.RawQuery
		answer := httptest.NewRecorder()
		c.Server.Handler().ServeHTTP(answer, r)

		first, _, _ := bytes.Cut(answer.Body.Bytes(), []byte("\n"))
		if answer.Code == 500 ||
			answer.Header().Get("Content-Type") == "application/json" && len(first) > 0 && !json.Valid(first) {
			t.Errorf("%s %s %.3000q: %d %.3000s", method, target, body, answer.Code, answer.Body)
		}
	}
}

const fuzzedDefinition = `{"metadata":{"name":"things.x.example"},"spec":{"group":"x.example","scope":"Cluster","names":{"kind":"Thing","plural":"things"},"versions":[{"name":"v1",
 "served":true,"storage":true,"subresources":{"status":{},"scale":{"specReplicasPath":".spec.r","statusReplicasPath":".status.r"}},
 "schema":{"openAPIV3Schema":{"type":"object","x-kubernetes-preserve-unknown-fields":true}}}]}}`

func FuzzRequests(f *testing.F) {
	const asTable = "application/json;as=Table;g=meta.k8s.io;v=v1"
	for _, object := range []string{
		appsNS + "deployments/a", coreNS + "services/a", coreNS + "pods/a", "/api/v1/nodes/n1",
		"/apis/x.example/v1/things/a",
	} {
		object = object[1:]
		f.Add("GET", object[:strings.LastIndex(object, "/")]+
			"?limit=1&labelSelector=a!%3Db&fieldSelector=metadata.name%3Da&watch=0", "", asTable, []byte(nil))
		f.Add("PUT", object, "application/yaml", "", []byte(plainDeployment("a", 1, "")))
		f.Add("PATCH", object+"?fieldManager=m&force=1", "application/apply-patch+yaml",
			"", []byte(plainDeployment("a", 1, "")))
		f.Add("PATCH", object+"/status", "application/strategic-merge-patch+json", asTable,
			[]byte(`{"status":{"conditions":[{"type":"A","$patch":"delete"}]}}`))
		f.Add("PATCH", object+"/scale", "application/merge-patch+json", "", []byte(`{"spec":{"replicas":1}}`))
		f.Add("PATCH", object, "application/merge-patch+json", asTable, []byte(`{"spec":null,"metadata":null}`))
		f.Add("PATCH", object, "application/json-patch+json",
			"application/yaml", []byte(`[{"op":"copy","from":"/kind","path":"/metadata"}]`))
		f.Add("DELETE", object+"?gracePeriodSeconds=1", "application/vnd.kubernetes.protobuf",
			"", []byte("k8s\x00\x12\x02\x08\x01"))
	}

	f.Add("PUT", "apis/apiextensions.k8s.io/v1/customresourcedefinitions/things.x.example", "application/json",
		"", []byte(fuzzedDefinition))
	send := fuzzedServer(f)
	f.Fuzz(send)
}

// FuzzObjects gets past the decoder, with random values of each built-in kind.
func FuzzObjects(f *testing.F) {
	catalog := builtin.NewCatalog()
	for i := range 4 * len(catalog) {
		f.Add(uint16(i), int64(i))
	}

	send := fuzzedServer(f)
	words := []string{"", "", "a", "a", "a.example/b", "/a", "Always", "TCP", "10.0.0.1", "*", "50%"}
	f.Fuzz(func(t *testing.T, kind uint16, seed int64) {
		k := catalog[int(kind)%len(catalog)]
		value := k.New()
		randfill.NewWithSeed(seed).NilChance(0.55+float64(uint64(seed)%4)*0.15).NumElements(0, 2).MaxDepth(12).Funcs(
			func(m *metav1.ObjectMeta, _ randfill.Continue) {
				m.Name = "b"
			}, func(*metav1.TypeMeta, randfill.Continue) {},
			func(*runtime.RawExtension, randfill.Continue) {}, func(*apiextensionsv1.JSON, randfill.Continue) {},
			func(s *string, c randfill.Continue) {
				*s = words[c.Intn(len(words))]
			}, func(n *int32, c randfill.Continue) { *n = c.Int31n(5) - 1 },
		).Fill(value)

		target := strings.Replace("apis/"+k.GroupVersion().String(), "apis/v1", "api/v1", 1)
		if k.Namespaced {
			target += "/namespaces/default"
		}

		send(t, "POST", target+"/"+k.Plural, "application/json",
			"application/json;as=Table;g=meta.k8s.io;v=v1", kube.Encode(value))
	})
}
