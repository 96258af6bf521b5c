package builtin

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// fillAtRandom leaves many members out, since what is missing makes code panic.
func fillAtRandom(r *rand.Rand, v reflect.Value) {
	if r.IntN(5) == 0 {
		return
	}

	switch t := v.Type(); v.Kind() {
	case reflect.String:
		v.SetString([]string{"a", "cpu", "True", "Always", "Ready", "Approved", "LoadBalancer", "Container"}[r.IntN(8)])
	case reflect.Int32, reflect.Int64:
		v.SetInt(r.Int64N(4) - 1)
	case reflect.Bool:
		v.SetBool(true)
	case reflect.Pointer:
		v.Set(reflect.New(t.Elem()))
		fillAtRandom(r, v.Elem())
	case reflect.Slice:
		v.Set(reflect.MakeSlice(t, 2, 2))
		fillAtRandom(r, v.Index(0))
	case reflect.Struct:
		for i := 0; i < t.NumField() && strings.HasPrefix(t.PkgPath(), "k8s.io/api/"); i++ {
			fillAtRandom(r, v.Field(i))
		}
	}
}

func TestAnyObjectOfAnyKind(t *testing.T) {
	catalog, r := NewCatalog(), rand.New(rand.NewPCG(1, 2))
	ShareViews(catalog)
	for _, kind := range catalog {
		for range 10 {
			value := kind.New()
			fillAtRandom(r, reflect.ValueOf(value).Elem())
			SetDefaults(value)
			o := kube.From(value)
			SetDefaults(value)
			if !reflect.DeepEqual(o, kube.From(value)) {
				t.Errorf("%s: its defaults change when they are set again", kind.Kind)
			}

			if kind.Validate != nil {
				kind.Validate(t.Context(), &kube.Change{Type: kind, New: o})
				if errs := kind.Validate(t.Context(), &kube.Change{Type: kind, Old: o, New: o}); len(errs) > 0 {
					t.Errorf("%s cannot stay as it is: %v", kind.Kind, errs)
				}
			}

			if len(kind.Fields(o)) != len(kind.Fields(kind.Empty())) ||
				kind.Cells != nil && len(kind.Cells(o)) != len(kind.Columns) {
				t.Errorf("%s lacks fields or cells", kind.Kind)
			}
		}
	}
}

func TestRowOfAPod(t *testing.T) {
	const spec = `spec: {containers: [{name: a}], initContainers: [{name: side, restartPolicy: Always}, {name: init}]}, `
	const sidecar = `initContainerStatuses: [{name: side, started: true, ready: true}, `
	for rest, want := range map[string]string{
		`status: {phase: Pending}`:                                       "[0/2 Pending 0]",
		`status: {phase: Failed, reason: Evicted}`:                       "[0/2 Evicted 0]",
		`status: {` + sidecar + `{name: init}]}`:                         "[1/2 Init:1/2 0]",
		`status: {` + sidecar + `{state: {terminated: {exitCode: 3}}}]}`: "[1/2 Init:ExitCode:3 0]",
		`status: {phase: Running, containerStatuses: [{ready: true}], ` + sidecar + `{ready: true, state: {terminated: {exitCode: 0}}}]}`: "[2/2 Running 0]",
		`status: {phase: Running, containerStatuses: [{restartCount: 2, state: {waiting: {reason: CrashLoopBackOff}}}]}`:                  "[0/2 CrashLoopBackOff 2]",
		`status: {phase: Succeeded, containerStatuses: [{state: {terminated: {reason: Completed}}}]}`:                                     "[0/2 Completed 0]",
		`status: {phase: Running}, metadata: {deletionTimestamp: "2020-01-01T00:00:00Z"}`:                                                 "[0/2 Terminating 0]",
	} {
		data, _ := yaml.YAMLToJSON([]byte("{" + spec + rest + "}"))
		pod, err := kube.Decode(data)
		if got := fmt.Sprint(NewCatalog().Kind("", "Pod").Cells(pod)[1:4]); got != want {
			t.Errorf("%s: %s, %v; want %s", rest, got, err, want)
		}
	}
}
