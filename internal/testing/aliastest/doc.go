// Package aliastest shows that a setter or a Config keeps none of its caller's maps, slices and pointers.
//
//	pod := aliastest.Fill(clusterparts.Pod{Namespace: "a", Name: "b"}, seed, clusterparts.Pod.Validate)
//	want := aliastest.Clone(pod)
//	tracker.SetPod(pod)
//
//	if paths := aliastest.Shared(tracker, pod); len(paths) > 0 {
//		t.Errorf("the tracker keeps %v", paths)
//	}
//
//	aliastest.Mutate(pod)
//	// The tracker must still behave as it does for want.
//
// The functions follow what a caller can edit: exported fields, the elements of maps, slices and arrays, the contents
// of an any, and pointers to data. They leave handles alone: functions, channels, interfaces with methods, and pointers
// to structs without exported fields, such as a *slog.Logger. A struct that can be decoded into, such as a Selector, is
// data although its fields are private. Only the first argument of Shared may have cycles.
package aliastest

import (
	"encoding"
	"encoding/json"
	"reflect"
)

// exportedFields returns the exported fields of the struct v by name, in their order.
func exportedFields(v reflect.Value) (names []string, fields []reflect.Value) {
	for field, value := range v.Fields() {
		if field.IsExported() {
			names = append(names, field.Name)
			fields = append(fields, value)
		}
	}
	return names, fields
}

// isOpaque reports whether t is a struct without exported fields.
func isOpaque(t reflect.Type) bool {
	if t.Kind() != reflect.Struct {
		return false
	}

	names, _ := exportedFields(reflect.Zero(t))
	return len(names) == 0
}

// isHandle reports whether values of t are meant to be shared.
func isHandle(t reflect.Type) bool {
	switch t.Kind() {
	case reflect.Func, reflect.Chan, reflect.UnsafePointer:
		return true
	case reflect.Interface:
		return t.NumMethod() > 0
	case reflect.Pointer:
		isDecodable := t.Implements(reflect.TypeFor[json.Unmarshaler]()) ||
			t.Implements(reflect.TypeFor[encoding.TextUnmarshaler]())
		return isOpaque(t.Elem()) && !isDecodable
	}
	return false
}

// addressable returns a shallow copy of v that can be set.
func addressable(v reflect.Value) reflect.Value {
	copied := reflect.New(v.Type()).Elem()
	copied.Set(v)
	return copied
}
