package kube

import (
	"encoding/json"
	"reflect"
	"slices"
	"strings"
	"sync"

	"k8s.io/apimachinery/pkg/api/resource"
	"sigs.k8s.io/structured-merge-diff/v6/value"
)

// layout is what a conversion needs to know of a Go type. Kubernetes' converter looks that up again for each field of
// each value, also for the empty fields, which most are. A layout covers what Kubernetes' types are made of. Anything
// else is left to that converter.
type layout struct {
	kind reflect.Kind // reflect.Invalid for a type that is not covered

	element *layout // of a pointer, a slice or a map

	// A struct has one of these three.
	isQuantity bool
	custom     *value.TypeReflectCacheEntry // for a struct with a JSON form of its own
	members    []member

	byName map[string]*member
}

// member is a field of a struct, or of a struct that is embedded in it.
type member struct {
	*layout
	name       string
	index      []int
	omitsEmpty bool
	omits      func(reflect.Value) bool // for the option omitzero
}

var layouts sync.Map // by reflect.Type

func layoutOf(t reflect.Type) *layout {
	known, isKnown := layouts.Load(t)
	if !isKnown {
		known, _ = layouts.LoadOrStore(t, newLayout(t, map[reflect.Type]*layout{}))
	}
	return known.(*layout)
}

// newLayout notes its results in begun, since a type may contain itself.
func newLayout(t reflect.Type, begun map[reflect.Type]*layout) *layout {
	if l := begun[t]; l != nil {
		return l
	}

	l := &layout{}
	begun[t] = l

	kind := t.Kind()
	isCovered := false

	switch {
	case kind == reflect.Pointer:
		l.element = newLayout(t.Elem(), begun)
		isCovered = true
	case hasOwnJSON(t):
		entry := value.TypeReflectEntryOf(t)
		l.custom = entry
		l.isQuantity = t == reflect.TypeFor[resource.Quantity]()
		isCovered = kind == reflect.Struct && entry.CanConvertToUnstructured() && entry.CanConvertFromUnstructured()
	case kind == reflect.Slice, kind == reflect.Map:
		l.element = newLayout(t.Elem(), begun)
		isCovered = kind == reflect.Slice && t.Elem().Kind() != reflect.Uint8 ||
			kind == reflect.Map && t.Key().Kind() == reflect.String
	case kind == reflect.Struct:
		isCovered = l.addMembers(t, nil, begun) && l.indexMembers()
	default:
		isCovered = slices.Contains([]reflect.Kind{reflect.String, reflect.Bool, reflect.Int32, reflect.Int64}, kind)
	}

	if isCovered {
		l.kind = kind
	}

	return l
}

// hasOwnJSON does not ask package value, which copies its whole cache for each new type.
func hasOwnJSON(t reflect.Type) bool {
	pointer := reflect.PointerTo(t)
	return pointer.Implements(reflect.TypeFor[json.Marshaler]()) ||
		pointer.Implements(reflect.TypeFor[json.Unmarshaler]())
}

// addMembers reports whether all fields of a struct are covered. outer is the index of a struct that is embedded.
func (l *layout) addMembers(t reflect.Type, outer []int, begun map[reflect.Type]*layout) bool {
	for field := range t.Fields() {
		options := strings.Split(field.Tag.Get("json"), ",")
		m := member{
			layout:     newLayout(field.Type, begun),
			name:       options[0],
			index:      slices.Concat(outer, field.Index),
			omitsEmpty: slices.Contains(options[1:], "omitempty"),
		}
		if slices.Contains(options[1:], "omitzero") {
			m.omits = value.OmitZeroFunc(field.Type)
		}

		switch {
		case !field.IsExported():
			return false
		case m.name == "-":
		case m.name != "":
			l.members = append(l.members, m)
		case !field.Anonymous || field.Type.Kind() != reflect.Struct || m.custom != nil:
			return false
		case !l.addMembers(field.Type, m.index, begun):
			return false
		}
	}

	return true
}

// indexMembers reports whether the names are unique.
func (l *layout) indexMembers() bool {
	l.byName = map[string]*member{}
	for i := range l.members {
		l.byName[l.members[i].name] = &l.members[i]
	}
	return len(l.byName) == len(l.members)
}
