package builtin

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/duration"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// column is one of a kind's table. Tools such as k9s find columns by Kubernetes' names for them.
type column struct {
	name, cellType string
	isWide         bool
	cell           func(*kube.Object) any
}

func setColumns(t *kube.Type, columns []column) {
	for _, c := range columns {
		definition := metav1.TableColumnDefinition{Name: c.name, Type: c.cellType}
		if c.name == "Name" {
			definition.Format = "name"
		}
		if c.isWide {
			definition.Priority = 1
		}
		t.Columns = append(t.Columns, definition)
	}

	t.Cells = func(o *kube.Object) []any {
		cells := make([]any, len(columns))
		for i, c := range columns {
			cells[i] = c.cell(o)
		}
		return cells
	}
}

const none, unset, unknown = "<none>", "<unset>", "<unknown>"

// wide shows it only with -o wide.
func (c column) wide() column { c.isWide = true; return c }

// or gives a text for empty cells.
func (c column) or(absent string) column {
	cell := c.cell
	c.cell = func(o *kube.Object) any { return cmp.Or(cell(o).(string), absent) }
	return c
}

func computed(name string, cell func(*kube.Object) string) column {
	return column{name: name, cellType: "string", cell: func(o *kube.Object) any { return cell(o) }}
}

func textsAt(o *kube.Object, paths string) (texts []string) {
	for _, value := range valuesAt(o, paths) {
		texts = append(texts, fmt.Sprint(value))
	}
	return texts
}

func firstAt(o *kube.Object, paths string) string { return cmp.Or(textsAt(o, paths)...) }

// itemsAt returns those of a list of objects. Unless member is "", it has that value in them.
func itemsAt(o *kube.Object, paths, member string, value any) (items []*kube.Object) {
	for _, item := range valuesAt(o, paths) {
		if members, _ := item.(map[string]any); member == "" || members[member] == value {
			items = append(items, &kube.Object{Object: members})
		}
	}
	return items
}

func numberAt(o *kube.Object, path string) int64 { n, _ := valueAt(o, path).(int64); return n }

func lengthAt(o *kube.Object, paths string) (n int64) {
	for _, value := range valuesAt(o, paths) {
		items, _ := value.([]any)
		members, _ := value.(map[string]any)
		n += int64(len(items) + len(members))
	}
	return n
}

func timeAt(o *kube.Object, paths string) time.Time {
	t, _ := time.Parse(time.RFC3339, firstAt(o, paths)) // zero if there is none
	return t
}

// conditionOf returns its status, or "".
func conditionOf(o *kube.Object, conditionType string) string {
	return kube.Field[string](cmp.Or(itemsAt(o, "status.conditions.*", "type", conditionType)...), "status")
}

func joined(name, separator, paths string) column {
	return computed(name, func(o *kube.Object) string { return strings.Join(textsAt(o, paths), separator) })
}

func text(name, paths string) column { return joined(name, ",", paths) }

func number(name, path string) column {
	return column{name: name, cellType: "integer", cell: func(o *kube.Object) any { return numberAt(o, path) }}
}

func length(name, paths string) column {
	return column{name: name, cellType: "integer", cell: func(o *kube.Object) any { return lengthAt(o, paths) }}
}

func boolean(name, path string) column {
	return column{name: name, cellType: "boolean", cell: func(o *kube.Object) any { return valueAt(o, path) == true }}
}

func since(name, paths string) column {
	return computed(name, func(o *kube.Object) string {
		if t := timeAt(o, paths); !t.IsZero() {
			return duration.HumanDuration(time.Since(t))
		}
		return ""
	})
}

func selector(name, path string) column {
	return computed(name, func(o *kube.Object) string {
		return metav1.FormatLabelSelector(typedValue[metav1.LabelSelector](valueAt(o, path)))
	})
}

func labelSet(name, path string) column {
	return computed(name, func(o *kube.Object) string {
		set, _, _ := unstructured.NestedStringMap(o.Object, strings.Split(path, ".")...)
		return labels.FormatLabels(set)
	})
}

func firstFew(name, paths string) column {
	return computed(name, func(o *kube.Object) string {
		texts := textsAt(o, paths)
		return abridge(texts, len(texts))
	})
}

const maxShown = 3

func abridge(first []string, total int) string {
	if total > maxShown {
		return fmt.Sprintf("%s + %d more...", strings.Join(first[:maxShown], ","), total-maxShown)
	}
	return strings.Join(first, ",")
}
