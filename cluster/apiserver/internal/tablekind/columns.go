package tablekind

import (
	"fmt"
	"reflect"
	"strings"
	"time"

	metatable "k8s.io/apimachinery/pkg/api/meta/table"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// narrowColumns is how many fields kubectl shows without -o wide.
const narrowColumns = 5

// scalar is a field that a column shows, and a selector can name.
type scalar struct {
	member
	path []string
}

func scalarsOf(t reflect.Type) (all []scalar) {
	t = withoutPointer(t)
	if s := schemaOf(t, nil); isScalar(s) {
		return []scalar{{member{"Value", t, s}, []string{"spec"}}}
	} else if s.Properties == nil {
		return nil
	}

	for _, m := range membersOf(t, nil) {
		if isScalar(m.schema) {
			all = append(all, scalar{m, []string{"spec", m.name}})
		}
	}

	return all
}

// valueIn also gives the zero that JSON has left out.
func (s scalar) valueIn(o *kube.Object) any {
	switch value := kube.Field[any](o, s.path...); {
	case s.goType == durationType && s.schema.Type == "integer":
		return time.Duration(kube.Field[int64](o, s.path...)).String()
	case value != nil:
		return value
	case s.schema.Nullable, s.schema.Type == "string":
		return ""
	case s.schema.Type == "boolean":
		return false
	}

	return 0
}

func takenCell(o *kube.Object) string {
	if taken := kube.Field[int64](o, "status", "taken"); taken > 0 {
		return fmt.Sprint(taken)
	}
	return ""
}

func addColumns(t *kube.Type, rows Rows) {
	scalars := scalarsOf(rows.Type)
	hasPods := rows.StatusPrefix != ""
	t.Columns = []metav1.TableColumnDefinition{{Name: "Name", Type: "string", Format: "name"}}
	if hasPods {
		t.Columns = append(t.Columns, metav1.TableColumnDefinition{Name: "Ready", Type: "string"},
			metav1.TableColumnDefinition{Name: "State", Type: "string"})
		t.ExtraColumns = []kube.ExtraColumn{{Name: "Taken", Cell: takenCell}}
	}

	for i, s := range scalars {
		t.Columns = append(t.Columns, metav1.TableColumnDefinition{
			Name:     s.name,
			Type:     "string",
			Priority: int32(min(i/narrowColumns, 1)),
		})
	}

	t.Columns = append(t.Columns, metav1.TableColumnDefinition{Name: "Age", Type: "string"})
	t.Cells = func(o *kube.Object) []any {
		cells := []any{o.GetName()}
		if hasPods {
			cells = append(cells, fmt.Sprint(kube.Field[int64](o, "status", "ready"),
				"/", kube.Field[int64](o, "status", "replicas")), kube.Field[string](o, "status", "state"))
		}
		for _, s := range scalars {
			cells = append(cells, fmt.Sprintf("%.60s", fmt.Sprint(s.valueIn(o))))
		}
		return append(cells, metatable.ConvertToHumanReadableDateType(o.GetCreationTimestamp()))
	}

	t.Fields = func(o *kube.Object) map[string]string {
		values := make(map[string]string, len(scalars))
		for _, s := range scalars {
			values[strings.Join(s.path, ".")] = fmt.Sprint(s.valueIn(o))
		}
		return values
	}
}
