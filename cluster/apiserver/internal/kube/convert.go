package kube

import (
	"reflect"

	"k8s.io/apimachinery/pkg/api/resource"
	"k8s.io/apimachinery/pkg/runtime"
)

// As converts a normalized object to its Go type. It returns nil for nil.
func As[T any](o *Object) *T {
	if o == nil {
		return nil
	}

	typed := new(T)
	fillTyped(o.Object, typed)
	return typed
}

func fillTyped(members map[string]any, typed any) {
	v := reflect.ValueOf(typed).Elem()
	if !layoutOf(v.Type()).fill(v, members) {
		v.SetZero()
		// Normalize has refused what does not convert.
		_ = runtime.DefaultUnstructuredConverter.FromUnstructured(members, typed)
	}
}

// From converts a pointer to one of Kubernetes' Go types.
func From(typed any) *Object {
	members, _ := ToMembers(typed) // those all convert
	return &Object{Object: members}
}

// ToMembers is [From] for a value that a client has sent, which may not convert.
func ToMembers(typed any) (map[string]any, error) {
	if v := reflect.ValueOf(typed); v.Kind() == reflect.Pointer {
		decoded, _ := layoutOf(v.Type()).describe(v)
		if members, isObject := decoded.(map[string]any); isObject {
			return members, nil
		}
	}

	return runtime.DefaultUnstructuredConverter.ToUnstructured(typed)
}

// describe returns a Go value as decoded JSON, or nil and false if the value has something that is not covered.
func (l *layout) describe(v reflect.Value) (_ any, ok bool) {
	switch l.kind {
	case reflect.String:
		return v.String(), true
	case reflect.Bool:
		return v.Bool(), true
	case reflect.Int32, reflect.Int64:
		return v.Int(), true
	case reflect.Struct:
		return l.describeStruct(v)
	case reflect.Invalid:
		return nil, false
	}

	switch {
	case v.IsNil():
		return nil, true
	case l.kind == reflect.Slice:
		return l.describeSlice(v)
	case l.kind == reflect.Map:
		return l.describeMap(v)
	}

	return l.element.describe(v.Elem())
}

func (l *layout) describeSlice(v reflect.Value) (_ any, ok bool) {
	items := make([]any, v.Len())
	for i := range items {
		items[i], ok = l.element.describe(v.Index(i))
		if !ok {
			return nil, false
		}
	}

	return items, true
}

func (l *layout) describeMap(v reflect.Value) (_ any, ok bool) {
	members := make(map[string]any, v.Len())
	for entry := v.MapRange(); entry.Next(); {
		members[entry.Key().String()], ok = l.element.describe(entry.Value())
		if !ok {
			return nil, false
		}
	}

	return members, true
}

func (l *layout) describeStruct(v reflect.Value) (_ any, ok bool) {
	if l.isQuantity {
		quantity, _ := reflect.TypeAssert[resource.Quantity](v)
		return quantity.String(), true
	}

	if l.custom != nil {
		decoded, err := l.custom.ToUnstructured(v)
		if err != nil {
			return nil, false
		}
		return decoded, true
	}

	members := map[string]any{}
	for i := range l.members {
		m := &l.members[i]
		field := v.FieldByIndex(m.index)
		if m.omitsEmpty && isEmpty(field) || m.omits != nil && m.omits(field) {
			continue
		}

		members[m.name], ok = m.describe(field)
		if !ok {
			return nil, false
		}
	}

	return members, true
}

// isEmpty is the test of the option omitempty.
func isEmpty(v reflect.Value) bool {
	switch v.Kind() {
	case reflect.Slice, reflect.Map, reflect.Array:
		return v.Len() == 0
	case reflect.Struct:
		return false
	}
	return v.IsZero()
}

// fill sets a zero Go value from decoded JSON. It returns false if either has something that is not covered.
func (l *layout) fill(v reflect.Value, decoded any) bool {
	switch {
	case decoded == nil:
		return true
	case l.kind == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		return l.element.fill(v.Elem(), decoded)
	case l.kind == reflect.Struct && l.custom != nil:
		return l.fillCustom(v, decoded)
	}

	switch d := decoded.(type) {
	case string:
		if l.kind == reflect.String {
			v.SetString(d)
			return true
		}
	case bool:
		if l.kind == reflect.Bool {
			v.SetBool(d)
			return true
		}
	case int64:
		if l.kind == reflect.Int32 || l.kind == reflect.Int64 {
			v.SetInt(d)
			return true
		}
	case []any:
		return l.kind == reflect.Slice && l.fillSlice(v, d)
	case map[string]any:
		return l.kind == reflect.Struct && l.fillStruct(v, d) || l.kind == reflect.Map && l.fillMap(v, d)
	}

	return false
}

func (l *layout) fillCustom(v reflect.Value, decoded any) bool {
	text, isText := decoded.(string)
	if !l.isQuantity || !isText {
		return l.custom.FromUnstructured(reflect.ValueOf(decoded), v) == nil
	}

	quantity, err := resource.ParseQuantity(text)
	*v.Addr().Interface().(*resource.Quantity) = quantity
	return err == nil
}

func (l *layout) fillSlice(v reflect.Value, items []any) bool {
	if items != nil {
		v.Set(reflect.MakeSlice(v.Type(), len(items), len(items)))
	}

	for i, item := range items {
		if !l.element.fill(v.Index(i), item) {
			return false
		}
	}

	return true
}

func (l *layout) fillMap(v reflect.Value, members map[string]any) bool {
	if members != nil {
		v.Set(reflect.MakeMapWithSize(v.Type(), len(members)))
	}

	key := reflect.New(v.Type().Key()).Elem()
	element := reflect.New(v.Type().Elem()).Elem()
	for name, decoded := range members {
		key.SetString(name)
		element.SetZero()
		if !l.element.fill(element, decoded) {
			return false
		}

		v.SetMapIndex(key, element)
	}

	return true
}

func (l *layout) fillStruct(v reflect.Value, members map[string]any) bool {
	for name, decoded := range members {
		if m := l.byName[name]; m != nil && !m.fill(v.FieldByIndex(m.index), decoded) {
			return false
		}
	}
	return true
}
