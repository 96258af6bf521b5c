package rest

import (
	"cmp"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// extraCells has an object's value for each of its type's ExtraColumns.
type extraCells []string

func (c *call) readExtraCells(o *kube.Object) (cells extraCells) {
	for _, column := range c.t.ExtraColumns {
		cells = append(cells, column.Cell(o))
	}
	return cells
}

// addExtraColumns appends the columns in which some row has a value. A table without definitions is a later event of a
// watch, and gets the columns of the first.
func (c *call) addExtraColumns(table *metav1.Table, rows []extraCells) {
	if table.ColumnDefinitions != nil {
		c.extraColumns = nil
		for i, column := range c.t.ExtraColumns {
			if slices.ContainsFunc(rows, func(cells extraCells) bool { return cells[i] != "" }) {
				c.extraColumns = append(c.extraColumns, i)
				definition := metav1.TableColumnDefinition{Name: column.Name, Type: "string"}
				table.ColumnDefinitions = append(slices.Clip(table.ColumnDefinitions), definition)
			}
		}
	}

	for row, cells := range rows {
		for _, i := range c.extraColumns {
			table.Rows[row].Cells = append(table.Rows[row].Cells, cmp.Or(cells[i], "<none>"))
		}
	}
}
