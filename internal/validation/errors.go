// Package validation collects the faults of a value, and tracks which values a part has rejected.
package validation

import (
	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
)

// FieldErrors collects the faults of one object, through the methods Add, Addf and Check of [manifest.Faults]. The zero
// value is ready to use.
type FieldErrors struct {
	Object string // for example "Service default/web"; it may be set at any time before Err
	manifest.Faults
}

// Err joins a [*clusterparts.FieldError] for each fault. It returns nil if there is none.
func (e *FieldErrors) Err() error {
	return e.Join(func(path, reason string) error {
		return &clusterparts.FieldError{Object: e.Object, Path: path, Reason: reason}
	})
}
