package aliastest

import (
	"net/netip"
	"reflect"
)

// Clone returns a copy of value that Mutate of the original does not change. Nil and empty stay apart, so the copy is
// deeply equal to the original unless that holds a function.
func Clone[T any](value T) T {
	detach(reflect.ValueOf(&value).Elem())
	return value
}

// detach replaces what v refers to with copies.
func detach(v reflect.Value) {
	t := v.Type()
	if isHandle(t) || v.IsZero() {
		return
	}

	switch t.Kind() {
	case reflect.Struct:
		_, fields := exportedFields(v)
		for _, field := range fields {
			detach(field)
		}
	case reflect.Pointer:
		v.Set(detached(v.Elem()).Addr())
	case reflect.Interface:
		v.Set(detached(v.Elem()))
	case reflect.Map:
		copied := reflect.MakeMap(t)
		for key, element := range v.Seq2() {
			copied.SetMapIndex(key, detached(element))
		}
		v.Set(copied)
	case reflect.Slice, reflect.Array:
		if t.Kind() == reflect.Slice {
			v.Set(reflect.AppendSlice(reflect.MakeSlice(t, 0, v.Len()), v))
		}
		for i := range v.Len() {
			detach(v.Index(i))
		}
	}
}

func detached(v reflect.Value) reflect.Value {
	copied := addressable(v)
	detach(copied)
	return copied
}

// Mutate changes in place every element of a map or slice, and every target of a pointer, that value reaches, and adds
// an entry to each map that is empty but not nil. A struct that is passed by value keeps its own strings and numbers,
// so a pod keeps its name and gets other labels. Strings gain an "x", numbers grow by one, addresses become the next
// one, and other opaque structs become zero. The result need not be valid.
func Mutate(value any) {
	if value != nil {
		mutate(addressable(reflect.ValueOf(value)))
	}
}

func mutate(v reflect.Value) {
	t := v.Type()
	switch {
	case isHandle(t):
	case isOpaque(t):
		mutateOpaque(v)
	case v.CanInt():
		v.SetInt(v.Int() + 1)
	case v.CanUint():
		v.SetUint(v.Uint() + 1)
	case v.CanFloat():
		v.SetFloat(v.Float() + 1)
	case t.Kind() == reflect.Bool:
		v.SetBool(!v.Bool())
	case t.Kind() == reflect.String:
		v.SetString(v.String() + "x")
	case t.Kind() == reflect.Struct:
		_, fields := exportedFields(v)
		for _, field := range fields {
			mutate(field)
		}
	case t.Kind() == reflect.Slice, t.Kind() == reflect.Array:
		for i := range v.Len() {
			mutate(v.Index(i))
		}
	case v.IsZero():
	case t.Kind() == reflect.Pointer:
		mutate(v.Elem())
	case t.Kind() == reflect.Interface:
		v.Set(mutated(v.Elem()))
	case t.Kind() == reflect.Map:
		for _, key := range v.MapKeys() {
			v.SetMapIndex(key, mutated(v.MapIndex(key)))
		}
		if v.Len() == 0 {
			v.SetMapIndex(mutated(reflect.Zero(t.Key())), mutated(reflect.Zero(t.Elem())))
		}
	}
}

func mutated(v reflect.Value) reflect.Value {
	copied := addressable(v)
	mutate(copied)
	return copied
}

func mutateOpaque(v reflect.Value) {
	switch old := v.Interface().(type) {
	case netip.Addr:
		v.Set(reflect.ValueOf(old.Next()))
	case netip.AddrPort:
		v.Set(reflect.ValueOf(netip.AddrPortFrom(old.Addr().Next(), old.Port())))
	default:
		v.SetZero()
	}
}
