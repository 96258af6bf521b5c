package podview

import (
	"context"
	"reflect"
	"slices"

	"k8s.io/apimachinery/pkg/api/resource"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// warnOfFractionalBytes finds amounts such as "64m", a typo for "64Mi", in a pod, a template or a claim whose spec is
// new.
func warnOfFractionalBytes(_ context.Context, c *kube.Change) error {
	path, hasPod := c.Type.PodPath()
	isClaim := c.Type.Group == "" && c.Type.Kind == "PersistentVolumeClaim"
	if !hasPod && !isClaim || c.Delete != nil || c.Warnings == nil {
		return nil
	}

	path = append(slices.Clip(path), "spec")
	spec := kube.Field[map[string]any](c.New, path...)
	if c.Old != nil && reflect.DeepEqual(spec, kube.Field[map[string]any](c.Old, path...)) {
		return nil
	}

	at := field.NewPath(path[0], path[1:]...)
	warnOfResources(c.Warnings, at, spec)
	for _, list := range []string{"initContainers", "containers"} {
		containers, _ := spec[list].([]any)
		for i, element := range containers {
			container, _ := element.(map[string]any)
			warnOfResources(c.Warnings, at.Child(list).Index(i), container)
		}
	}

	return nil
}

// warnOfResources has Kubernetes' words.
func warnOfResources(warnings *kube.Warnings, at *field.Path, owner map[string]any) {
	resources, _ := owner["resources"].(map[string]any)
	for _, list := range []string{"limits", "requests"} {
		amounts, _ := resources[list].(map[string]any)
		for _, name := range []string{"memory", "ephemeral-storage", "storage"} {
			text, _ := amounts[name].(string)
			if amount, err := resource.ParseQuantity(text); err == nil && !amount.RoundUp(0) {
				warnings.Addf("%s: fractional byte value %q is invalid, must be an integer",
					at.Child("resources", list).Key(name), text)
			}
		}
	}
}
