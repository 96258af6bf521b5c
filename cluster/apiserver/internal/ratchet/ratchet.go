// Package ratchet lets an update keep the faults that its stored object has. A row from Go, or an object that an
// earlier release has accepted, may break today's rules, and must stay editable.
package ratchet

import (
	"regexp"
	"slices"

	"k8s.io/apimachinery/pkg/util/validation/field"
)

// NewFaults removes from faults those that the stored object has too, each as often as the stored object has it.
func NewFaults(faults, stored field.ErrorList) field.ErrorList {
	known := map[string]int{}
	for _, fault := range stored {
		known[identify(fault)]++
	}

	return slices.DeleteFunc(faults, func(fault *field.Error) bool {
		id := identify(fault)
		known[id]--
		return known[id] >= 0
	})
}

var listIndex = regexp.MustCompile(`\[\d+\]`)

// identify leaves out indexes, since a fault moves when another item is put before it.
func identify(fault *field.Error) string {
	return listIndex.ReplaceAllString(fault.Field, "[]") + fault.ErrorBody()
}
