package crd

import (
	"strings"
	"time"

	apiextensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	metatable "k8s.io/apimachinery/pkg/api/meta/table"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

func addColumns(t *kube.Type, columns []apiextensionsv1.CustomResourceColumnDefinition) {
	if len(columns) == 0 {
		return
	}

	paths := make([]jsonPath, len(columns))
	t.Columns = []metav1.TableColumnDefinition{{Name: "Name", Type: "string", Format: "name"}}
	for i, c := range columns {
		paths[i], _ = parseJSONPath(c.JSONPath) // its author has got a warning
		t.Columns = append(t.Columns, metav1.TableColumnDefinition{
			Name:        c.Name,
			Type:        c.Type,
			Format:      c.Format,
			Description: c.Description,
			Priority:    c.Priority,
		})
	}

	t.Cells = func(o *kube.Object) []any {
		cells := []any{o.GetName()}
		for i, path := range paths {
			cells = append(cells, cellOf(columns[i].Type, path.findFirst(o.Object)))
		}
		return cells
	}
}

// cellOf returns nil for a value of another type than its column.
func cellOf(columnType string, value any) any {
	if columnType == "string" && value != nil {
		return textOf(value)
	}

	switch v := value.(type) {
	case string:
		if at, err := time.Parse(time.RFC3339, v); columnType == "date" && err == nil {
			return metatable.ConvertToHumanReadableDateType(metav1.NewTime(at))
		}
	case bool:
		if columnType == "boolean" {
			return v
		}
	case int64, float64:
		if columnType == "integer" || columnType == "number" {
			return v
		}
	}

	return nil
}

func textOf(value any) string {
	if text, isText := value.(string); isText || value == nil {
		return text
	}
	return string(kube.Encode(value))
}

func addFields(t *kube.Type, selectable []apiextensionsv1.SelectableField) {
	t.Fields = func(o *kube.Object) map[string]string {
		values := make(map[string]string, len(selectable))
		for _, f := range selectable {
			values[strings.TrimPrefix(f.JSONPath, ".")] = textOf(kube.Field[any](o, splitPath(f.JSONPath)...))
		}
		return values
	}
}
