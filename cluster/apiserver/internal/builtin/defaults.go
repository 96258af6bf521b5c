package builtin

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
)

// SetDefaults fills in what Kubernetes does of the fields that are left out. o may be of any kind. It does not depend
// on the time, so views can call it.
func SetDefaults(o runtime.Object) {
	v := reflect.ValueOf(o)
	if walk := walkerOf(v.Type()); walk != nil {
		walk(v)
	}
}

// walker sets the defaults of a value, and then those of all within it.
type walker func(reflect.Value)

// defaulter holds for a Go type wherever that is in an object.
type defaulter struct {
	of  reflect.Type
	set walker
}

func forEach[T any](set func(*T)) defaulter {
	return defaulter{reflect.TypeFor[T](), func(v reflect.Value) { set(v.Addr().Interface().(*T)) }}
}

var (
	defaulters = slices.Concat(podDefaults, workloadDefaults, otherDefaults)
	walkers    sync.Map // by reflect.Type
)

// walkerOf returns nil for a type without defaults, so most of an object is never visited.
func walkerOf(t reflect.Type) walker {
	known, isKnown := walkers.Load(t)
	if !isKnown {
		known, _ = walkers.LoadOrStore(t, newWalker(t))
	}
	return known.(walker)
}

func newWalker(t reflect.Type) walker {
	var steps []walker
	for _, d := range defaulters {
		if d.of == t {
			steps = append(steps, d.set)
		}
	}

	switch kind := t.Kind(); {
	case kind == reflect.Struct && strings.HasPrefix(t.PkgPath(), "k8s.io/api/"): // other types may be recursive
		for i := range t.NumField() {
			if inner := walkerOf(t.Field(i).Type); inner != nil {
				steps = append(steps, func(v reflect.Value) { inner(v.Field(i)) })
			}
		}
	case kind == reflect.Pointer, kind == reflect.Slice:
		return elementWalker(walkerOf(t.Elem()))
	}

	if len(steps) == 0 {
		return nil
	}

	return func(v reflect.Value) {
		for _, step := range steps {
			step(v)
		}
	}
}

func elementWalker(inner walker) walker {
	if inner == nil {
		return nil
	}

	return func(v reflect.Value) {
		if v.Kind() == reflect.Slice {
			for i := range v.Len() {
				inner(v.Index(i))
			}
		} else if !v.IsNil() {
			inner(v.Elem())
		}
	}
}

func ifZero[T comparable](member *T, value T) { *member = cmp.Or(*member, value) }

func ifNil[T any](member **T, value T) {
	if *member == nil {
		*member = new(value)
	}
}

// allocate returns the member, which is not nil any more.
func allocate[T any](member **T) *T {
	if *member == nil {
		*member = new(T)
	}
	return *member
}

func ifEmpty(member *map[string]string, value map[string]string) {
	if len(*member) == 0 {
		*member = maps.Clone(value)
	}
}

// addMissing adds the resources that the list does not name.
func addMissing(list *corev1.ResourceList, from corev1.ResourceList) {
	if len(from) > 0 {
		all := from.DeepCopy()
		maps.Copy(all, *list)
		*list = all
	}
}

func valueOf[T any](p *T) (value T) {
	if p != nil {
		value = *p
	}
	return value
}
