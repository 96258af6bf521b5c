package conformance

import (
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/clusterparts/clusterparts/internal/routespec"
)

// skeletonOf returns an object with all objects and lists of a schema down to a depth, and no other values.
func skeletonOf(schema map[string]any, depth int) any {
	switch {
	case depth < 0:
		return nil
	case schema["type"] == "array":
		if element := skeletonOf(field[map[string]any](schema, "items"), depth); element != nil {
			return []any{element}
		}
	case schema["type"] == "object":
		members := map[string]any{}
		for name := range field[map[string]any](schema, "properties") {
			if member := skeletonOf(field[map[string]any](schema, "properties", name), depth-1); member != nil {
				members[name] = member
			}
		}
		return members
	}

	return nil
}

func TestDefaultsAreThoseOfThePublishedDefinitions(t *testing.T) {
	for _, crd := range readCRDs(t) {
		require.Equal(t, routespec.BundleVersion, crd.GetAnnotations()["gateway.networking.k8s.io/bundle-version"])
		require.Equal(t, routespec.Channel, crd.GetAnnotations()["gateway.networking.k8s.io/channel"])

		k := kindOfCRD(crd)
		// The gateway keeps its own default for the attempts of a retry.
		delete(field[map[string]any](k.schema, "properties", "spec", "properties", "rules", "items", "properties",
			"retry", "properties", "attempts"), "default")

		for depth := range 10 {
			want := skeletonOf(k.schema, depth).(map[string]any)
			got := runtime.DeepCopyJSON(want)

			setSchemaDefaults(want, k.schema)
			routespec.PublishedDefaults(k.name, "spec")(got)
			routespec.PublishedDefaults(k.name, "status")(got)
			require.Equal(t, want, got, "%s down to depth %d", k.name, depth)
		}
	}
}
