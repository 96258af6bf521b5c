package openapi

import (
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"k8s.io/kube-openapi/pkg/validation/spec"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/builtin"
)

var published = flag.String("published", "",
	"api/openapi-spec/v3 in the source of Kubernetes, of the version of k8s.io/api")

func readSchemas(t *testing.T, data []byte, err error) map[string]spec.Schema {
	var document struct {
		Components struct{ Schemas map[string]spec.Schema }
	}
	if err != nil {
		t.Fatal(err)
	}

	if err := json.Unmarshal(data, &document); err != nil {
		t.Fatal(err)
	}

	return document.Components.Schemas
}

// shapeOf is all that decides how a value is decoded and merged, without the members of a struct.
func shapeOf(s spec.Schema, all map[string]spec.Schema) string {
	shape := fmt.Sprintln(s.Type, s.Format, targetOf(s), len(s.OneOf), slices.Sorted(maps.Keys(s.Properties)),
		s.Extensions[mapTypeExtension],
		s.Extensions["x-kubernetes-patch-strategy"], s.Extensions["x-kubernetes-patch-merge-key"])
	if s.AdditionalProperties != nil {
		shape += shapeOf(*s.AdditionalProperties.Schema, all)
	}

	if s.Items != nil {
		shape += fmt.Sprintln(cmp.Or(s.Extensions[listTypeExtension], "atomic"), shapeOf(*s.Items.Schema, all))
		keys, _ := s.Extensions.GetStringSlice(listKeysExtension)
		for _, key := range keys {
			shape += fmt.Sprintln(key, all[targetOf(*s.Items.Schema)].Properties[key].Default)
		}
	}

	return shape
}

func targetOf(s spec.Schema) string {
	return strings.TrimPrefix(append(s.AllOf, s)[0].Ref.String(), "#/components/schemas/")
}

func TestAsPublished(t *testing.T) {
	if *published == "" {
		t.Skip("nightly: it needs -published")
	}

	catalog, theirs, roots := builtin.NewCatalog(), map[string]spec.Schema{}, map[string]bool{}
	for _, kind := range catalog {
		roots[rootOf(kind)] = true
	}

	for root := range roots {
		data, err := os.ReadFile(filepath.Join(*published, strings.ReplaceAll(root, "/", "__")+"_openapi.json"))
		maps.Copy(theirs, readSchemas(t, data, err))
	}

	data, err := encodeDocument(catalog, forV3)
	ours := readSchemas(t, data, err)
	compare := func(name string, a, b spec.Schema) {
		if got, want := shapeOf(a, ours), shapeOf(b, theirs); got != want {
			t.Errorf("%s is %q; published is %q", name, got, want)
		}
	}

	for name, model := range ours {
		compare(name, model, theirs[name])
		for member, s := range model.Properties {
			compare(name+"."+member, s, theirs[name].Properties[member])
		}
		for _, member := range model.Required {
			if !slices.Contains(theirs[name].Required, member) {
				t.Errorf("%s.%s is optional", name, member)
			}
		}
	}

	t.Log(len(ours), "models")
}
