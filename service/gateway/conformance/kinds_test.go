package conformance

import (
	"encoding/base64"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"sigs.k8s.io/yaml"
)

var crdFolder = flag.String("crds", "",
	"folder of the Gateway API's CRDs; default: the experimental channel in the module cache")

// kind describes one resource of the API server. All its versions are taken for the same.
type kind struct {
	group, name, plural string
	versions            []string
	clusterScoped       bool
	schema              map[string]any // OpenAPI; nil for a built-in kind
}

func builtinKinds() []kind {
	v1 := []string{"v1"}
	return []kind{
		{name: "Namespace", plural: "namespaces", versions: v1, clusterScoped: true},
		{name: "Service", plural: "services", versions: v1},
		{name: "Pod", plural: "pods", versions: v1},
		{name: "Secret", plural: "secrets", versions: v1},
		{name: "ConfigMap", plural: "configmaps", versions: v1},
		{group: "apps", name: "Deployment", plural: "deployments", versions: v1},
		{group: "discovery.k8s.io", name: "EndpointSlice", plural: "endpointslices", versions: v1},
		{
			group:         "apiextensions.k8s.io",
			name:          "CustomResourceDefinition",
			plural:        "customresourcedefinitions",
			versions:      v1,
			clusterScoped: true,
		},
	}
}

// readCRDs reads the definitions that the Gateway API publishes. They must be the experimental channel's, since the
// standard one lacks the fields for retries.
func readCRDs(t *testing.T) []*object {
	t.Helper()
	folder := *crdFolder
	if folder == "" {
		out, err := exec.CommandContext(t.Context(), "go", "list", "-m", "-f", "{{.Dir}}",
			"sigs.k8s.io/gateway-api").Output()
		require.NoError(t, err, "asking the go command for the CRDs; -crds names their folder")
		folder = filepath.Join(strings.TrimSpace(string(out)), "config", "crd", "experimental")
	}

	files, err := filepath.Glob(filepath.Join(folder, "gateway.networking.k8s.io_*.yaml"))
	require.NoError(t, err)

	var crds []*object
	for _, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		crd := new(object)
		require.NoError(t, yaml.Unmarshal(text, crd), file)
		if crd.GetKind() == "CustomResourceDefinition" {
			crds = append(crds, crd)
		}
	}

	require.NotEmpty(t, crds, "no CRD in %s", folder)
	return crds
}

func kindOfCRD(crd *object) kind {
	k := kind{
		group:         field[string](crd.Object, "spec", "group"),
		name:          field[string](crd.Object, "spec", "names", "kind"),
		plural:        field[string](crd.Object, "spec", "names", "plural"),
		clusterScoped: field[string](crd.Object, "spec", "scope") == "Cluster",
	}

	for _, version := range field[[]any](crd.Object, "spec", "versions") {
		k.versions = append(k.versions, field[string](version, "name"))
		if field[bool](version, "storage") {
			k.schema = field[map[string]any](version, "schema", "openAPIV3Schema")
		}
	}

	return k
}

// newRESTMapper tells clients what they would learn by discovery.
func newRESTMapper(kinds []kind) meta.RESTMapper {
	mapper := meta.NewDefaultRESTMapper(nil)
	for _, k := range kinds {
		scope := meta.RESTScopeNamespace
		if k.clusterScoped {
			scope = meta.RESTScopeRoot
		}
		for _, version := range k.versions {
			gv := schema.GroupVersion{Group: k.group, Version: version}
			mapper.AddSpecific(gv.WithKind(k.name), gv.WithResource(k.plural), gv.WithResource(strings.ToLower(k.name)),
				scope)
		}
	}

	return mapper
}

// setDefaults sets what an API server sets, as far as a gateway or the suite reads it.
func (k kind) setDefaults(o *object) {
	switch k.name {
	case "Namespace":
		o.SetLabels(labels.Merge(o.GetLabels(), labels.Set{"kubernetes.io/metadata.name": o.GetName()}))
	case "Service":
		setDefaultProtocol(field[[]any](o.Object, "spec", "ports"))
	case "EndpointSlice":
		setDefaultProtocol(field[[]any](o.Object, "ports"))
	case "Secret":
		for name, text := range field[map[string]any](o.Object, "stringData") {
			unstructured.SetNestedField(o.Object, base64.StdEncoding.EncodeToString([]byte(field[string](text))),
				"data", name)
		}
		delete(o.Object, "stringData")
	default:
		setSchemaDefaults(o.Object, k.schema)
	}
}

func setDefaultProtocol(ports []any) {
	for _, port := range ports {
		if port, ok := port.(map[string]any); ok && port["protocol"] == nil {
			port["protocol"] = "TCP"
		}
	}
}

func setSchemaDefaults(value any, schema map[string]any) {
	switch value := value.(type) {
	case map[string]any:
		for name, property := range field[map[string]any](schema, "properties") {
			if fallback := field[any](property, "default"); value[name] == nil && fallback != nil {
				value[name] = runtime.DeepCopyJSONValue(fallback)
			}
			setSchemaDefaults(value[name], field[map[string]any](property))
		}
	case []any:
		for _, element := range value {
			setSchemaDefaults(element, field[map[string]any](schema, "items"))
		}
	}
}

// field returns the value at a path in decoded JSON, or the zero value.
func field[T any](value any, path ...string) T {
	for _, name := range path {
		fields, _ := value.(map[string]any)
		value = fields[name]
	}
	typed, _ := value.(T)
	return typed
}
