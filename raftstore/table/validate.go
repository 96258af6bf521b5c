package table

import (
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"sync"
	"unicode/utf8"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/retry"
)

type validator interface{ Validate() error }

// validateValue returns why the table must not store v, or nil.
func (t *tableCore) validateValue(key string, v any) error {
	s := t.values.settings()
	if s.skipsValidation {
		return nil
	}

	return retry.CatchPanic(func() error {
		if own := findValidator(reflect.ValueOf(v)); own != nil {
			if err := own.Validate(); err != nil {
				return err
			}
		}

		w := valueWalk{object: "table " + t.prefix + key, isJSON: !s.encodes, seen: map[reference]bool{}}
		return w.visit(reflect.ValueOf(jsonOperand(v)), false)
	})
}

// findValidator follows pointers and interfaces to the first value with a Validate method. A nil pointer has none.
func findValidator(v reflect.Value) validator {
	for ; v.IsValid(); v = v.Elem() {
		isIndirect := v.Kind() == reflect.Pointer || v.Kind() == reflect.Interface
		if isIndirect && v.IsNil() {
			return nil
		}
		if found, ok := v.Interface().(validator); ok {
			return found
		}
		if !isIndirect {
			return nil
		}
	}

	return nil
}

// jsonOperand returns what json.Marshal gets for v, which is a *T. That is the T, since the methods of *T would change
// the stored form of a program's own type. Some types of the parts have no other form than by such a method.
func jsonOperand(v any) any {
	value := reflect.ValueOf(v).Elem()
	if isOfPart(value.Type()) {
		return v
	}
	return value.Interface()
}

// isOfPart reports whether a type belongs to the root package or to a part. The parts cannot be imported here.
func isOfPart(t reflect.Type) bool {
	below, ok := strings.CutPrefix(t.PkgPath(), rootPackage)
	if !ok {
		return false
	}

	switch below {
	case "", "/dns", "/membership", "/netpolicy", "/netpolicy/zones", "/raftstore", "/raftstore/wal", "/scheduler",
		"/service", "/service/announce", "/service/gateway", "/service/gateway/kube", "/service/proxy":
		return true
	}

	return false
}

var rootPackage = reflect.TypeFor[clusterparts.Labels]().PkgPath()

// holdsPartValue has the result of mayHoldPartValue for each reflect.Type.
var holdsPartValue sync.Map

// mayHoldPartValue spares a program's plain data the walk.
func mayHoldPartValue(t reflect.Type) bool {
	holds, isKnown := holdsPartValue.Load(t)
	if !isKnown {
		holds = leadsToPart(t, map[reflect.Type]bool{})
		holdsPartValue.Store(t, holds)
	}
	return holds.(bool)
}

func leadsToPart(t reflect.Type, seen map[reflect.Type]bool) bool {
	if seen[t] {
		return false
	}
	seen[t] = true

	if isOfPart(t) {
		return true
	}

	switch t.Kind() {
	case reflect.Interface:
		return true
	case reflect.Pointer, reflect.Slice, reflect.Array:
		return leadsToPart(t.Elem(), seen)
	case reflect.Map:
		return leadsToPart(t.Key(), seen) || leadsToPart(t.Elem(), seen)
	case reflect.Struct:
		for i := range t.NumField() {
			if leadsToPart(t.Field(i).Type, seen) {
				return true
			}
		}
	}

	return false
}

// valueWalk searches a row for a value of a part that would come back with another meaning. The walk leaves a
// program's own types alone: one of their fields may be a template that is invalid by itself, or text that was cut.
type valueWalk struct {
	object string
	isJSON bool // the table has no Codec.Encode

	fields []string           // the path to the current value
	depth  int                // in fields and elements
	seen   map[reference]bool // a type that encodes itself may have cycles
}

// reference identifies a pointer, a map or a slice.
type reference struct {
	of      reflect.Type
	address uintptr
	length  int
	inPart  bool
}

// visit checks v and all that it contains. inPart says that v lies within a value of a part.
func (w *valueWalk) visit(v reflect.Value, inPart bool) error {
	if !v.IsValid() || !inPart && !mayHoldPartValue(v.Type()) {
		return nil
	}
	if v.IsZero() || !w.markSeen(v, inPart) {
		return nil
	}

	if isOfPart(v.Type()) {
		inPart = true
		if err := w.checkPartValue(v); err != nil {
			return err
		}
	}

	switch mustFitJSON := inPart && w.isJSON; v.Kind() {
	case reflect.String:
		if mustFitJSON && !utf8.ValidString(v.String()) {
			return w.refuse("has %.40q; must be UTF-8", v.String())
		}
	case reflect.Interface:
		if mustFitJSON && !isJSONTree(v.Interface()) {
			return w.refuse("has a %v, which JSON cannot bring back; set the field after reading", v.Elem().Type())
		}
		return w.visit(v.Elem(), inPart)
	case reflect.Pointer:
		return w.visit(v.Elem(), inPart)
	case reflect.Struct:
		return w.visitFields(v, inPart)
	case reflect.Slice, reflect.Array, reflect.Map:
		return w.visitElements(v, inPart)
	}

	return nil
}

// markSeen reports whether v is met for the first time.
func (w *valueWalk) markSeen(v reflect.Value, inPart bool) bool {
	ref := reference{of: v.Type(), inPart: inPart}
	switch v.Kind() {
	case reflect.Pointer:
		ref.address = v.Pointer()
	case reflect.Map, reflect.Slice:
		ref.address, ref.length = v.Pointer(), v.Len()
	default:
		return true
	}

	if w.seen[ref] {
		return false
	}

	w.seen[ref] = true
	return true
}

func (w *valueWalk) visitFields(v reflect.Value, inPart bool) error {
	for i := range v.NumField() {
		field := v.Type().Field(i)
		lendsFields := field.Anonymous && reflect.Indirect(v.Field(i)).Kind() == reflect.Struct
		if !field.IsExported() && !lendsFields || field.Tag.Get("json") == "-" {
			continue
		}

		w.fields = append(w.fields, field.Name)
		if err := w.descend(v.Field(i), inPart); err != nil {
			return err
		}
		w.fields = w.fields[:len(w.fields)-1]
	}

	return nil
}

func (w *valueWalk) visitElements(v reflect.Value, inPart bool) error {
	if v.Kind() != reflect.Map && v.Type().Elem().Kind() == reflect.Uint8 {
		return nil
	}

	for key, element := range v.Seq2() {
		if err := w.descend(key, inPart); err != nil {
			return err
		}
		if err := w.descend(element, inPart); err != nil {
			return err
		}
	}

	return nil
}

func (w *valueWalk) descend(v reflect.Value, inPart bool) error {
	w.depth++
	defer func() { w.depth-- }()
	return w.visit(v, inPart)
}

// checkPartValue is for the types with a JSON form of their own, which may drop or default what is invalid.
func (w *valueWalk) checkPartValue(v reflect.Value) error {
	if !v.CanInterface() || !reflect.PointerTo(v.Type()).Implements(reflect.TypeFor[json.Marshaler]()) {
		return nil
	}

	value := v.Interface()
	if nested, ok := value.(validator); ok && w.depth > 0 { // the row itself has been validated
		if err := nested.Validate(); err != nil {
			return err
		}
	}
	if !w.isJSON {
		return nil
	}

	// A selector, for one, would be written as {}, which selects everything.
	if _, ok := value.(json.Marshaler); !ok && !v.CanAddr() {
		return w.refuse("has a %v; must have a pointer to it, or JSON loses its contents", v.Type())
	}
	if s, ok := value.(clusterparts.Service); ok && len(s.Slices) > 0 {
		return w.refuse("service %s has Slices, which its JSON leaves out; store them apart", s.Key())
	}

	return nil
}

func (w *valueWalk) refuse(format string, args ...any) error {
	path := strings.Join(w.fields, ".")
	return &clusterparts.FieldError{Object: w.object, Path: path, Reason: fmt.Sprintf(format, args...)}
}

// isJSONTree reports whether v has one of the types that decoding puts into an interface.
func isJSONTree(v any) bool {
	switch v.(type) {
	case bool, float64, string, []any, map[string]any:
		return true
	}
	return false
}

// undecodableError is a refusal by validation that also matches ErrUndecodable.
type undecodableError struct{ error }

func (undecodableError) Is(target error) bool { return target == ErrUndecodable }

// Unwrap has the form of errors.Join, so that a caller who lists joined errors finds each invalid field.
func (e undecodableError) Unwrap() []error { return []error{e.error} }
