package gateway

import (
	"net/http"
	"reflect"
	"slices"
	"testing"
)

// forEachSetting calls check with a T in which only one field is set, for each field that is not in others.
func forEachSetting[T any](t *testing.T, others []string, check func(field string, v *T)) {
	for _, field := range reflect.VisibleFields(reflect.TypeFor[T]()) {
		if slices.Contains(others, field.Name) {
			continue
		}

		v := new(T)
		target := reflect.ValueOf(v).Elem().FieldByIndex(field.Index)
		if target.Kind() == reflect.Struct {
			for i := range target.NumField() {
				target.SetZero()
				setNonZero(t, target.Field(i))
				check(field.Name+"."+field.Type.Field(i).Name, v)
			}
			continue
		}

		setNonZero(t, target)
		check(field.Name, v)
	}
}

func setNonZero(t *testing.T, v reflect.Value) {
	switch v.Kind() {
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
	case reflect.Interface:
		v.Set(reflect.ValueOf(http.NotFoundHandler()))
	case reflect.Bool:
		v.SetBool(true)
	case reflect.String:
		v.SetString("x")
	case reflect.Int, reflect.Int64:
		v.SetInt(1)
	case reflect.Uint16:
		v.SetUint(1)
	default:
		t.Fatalf("the test cannot set a %s", v.Type())
	}
}

func TestShortcutForPlainRoutesForgetsNoField(t *testing.T) {
	forEachSetting(t, []string{"Name", "Listeners", "Hosts", "OneLabelWildcards", "Matches", "MayBeHidden", "Backends"},
		func(field string, r *Route) {
			if !r.hasPolicy() {
				t.Errorf("a route with only %s would be compiled without it", field)
			}
			if r.canSharePolicy(&Route{}) || (&Route{}).canSharePolicy(r) {
				t.Errorf("a route with %s would share its policy with one without it", field)
			}
		})
}

func TestShortcutForPlainBackendsForgetsNoField(t *testing.T) {
	forEachSetting(t, []string{"Weight", "RequestHeaders", "ResponseHeaders", "Rewrite", "FastCGI"},
		func(field string, b *Backend) {
			if b.hasSameUpstream(&Backend{}) ||
				b.isPlain() && !slices.Contains([]string{"Service", "Port", "PortName"}, field) {
				t.Errorf("a backend with %s would be taken for one without it", field)
			}
		})
}

func TestPagedListKeepsItemsAcrossPages(t *testing.T) {
	var list pagedList[int]
	for i := range 2*pageLength + 1 {
		*list.appendItem(0) = i
	}
	for i := range 2*pageLength + 1 {
		if got := *list.at(i); got != i {
			t.Fatalf("item %d is %d", i, got)
		}
	}
}
