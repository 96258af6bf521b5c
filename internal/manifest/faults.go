package manifest

import (
	"errors"
	"fmt"
	"slices"
)

// Fault is one error in an object. Path is the field, as in "spec.ports[0].port", or empty for the whole object.
type Fault struct{ Path, Reason string }

// UnknownField begins the Reason of a fault whose Path is a field that the decoder does not know.
const UnknownField = "unknown field"

func (f Fault) String() string {
	if f.Path == "" {
		return f.Reason
	}
	return f.Path + ": " + f.Reason
}

// Under returns the fault with its path prefixed by path.
func (f Fault) Under(path string) Fault {
	return Fault{path + pathSuffix(f.Path), f.Reason}
}

func pathSuffix(path string) string {
	if path == "" || path[0] == '[' {
		return path
	}
	return "." + path
}

// Faults collects the faults of one object. The parts use it through validation.FieldErrors. It is defined here because
// the root package needs it too, and package validation imports the root package.
//
// Add and Addf are not inlined: they have hundreds of callers, and run only for invalid input.
type Faults []Fault

// Add records that the field at path is invalid, and why. An empty path means the whole object.
//
//go:noinline
func (fs *Faults) Add(path, reason string) { *fs = append(*fs, Fault{path, reason}) }

// Addf is Add with a formatted reason.
//
//go:noinline
func (fs *Faults) Addf(path, format string, args ...any) { fs.Add(path, fmt.Sprintf(format, args...)) }

// Check is Add, unless reason is empty.
func (fs *Faults) Check(path, reason string) {
	if reason != "" {
		fs.Add(path, reason)
	}
}

// Join converts each fault with toError and joins the results like [errors.Join]. It returns nil if there is no fault.
// When an UnmarshalJSON method returns the error, [Decode] reports each fault with its full path in the enclosing
// object.
func (fs Faults) Join(toError func(path, reason string) error) error {
	if len(fs) == 0 {
		return nil
	}
	joined := &joinedFaults{faults: slices.Clone(fs)}
	for _, f := range fs {
		joined.errs = append(joined.errs, toError(f.Path, f.Reason))
	}
	return joined
}

type joinedFaults struct {
	faults []Fault
	errs   []error // one per fault
}

func (e *joinedFaults) Error() string   { return errors.Join(e.errs...).Error() }
func (e *joinedFaults) Unwrap() []error { return e.errs }

// Faults returns the faults that were joined.
func (e *joinedFaults) Faults() []Fault { return e.faults }
