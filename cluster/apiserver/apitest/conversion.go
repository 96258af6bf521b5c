package apitest

import (
	"log/slog"
	"reflect"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// addConversions gives definitions the conversion webhooks that kustomize would add to kubebuilder's files. It warns of
// a definition that seems to need a webhook and gets none.
func addConversions(objects []manifest, scheme *runtime.Scheme, log *slog.Logger) {
	for _, o := range objects {
		spec := kube.Field[map[string]any](o.Object, "spec")
		versions, _ := spec["versions"].([]any)
		if o.GetKind() != "CustomResourceDefinition" || spec["conversion"] != nil || len(versions) < 2 {
			continue
		}

		kind := schema.GroupKind{
			Group: kube.Field[string](o.Object, "spec", "group"),
			Kind:  kube.Field[string](o.Object, "spec", "names", "kind"),
		}
		if scheme != nil && hasHub(scheme, kind) {
			spec["conversion"] = map[string]any{"strategy": "Webhook", "webhook": map[string]any{
				"conversionReviewVersions": []any{"v1"},
				"clientConfig":             map[string]any{"service": map[string]any{"path": "/convert"}},
			}}
		} else if haveDifferentSchemas(versions) {
			log.Warn("apitest: the versions of a definition differ, and nothing converts them; "+
				"put the kind's hub into Config.Scheme, or write spec.conversion", "definition", o.GetName())
		}
	}
}

// hasHub reports whether a version of the kind is a conversion.Hub of controller-runtime.
func hasHub(scheme *runtime.Scheme, kind schema.GroupKind) bool {
	hub := reflect.TypeFor[interface{ Hub() }]()
	for known, goType := range scheme.AllKnownTypes() {
		if known.GroupKind() == kind && reflect.PointerTo(goType).Implements(hub) {
			return true
		}
	}
	return false
}

func haveDifferentSchemas(versions []any) bool {
	first, _ := versions[0].(map[string]any)
	for _, version := range versions[1:] {
		if other, _ := version.(map[string]any); !reflect.DeepEqual(first["schema"], other["schema"]) {
			return true
		}
	}
	return false
}
