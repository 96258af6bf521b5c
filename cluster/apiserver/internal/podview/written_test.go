package podview

import (
	"bytes"
	"encoding/json"
	"reflect"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

func TestWrittenIsCodedAsByPackageJSON(t *testing.T) {
	spec := shownSpec{JSON: []byte(`{"securityContext":{}}`), Node: "n", Scheduler: "{}", QoS: "Burstable"}

	for _, want := range []written{
		{},
		{Status: &corev1.PodStatus{}},
		{Spec: spec, SpecOf: "a", HasAllLabels: true, Status: &corev1.PodStatus{}, StatusOf: "b"},
		{Spec: spec, Sizes: []writtenSize{{Of: "c"}}},
	} {
		row, err := json.Marshal(want)
		if got := want.encode(); err != nil || !bytes.Equal(got, row) {
			t.Errorf("got %s, want %s, %v", got, row, err)
		}
		if got := new(view).decodeWritten(row); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v, want %+v", row, got, want)
		}
	}
}
