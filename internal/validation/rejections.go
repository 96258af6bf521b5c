package validation

import (
	"log/slog"
	"maps"
)

// Rejections counts the values that a part has rejected, and logs each one once: again only when the reason changes, or
// when the object was valid in between. It is not safe for concurrent use.
type Rejections struct {
	log     *slog.Logger
	message string
	total   uint64
	reasons map[string]string // object to the reason for its last rejection
}

// NewRejections returns an empty record. A rejection is logged as a warning with this message and the attributes
// "object" and "error".
func NewRejections(log *slog.Logger, message string) *Rejections {
	return &Rejections{log: log, message: message, reasons: map[string]string{}}
}

// Record notes the outcome of validating object, for example "Service default/web", and returns err. A nil err means
// that the object is valid.
func (r *Rejections) Record(object string, err error) error {
	if err == nil {
		delete(r.reasons, object)
		return nil
	}

	r.total++
	if reason := err.Error(); r.reasons[object] != reason {
		r.reasons[object] = reason
		//nolint:sloglint // each caller of NewRejections passes a constant
		r.log.Warn(r.message, "object", object, "error", err)
	}

	return err
}

// Forget drops what is known of an object that was deleted.
func (r *Rejections) Forget(object string) { delete(r.reasons, object) }

// Retain forgets each object for which keep is false.
func (r *Rejections) Retain(keep func(object string) bool) {
	maps.DeleteFunc(r.reasons, func(object, _ string) bool { return !keep(object) })
}

// Total is the number of rejections since the record was made.
func (r *Rejections) Total() uint64 { return r.total }

// Len is the number of objects whose last value was rejected.
func (r *Rejections) Len() int { return len(r.reasons) }
