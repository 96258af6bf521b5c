package kube

import (
	"bytes"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/randfill"
)

// It also fails when Kubernetes adds a field.
func TestMetaOfKeepsEveryField(t *testing.T) {
	for seed := range int64(100) {
		var typed metav1.PartialObjectMetadata
		randfill.NewWithSeed(seed).Funcs(
			func(f *metav1.FieldsV1, _ randfill.Continue) { *f = *metav1.NewFieldsV1(`{"f:a":{}}`) },
			func(at **metav1.Time, c randfill.Continue) { *at = new(metav1.Unix(c.Int63n(1<<32), 0)) },
		).Fill(&typed)
		typed.SetSelfLink("") // no object keeps it
		if got, want := Encode(MetaOf(From(&typed))), Encode(&typed.ObjectMeta); !bytes.Equal(got, want) {
			t.Fatalf("got %s, want %s", got, want)
		}
	}
}
