package state

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/service/gateway/kube"
)

// listFields returns the path of each plain value in a type's JSON form, with its kind.
func listFields(path string, t reflect.Type) (all []string) {
	switch kind := t.Kind(); {
	case strings.HasSuffix(t.String(), "manifest.Unread"):
		return []string{path + " unread"}
	case strings.HasSuffix(strings.ToLower(t.String()), ".duration"):
		return []string{path + " string"}
	case kind == reflect.Pointer:
		return listFields(path, t.Elem())
	case kind == reflect.Slice || kind == reflect.Map:
		return listFields(path+"["+kind.String()+"]", t.Elem())
	case kind >= reflect.Int && kind <= reflect.Uint64: // the gateways check the range
		return []string{path + " integer"}
	case kind != reflect.Struct:
		return []string{path + " " + kind.String()}
	}

	for f := range t.Fields() {
		if name, _, _ := strings.Cut(f.Tag.Get("json"), ","); name != "" && name != "-" {
			all = append(all, listFields(path+"."+name, f.Type)...)
		} else if f.Anonymous {
			all = append(all, listFields(path, f.Type)...)
		}
	}

	return all
}

// A field that only the gateways know would be dropped by Apply, and one that only Apply knows would make them refuse
// the object.
func TestRouteKindsHaveTheFieldsThatTheGatewaysRead(t *testing.T) {
	for kind, k := range routeKinds {
		var theirs []string
		for _, version := range k.apiVersions() {
			o, err := kube.Decode(fmt.Appendf(nil,
				`{"apiVersion": %q, "kind": %q, "metadata": {"name": "a"}, "spec": {}}`, version, kind))
			if strings.Contains(fmt.Sprint(err), "apiVersion") {
				t.Error(err)
			}
			// kube exports no schema.
			theirs = listFields("spec", reflect.ValueOf(o).Field(0).Elem().FieldByName("body").Elem().Type())
		}

		ours := listFields("spec", reflect.TypeOf(k.newSpec()))
		for _, field := range slices.Concat(ours, theirs) {
			if inOurs, inTheirs := slices.Contains(ours, field), slices.Contains(theirs, field); inOurs != inTheirs {
				t.Errorf("%s %s: Apply has it: %v; the gateways: %v", kind, field, inOurs, inTheirs)
			}
		}
	}

	for _, kind := range kube.Kinds() {
		_, isRouteKind := routeKinds[kind]
		hasOwnTable := slices.Contains([]string{"ConfigMap", "Namespace", "Secret"}, kind)
		if !isRouteKind && !hasOwnTable {
			t.Errorf("the gateways read a %s, and Apply does not", kind)
		}
	}
}
