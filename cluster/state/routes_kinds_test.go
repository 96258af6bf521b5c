package state_test

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/routespec"
	"github.com/clusterparts/clusterparts/service/gateway/kube"
)

// A field that only the gateways know would be dropped by Apply, and one that only Apply knows would make them refuse
// the object.
func TestRouteKindsHaveTheFieldsThatTheGatewaysRead(t *testing.T) {
	for kind, k := range routespec.Kinds {
		for _, version := range k.APIVersions {
			const format = `{"apiVersion": %q, "kind": %q, "metadata": {"name": "a"}, "spec": {}}`
			o, err := kube.Decode(fmt.Appendf(nil, format, version, kind))
			if strings.Contains(fmt.Sprint(err), "apiVersion") {
				t.Error(err)
			}

			// kube exports no schema.
			theirs := reflect.ValueOf(o).Field(0).Elem().FieldByName("body").Elem().Type().Elem()
			if theirs != k.Spec {
				t.Errorf("%s: Apply reads a %v; the gateways a %v", kind, k.Spec, theirs)
			}
		}
	}

	for _, kind := range kube.Kinds() {
		_, isRouteKind := routespec.Kinds[kind]
		hasOwnTable := slices.Contains([]string{"ConfigMap", "Namespace", "Secret"}, kind)
		if !isRouteKind && !hasOwnTable {
			t.Errorf("the gateways read a %s, and Apply does not", kind)
		}
	}
}

// The gateways report invalid values in the object's status, and go on serving its last valid version.
func TestValuesOfRouteObjectsAreLeftToTheGateways(t *testing.T) {
	for spec, wantPath := range map[string]string{
		`{"hostnames": ["Not a host"]}`:                      "",
		`{"parentRefs": [{"name": "", "port": 0}]}`:          "",
		`{"rules": [{"timeouts": {"request": "1.5 days"}}]}`: "",
		`{"hostnames": [1]}`:                                 "hostnames[0]",
		`{"parentRefs": [{"port": 65536}]}`:                  "parentRefs[0].port",
		`{"rules": [{"timeouts": {"request": 5}}]}`:          "rules[0].timeouts.request",
	} {
		var paths []string
		for _, f := range routespec.Kinds["HTTPRoute"].CheckFields([]byte(spec)) {
			paths = append(paths, f.Path)
		}
		if got := strings.Join(paths, " "); got != wantPath {
			t.Errorf("%s has faults at %q, want %q", spec, got, wantPath)
		}
	}
}
