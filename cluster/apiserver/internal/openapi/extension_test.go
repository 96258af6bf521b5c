package openapi

import (
	"testing"

	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

func TestAFragmentHasOnlyItsOwnVersion(t *testing.T) {
	version := schema.GroupVersion{Group: "a.example", Version: "v1"}
	read := func(definitions string) (*Fragment, error) {
		return ReadFragment(version, []byte(`{
			"parameters": {"body": {"name": "body", "in": "body", "schema": {"$ref": "#/definitions/A"}}},
			"paths": {"/api/v1/pods": {}, "/apis/a.example/v10/as": {}, "/apis/a.example/v1/as": {"parameters": [{"$ref": "#/parameters/body"}]}},
			"definitions": {"Unused": {"type": "object"}, `+definitions+`}}`))
	}

	f, err := read(`"A": {"type": "object", "properties": {"next": {"$ref": "#/definitions/A"}},
		"x-kubernetes-group-version-kind": [{"group": "", "version": "v1", "kind": "Pod"}]}`)
	if err != nil {
		t.Fatal(err)
	}

	const want = `[{"/apis/a.example/v1/as":{"parameters":[{"in":"body","name":"body","schema":{"$ref":"#/definitions/A"}}]}},` +
		`{"A":{"properties":{"next":{"$ref":"#/definitions/A"}},"type":"object"}}]`
	if got := string(kube.Encode([]any{f.paths, f.definitions})); got != want {
		t.Errorf("the fragment is\n%s; want\n%s", got, want)
	}

	for _, broken := range []string{
		`"A": {"type": "object", "properties": {"b": {"$ref": "#/definitions/Missing"}}}`,
		`"A": {"type": "array"}`,
		`"A": {"type": "object", "nullable": true}`,
	} {
		if _, err := read(broken); err == nil {
			t.Errorf("%s is accepted", broken)
		}
	}
}

// Whatever an extension server sends, the merged document must still reach the clients.
func FuzzFragments(f *testing.F) {
	f.Add([]byte(`{"paths": {"/apis/a.example/v1/as": {"parameters": [{"$ref": "#/parameters/a"}]}},
		"parameters": {"a": {"name": "body", "in": "body", "schema": {"$ref": "#/definitions/A"}}}, "definitions": {"A": {"type": "object"}}}`))
	f.Add([]byte(`{"paths": {"/apis/a.example/v1/": {"$ref": "#/parameters/a"}}, "parameters": {"a": {"$ref": "#/parameters/a"}}}`))
	f.Add([]byte(`{"paths": [], "definitions": null}`))

	f.Fuzz(func(t *testing.T, document []byte) {
		fragment, err := ReadFragment(schema.GroupVersion{Group: "a.example", Version: "v1"}, document)
		if err != nil {
			return
		}

		merged, err := encodeDocument(nil, forV2, Extension{V2: fragment})
		if err == nil {
			_, err = toProtobuf(merged)
		}
		if err != nil {
			t.Fatal(err)
		}
	})
}
