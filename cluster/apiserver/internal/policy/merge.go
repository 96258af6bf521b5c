package policy

import (
	"fmt"
	"slices"
	"strings"

	"sigs.k8s.io/structured-merge-diff/v6/schema"
	"sigs.k8s.io/structured-merge-diff/v6/typed"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/openapi"
)

// mergeConfiguration returns a copy of o with a part of an object merged into it, as server-side apply does.
func mergeConfiguration(t *kube.Type, o *kube.Object, configuration map[string]any) (*kube.Object, error) {
	structure, err := openapi.Structure(t)
	if err != nil {
		return nil, err
	}

	part := &kube.Object{Object: configuration}
	part.SetGroupVersionKind(o.GroupVersionKind())

	patch, err := structure.ObjectToTyped(part)
	if err != nil {
		return nil, fmt.Errorf("invalid ApplyConfiguration: %w", err)
	}

	// Merging would replace such a value whole, and so drop what the policy's author has not thought of.
	if paths := findAtomic(patch.Schema(), patch.TypeRef(), "", configuration); len(paths) > 0 {
		slices.Sort(paths)
		return nil, fmt.Errorf("invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: %s",
			strings.Join(paths, ", "))
	}

	live, err := structure.ObjectToTyped(o, typed.AllowDuplicates)
	if err != nil {
		return nil, fmt.Errorf("reading the object for the ApplyConfiguration: %w", err)
	}

	merged, err := live.Merge(patch)
	if err != nil {
		return nil, fmt.Errorf("merging the ApplyConfiguration: %w", err)
	}

	members, _ := merged.AsValue().Unstructured().(map[string]any)
	return (&kube.Object{Object: members}).DeepCopy(), nil // the result shares values with o
}

// findAtomic returns the paths of the lists and maps within a value that do not merge.
func findAtomic(s *schema.Schema, of schema.TypeRef, path string, value any) (paths []string) {
	atom, _ := s.Resolve(of)
	if items, isList := value.([]any); isList && atom.List != nil {
		if atom.List.ElementRelationship == schema.Atomic {
			return []string{path}
		}

		for i, item := range items {
			paths = append(paths, findAtomic(s, atom.List.ElementType, fmt.Sprintf("%s[%d]", path, i), item)...)
		}
	}

	if members, isMap := value.(map[string]any); isMap && atom.Map != nil {
		if atom.Map.ElementRelationship == schema.Atomic {
			return []string{path}
		}

		for name, member := range members {
			if declared, isDeclared := atom.Map.FindField(name); isDeclared {
				paths = append(paths, findAtomic(s, declared.Type, path+"."+name, member)...)
			}
		}
	}

	return paths
}
