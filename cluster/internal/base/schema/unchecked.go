package schema

import "github.com/clusterparts/clusterparts/raftstore/table"

// Unchecked returns a table that does not validate. The cluster must be able to bind, stop and release a row that was
// stored under laxer rules, or that it has added to. Where a table's Admit does such work, it validates beforehand.
func Unchecked[T any](store table.Store, prefix string) *table.Table[T] {
	t := table.NewOn[T](store, prefix)
	t.SkipValidation = true
	return t
}
