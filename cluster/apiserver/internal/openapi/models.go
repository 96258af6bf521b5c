// Package openapi describes the served kinds: to clients, in OpenAPI v2 and v3, and to server-side apply. Schemas of
// built-in kinds come from their Go types, so they fit whichever k8s.io/api is linked. Nothing is built before it is
// asked for.
package openapi

import (
	"reflect"
	"slices"
	"strings"
	"sync"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/managedfields"
	"k8s.io/kube-openapi/pkg/validation/spec"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// dialect is whom schemas are for.
type dialect int

const (
	forApply dialect = iota // without descriptions
	forV2
	forV3
)

const (
	kindExtension     = "x-kubernetes-group-version-kind"
	listTypeExtension = "x-kubernetes-list-type"
	listKeysExtension = "x-kubernetes-list-map-keys"
	mapTypeExtension  = "x-kubernetes-map-type"
)

// models are named schemas, with all that they refer to.
type models struct {
	dialect dialect
	schemas map[string]*spec.Schema
}

func newModels(d dialect) *models { return &models{d, map[string]*spec.Schema{}} }

// modelName turns "k8s.io/api/core/v1" and "Pod" into "io.k8s.api.core.v1.Pod".
func modelName(packagePath, name string) string {
	parts := strings.Split(packagePath, "/")
	domain := strings.Split(parts[0], ".")
	slices.Reverse(domain)
	return strings.Join(slices.Concat(domain, parts[1:], []string{name}), ".")
}

func (m *models) pointerTo(name string) string {
	if m.dialect == forV3 {
		return "#/components/schemas/" + name
	}
	return "#/definitions/" + name
}

// referTo wraps the reference for v3, which ignores all that is beside one.
func (m *models) referTo(name string) *spec.Schema {
	if m.dialect == forV3 {
		return spec.ComposedSchema(*spec.RefSchema(m.pointerTo(name)))
	}
	return spec.RefSchema(m.pointerTo(name))
}

func kindValue(k schema.GroupVersionKind) map[string]any {
	return map[string]any{"group": k.Group, "version": k.Version, "kind": k.Kind}
}

// addKind returns the name of its model.
func (m *models) addKind(t *kube.Type) (name string, err error) {
	if t.New != nil {
		name = m.addStruct(reflect.TypeOf(t.New()).Elem())
	} else {
		name, err = m.addCustom(t)
		if err != nil {
			return "", err
		}
	}

	m.schemas[name].AddExtension(kindExtension, []any{kindValue(t.GroupVersionKind)})
	return name, nil
}

func (m *models) addList(t *kube.Type, item string) string {
	s := typed("object", "")
	m.addMembers(s, reflect.TypeFor[metav1.TypeMeta]())
	s.SetProperty("metadata", *m.schemaOf(reflect.TypeFor[metav1.ListMeta]()))
	s.SetProperty("items", *spec.ArrayProperty(m.referTo(item))).WithRequired("items")
	s.AddExtension(kindExtension, []any{kindValue(t.GroupVersion().WithKind(t.ListKind))})
	name := item[:strings.LastIndexByte(item, '.')+1] + t.ListKind
	m.schemas[name] = s.WithDescription("A list of " + t.Plural + ".")
	return name
}

func typed(name, format string) *spec.Schema { return new(spec.Schema).Typed(name, format) }

var structures sync.Map // of built-in kinds, by schema.GroupVersionKind

type structureKey struct{}

// Structure tells server-side apply how the lists and maps of a type merge, by its New or else its Schema. That of a
// built-in kind is worked out once in a process. It is safe for concurrent use.
func Structure(t *kube.Type) (managedfields.TypeConverter, error) {
	memo := &t.Memo
	key := any(structureKey{})
	if t.New != nil {
		memo, key = &structures, t.GroupVersionKind
	}

	build, _ := memo.LoadOrStore(key, sync.OnceValues(func() (managedfields.TypeConverter, error) {
		m := newModels(forApply)
		if _, err := m.addKind(t); err != nil {
			return nil, err
		}
		return managedfields.NewTypeConverter(m.schemas, false)
	}))

	return build.(func() (managedfields.TypeConverter, error))()
}
