package openapi

import (
	"cmp"
	"encoding/json"
	"path"
	"reflect"
	"slices"
	"strings"

	"k8s.io/kube-openapi/pkg/validation/spec"
)

func (m *models) schemaOf(t reflect.Type) *spec.Schema {
	switch t.Kind() {
	case reflect.Pointer:
		return m.schemaOf(t.Elem())
	case reflect.Struct:
		return m.referTo(m.addStruct(t))
	case reflect.Map:
		return spec.MapProperty(m.schemaOf(t.Elem()))
	case reflect.Slice:
		if t.Elem().Kind() == reflect.Uint8 {
			return typed("string", "byte")
		}
		return spec.ArrayProperty(m.schemaOf(t.Elem()))
	case reflect.String:
		return typed("string", "")
	case reflect.Bool:
		return typed("boolean", "")
	case reflect.Int32, reflect.Int64:
		return typed("integer", t.Kind().String())
	case reflect.Float64:
		return typed("number", "double")
	}

	return &spec.Schema{}
}

// selfDescribed is a struct whose JSON is no object, such as a time or a quantity.
type selfDescribed interface {
	OpenAPISchemaType() []string
	OpenAPISchemaFormat() string
}

// addStruct returns the name of its model.
func (m *models) addStruct(t reflect.Type) string {
	name := modelName(t.PkgPath(), t.Name())
	if m.schemas[name] != nil {
		return name
	}

	s := typed("object", "").WithDescription(m.descriptionsOf(t)[""])
	m.schemas[name] = s // first, since it may refer to itself
	switch value := reflect.New(t).Interface().(type) {
	case selfDescribed:
		s.Type = value.OpenAPISchemaType()
		s.Format = value.OpenAPISchemaFormat()
		if either, ok := value.(interface{ OpenAPIV3OneOfTypes() []string }); ok && m.dialect == forV3 {
			for _, choice := range either.OpenAPIV3OneOfTypes() {
				s.Type, s.OneOf = nil, append(s.OneOf, *typed(choice, ""))
			}
		}
	case json.Marshaler: // any object
	default:
		m.addMembers(s, t)
	}

	if slices.Contains(atomicStructs, markerName(t)) {
		s.AddExtension(mapTypeExtension, "atomic")
	}

	return name
}

func (m *models) descriptionsOf(t reflect.Type) map[string]string {
	described, ok := reflect.New(t).Interface().(interface{ SwaggerDoc() map[string]string })
	if ok && m.dialect != forApply {
		return described.SwaggerDoc()
	}
	return nil
}

// markerName is such as "core/v1.Pod".
func markerName(t reflect.Type) string {
	group, version := path.Split(t.PkgPath())
	return path.Base(group) + "/" + version + "." + t.Name()
}

func (m *models) addMembers(s *spec.Schema, t reflect.Type) {
	descriptions := m.descriptionsOf(t)
	prefix := markerName(t) + "."
	for f := range t.Fields() {
		name, options, _ := strings.Cut(f.Tag.Get("json"), ",")
		if name == "" && f.Anonymous && f.Type.Kind() == reflect.Struct {
			m.addMembers(s, f.Type)
		}
		if name == "" || name == "-" {
			continue
		}

		member := m.schemaOf(f.Type).WithDescription(descriptions[name])
		isAlwaysThere := !strings.Contains(options, "omit")
		addMergeRules(member, f.Tag, prefix+name)

		if m.dialect != forV2 {
			member.Default = keyDefaults[prefix+name]
			if isAlwaysThere {
				member.Default = zeroValues[f.Type.Kind()]
			}
		}

		s.SetProperty(name, *member)
		if isAlwaysThere && !slices.Contains(optionalMembers, prefix+name) {
			s.Required = append(s.Required, name)
		}
	}
}

var zeroValues = map[reflect.Kind]any{reflect.String: "", reflect.Int32: 0, reflect.Int64: 0, reflect.Bool: false}

// addMergeRules takes those of strategic merge patches for server-side apply too, unless the markers have others.
func addMergeRules(s *spec.Schema, tag reflect.StructTag, marker string) {
	strategy := tag.Get("patchStrategy")
	key := tag.Get("patchMergeKey")
	merging := "atomic"

	for extension, value := range map[string]string{
		"x-kubernetes-patch-strategy":  strategy,
		"x-kubernetes-patch-merge-key": key,
		mapTypeExtension:               mapTypes[marker],
	} {
		if value != "" {
			s.AddExtension(extension, value)
		}
	}

	if s.Items == nil {
		return
	}
	if strings.Contains(strategy, "merge") {
		merging = cmp.Or(key, "set")
	}

	merging = cmp.Or(listTypes[marker], merging)
	if merging != "atomic" && merging != "set" {
		s.AddExtension(listKeysExtension, strings.Fields(merging))
		merging = "map"
	}

	s.AddExtension(listTypeExtension, merging)
}
