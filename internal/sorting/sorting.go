// Package sorting sorts with little machine code. The functions of package slices compile a sorting algorithm of about
// 12 kB for each type of slice, and these share one. They give the same order. Above a dozen elements they allocate and
// are slower, so hot paths use package slices. So do sorts of strings, numbers and pointers, whose code is in each
// program anyway.
package sorting

import (
	"iter"
	"sort"
)

// Func is slices.SortFunc.
func Func[E any](s []E, cmp func(a, b E) int) { sortSlice(s, cmp, false) }

// Stable is slices.SortStableFunc.
func Stable[E any](s []E, cmp func(a, b E) int) { sortSlice(s, cmp, true) }

// Collect is slices.SortedFunc.
func Collect[E any](seq iter.Seq[E], cmp func(a, b E) int) (s []E) {
	for e := range seq {
		s = append(s, e)
	}
	Func(s, cmp)
	return s
}

// maxInsertion is the length up to which package slices, too, sorts by insertion.
const maxInsertion = 12

//go:noinline
func sortSlice[E any](s []E, cmp func(a, b E) int, stable bool) {
	if len(s) > maxInsertion {
		sortLong(s, func(i, j int) bool { return cmp(s[i], s[j]) < 0 }, stable)
		return
	}
	for i := range s {
		for j := i; j > 0 && cmp(s[j], s[j-1]) < 0; j-- {
			s[j], s[j-1] = s[j-1], s[j]
		}
	}
}

//go:noinline
func sortLong(s any, less func(i, j int) bool, stable bool) {
	if stable {
		sort.SliceStable(s, less)
	} else {
		sort.Slice(s, less)
	}
}
