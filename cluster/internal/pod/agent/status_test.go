package agent

import (
	"reflect"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestEachFieldThatIsCopiedIsCompared(t *testing.T) {
	for field := range reflect.TypeFor[workload.PodStatus]().Fields() {
		var known workload.PodStatus
		switch v := reflect.ValueOf(&known).Elem().FieldByIndex(field.Index); v.Kind() {
		case reflect.Bool:
			v.SetBool(true)
		case reflect.Slice:
			v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		case reflect.Pointer:
			v.Set(reflect.New(v.Type().Elem()))
		case reflect.Struct:
			if v.Type() == reflect.TypeFor[time.Time]() {
				v.Set(reflect.ValueOf(time.Unix(1, 0)))
			} else {
				v.FieldByName("Node").SetString("n1") // a Nomination
			}
		default:
			v.Set(reflect.ValueOf(1).Convert(v.Type()))
		}

		for _, stored := range []workload.PodStatus{{}, {Stop: workload.Move}} {
			wanted := stored
			CopyNodeFields(&wanted, known)
			if got := hasNodeFields(&stored, &known); got != reflect.DeepEqual(wanted, stored) {
				t.Errorf("%s differs and Stop is %q: hasNodeFields is %v", field.Name, stored.Stop, got)
			}
		}
	}
}
