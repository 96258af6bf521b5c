package validation

import (
	"errors"
	"reflect"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// standInError is the error of a decoder whose values must not be skipped. It has the text and the faults of the
// original error.
type standInError struct {
	error
	manifest.Joined
	standIn any
}

// WithStandIn attaches to err, which is from [FieldErrors.Err], the value that readers use in place of the value that
// did not decode. It is for the types whose absence allows more than their presence, such as network policies.
func WithStandIn(err error, standIn any) error {
	joined, ok := err.(manifest.Joined) //nolint:errorlint // only the top of the tree has all faults
	if !ok {
		return err
	}
	return &standInError{err, joined, standIn}
}

// UseStandIn stores the stand-in of err through the pointer into, and reports whether it did. The stand-in of a field
// does not replace the value that contains the field.
func UseStandIn(err error, into any) bool {
	found, ok := errors.AsType[*standInError](err)
	if !ok {
		return false
	}

	standIn := reflect.ValueOf(found.standIn)
	for v := reflect.ValueOf(into); v.Kind() == reflect.Pointer && !v.IsNil(); v = v.Elem() {
		if v.Type().Elem() == standIn.Type() {
			v.Elem().Set(standIn)
			return true
		}
	}

	return false
}
