package clusterparts

import (
	"errors"
	"strings"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// ErrClosed is reported by every part after Close, possibly wrapped. Compare with errors.Is.
var ErrClosed = errors.New("clusterparts: closed")

// ErrNotWritten marks the error of a write that has changed nothing, and never will. Any other error of a write leaves
// its outcome unknown. Wrap it in a callback's error to say so, and compare with errors.Is.
var ErrNotWritten = errors.New("nothing was written")

// FieldError rejects one invalid value. The part that returns it is still healthy: it keeps the last valid value for
// that key, and [Follow] continues. A value with several invalid fields yields an error that joins one FieldError for
// each.
type FieldError struct {
	Object string // the rejected object: "Service default/web", "raftstore.Config"
	Path   string // the field in Kubernetes' notation: "spec.ports[0].port"; empty for the whole object
	Reason string // what is wrong, and what would be valid
}

// maxRepeatedBytes limits the object and the path in a message. Each of a value's errors repeats them, so one overlong
// name would make the joined message quadratic in the input. Valid names are shorter.
const maxRepeatedBytes = 512

func (e *FieldError) Error() string {
	object := abbreviate(e.Object, maxRepeatedBytes)
	if e.Path == "" {
		return object + ": " + e.Reason
	}
	return object + ": " + abbreviate(e.Path, maxRepeatedBytes) + ": " + e.Reason
}

// abbreviate replaces the middle of a text that has more than limit bytes.
func abbreviate(text string, limit int) string {
	if len(text) <= limit {
		return text
	}
	return strings.ToValidUTF8(text[:limit/2]+"..."+text[len(text)-limit/2:], "")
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
