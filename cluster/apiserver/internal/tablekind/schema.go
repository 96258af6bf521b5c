package tablekind

import (
	"cmp"
	"encoding"
	"encoding/json"
	"reflect"
	"slices"
	"strings"
	"time"

	apiextensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
)

type props = apiextensionsv1.JSONSchemaProps

var (
	jsonMarshaler = reflect.TypeFor[json.Marshaler]()
	textMarshaler = reflect.TypeFor[encoding.TextMarshaler]()
	durationType  = reflect.TypeFor[time.Duration]()
)

func implements(t, marshaler reflect.Type) bool { return reflect.PointerTo(t).Implements(marshaler) }

// schemaOf describes what encoding/json makes of a type. A structural schema has no references, so a type within itself
// is any value.
func schemaOf(t reflect.Type, outer []reflect.Type) props {
	anything := props{XPreserveUnknownFields: new(true), Nullable: true}
	switch zero := reflect.Zero(t); {
	case t == reflect.TypeFor[time.Time]():
		return props{Type: "string", Format: "date-time"}
	case t == durationType:
		return props{Type: "integer", Description: "Nanoseconds."}
	case implements(t, jsonMarshaler), slices.Contains(outer, t):
		return anything
	case implements(t, textMarshaler):
		return props{Type: "string"}
	case zero.CanInt(), zero.CanUint():
		return props{Type: "integer"}
	case zero.CanFloat(), t == reflect.TypeFor[json.Number]():
		return props{Type: "number"}
	}

	outer = append(outer, t)
	switch t.Kind() {
	case reflect.Bool:
		return props{Type: "boolean"}
	case reflect.String:
		return props{Type: "string"}
	case reflect.Pointer:
		s := schemaOf(t.Elem(), outer)
		s.Nullable = true
		return s
	case reflect.Slice, reflect.Array:
		item := schemaOf(t.Elem(), outer)
		if t.Kind() == reflect.Slice && t.Elem().Kind() == reflect.Uint8 && item.Type == "integer" {
			return props{Type: "string", Format: "byte", Nullable: true}
		}
		return props{Type: "array", Nullable: true, Items: &apiextensionsv1.JSONSchemaPropsOrArray{Schema: &item}}
	case reflect.Map:
		return props{
			Type:     "object",
			Nullable: true,
			AdditionalProperties: &apiextensionsv1.JSONSchemaPropsOrBool{
				Allows: true,
				Schema: new(schemaOf(t.Elem(), outer)),
			},
		}
	case reflect.Struct:
		s := props{Type: "object", Properties: map[string]props{}}
		for _, m := range membersOf(t, outer) {
			s.Properties[m.name] = m.schema
		}
		return s
	}

	return anything
}

type member struct {
	name   string
	goType reflect.Type
	schema props
}

// membersOf returns a struct's own, and then those of embedded structs that these do not hide.
func membersOf(t reflect.Type, outer []reflect.Type) (all []member) {
	for structs, i := []reflect.Type{t}, 0; i < len(structs); i++ {
		for f := range structs[i].Fields() {
			tag := f.Tag.Get("json")
			inner := withoutPointer(f.Type)
			options := strings.Split(tag, ",")

			name := cmp.Or(options[0], f.Name)
			isEmbedded := f.Anonymous && inner.Kind() == reflect.Struct
			switch {
			case tag == "-", !f.IsExported() && !isEmbedded:
			case isEmbedded && options[0] == "":
				if !slices.Contains(structs, inner) {
					structs = append(structs, inner)
				}
			case !slices.ContainsFunc(all, func(m member) bool { return m.name == name }):
				s := schemaOf(f.Type, outer)
				if isScalar(s) && slices.Contains(options[1:], "string") {
					s.Type = "string"
				}
				all = append(all, member{name, inner, s})
			}
		}
	}

	return all
}

func withoutPointer(t reflect.Type) reflect.Type {
	if t.Kind() == reflect.Pointer {
		return t.Elem()
	}
	return t
}

func isScalar(s props) bool {
	return s.Type != "" && s.Type != "object" && s.Type != "array" && s.Format != "byte"
}
