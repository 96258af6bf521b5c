package builtin

import (
	"strings"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

func valueAt(o *kube.Object, path string) any { return kube.Field[any](o, strings.Split(path, ".")...) }

func isEmpty(value any) bool {
	switch v := value.(type) {
	case []any:
		return len(v) == 0
	case map[string]any:
		return len(v) == 0
	}
	return value == nil || value == ""
}

func typedValue[T any](value any) *T {
	members, _ := value.(map[string]any)
	return kube.As[T](&kube.Object{Object: members})
}

// valuesAt leaves out what is empty. Paths have dots, and "*" for each item of a list; several are separated by spaces.
func valuesAt(o *kube.Object, paths string) (values []any) {
	for path := range strings.FieldsSeq(paths) {
		values = appendValues(values, o.Object, path)
	}
	return values
}

func appendValues(values []any, value any, path string) []any {
	switch step, rest, _ := strings.Cut(path, "."); {
	case isEmpty(value):
	case step == "":
		values = append(values, value)
	case step == "*":
		items, _ := value.([]any)
		for _, item := range items {
			values = appendValues(values, item, rest)
		}
	default:
		members, _ := value.(map[string]any)
		values = appendValues(values, members[step], rest)
	}

	return values
}
