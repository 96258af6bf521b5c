package clusterparts

import (
	"errors"
	"strings"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// ErrClosed is reported by every part after Close, possibly wrapped. Compare with errors.Is.
var ErrClosed = errors.New("clusterparts: closed")

// FieldError rejects one invalid value. The part that returns it is still healthy: it keeps the last valid value for
// that key, and [Follow] continues. A value with several invalid fields yields an error that joins one FieldError for
// each.
type FieldError struct {
	Object string // the rejected object: "Service default/web", "raftstore.Config"
	Path   string // the field in Kubernetes' notation: "spec.ports[0].port"; empty for the whole object
	Reason string // what is wrong, and what would be valid
}

func (e *FieldError) Error() string {
	if e.Path == "" {
		return e.Object + ": " + e.Reason
	}
	return e.Object + ": " + e.Path + ": " + e.Reason
}

// joinFieldErrors returns an error that joins a FieldError for each fault of object, or nil if there is no fault.
func joinFieldErrors(f manifest.Faults, object string) error {
	return f.Join(func(path, reason string) error { return &FieldError{object, path, reason} })
}

// objectName returns the name of an object in errors.
func objectName(kind, key string) string {
	if key == "" || strings.HasSuffix(key, "/") {
		return kind // it has no name
	}
	return kind + " " + key
}
