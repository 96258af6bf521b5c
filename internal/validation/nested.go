package validation

import (
	"errors"
	"strings"

	"github.com/clusterparts/clusterparts"
)

// AddErrors takes over the faults in err, which another validation has found in a part of the object. prefix is that
// part's path with a final dot, or empty.
func (e *FieldErrors) AddErrors(prefix string, err error) {
	if joined, ok := err.(interface{ Unwrap() []error }); ok { //nolint:errorlint // it walks the tree itself
		for _, err := range joined.Unwrap() {
			e.AddErrors(prefix, err)
		}
	} else if field, ok := errors.AsType[*clusterparts.FieldError](err); ok {
		e.Add(prefix+field.Path, field.Reason)
	} else if err != nil {
		e.Add(strings.TrimSuffix(prefix, "."), err.Error())
	}
}
