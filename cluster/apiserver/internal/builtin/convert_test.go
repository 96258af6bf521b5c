package builtin_test

import (
	"reflect"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apiextensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"sigs.k8s.io/randfill"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/builtin"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

func newFiller(seed int64) *randfill.Filler {
	return randfill.NewWithSeed(seed).NilChance(0.3).NumElements(0, 2).MaxDepth(14).Funcs(
		func(q *resource.Quantity, c randfill.Continue) {
			*q = *resource.NewMilliQuantity(c.Int63n(5000), resource.DecimalSI)
		},
		func(f *metav1.FieldsV1, _ randfill.Continue) { f.SetRawString(`{"f:a":{}}`) },
		func(r *runtime.RawExtension, _ randfill.Continue) { r.Raw = []byte(`{"a":1}`) },
		func(j *apiextensionsv1.JSON, _ randfill.Continue) { j.Raw = []byte(`[1]`) },
	)
}

func TestFromAgreesWithKubernetesConverter(t *testing.T) {
	for _, kind := range builtin.NewCatalog() {
		for seed := range int64(3) {
			typed := kind.New()
			if seed > 0 {
				newFiller(seed).Fill(typed)
			}

			want, err := runtime.DefaultUnstructuredConverter.ToUnstructured(typed)
			if got := kube.From(typed).Object; err != nil || !reflect.DeepEqual(got, want) {
				t.Fatalf("%s, seed %d: got %s, want %s, %v", kind.Kind, seed, kube.Encode(got), kube.Encode(want), err)
			}
		}
	}
}

func TestAsAgreesWithKubernetesConverter(t *testing.T) {
	for seed := range int64(8) {
		compareAs[corev1.Pod](t, seed)
		compareAs[corev1.Secret](t, seed)
		compareAs[corev1.Service](t, seed)
		compareAs[corev1.ResourceQuota](t, seed)
		compareAs[appsv1.StatefulSet](t, seed)
		compareAs[appsv1.ControllerRevision](t, seed)
	}

	// What is not normalized goes to Kubernetes' converter.
	odd := &kube.Object{Object: map[string]any{"spec": map[string]any{"priority": 3.0, "unknown": true}}}
	if priority := kube.As[corev1.Pod](odd).Spec.Priority; priority == nil || *priority != 3 {
		t.Errorf("the priority is %v", priority)
	}
}

func compareAs[T any](t *testing.T, seed int64) {
	t.Helper()
	filled := new(T)
	newFiller(seed).Fill(filled)
	o := kube.From(filled)

	want := new(T)
	err := runtime.DefaultUnstructuredConverter.FromUnstructured(o.Object, want)
	if got := kube.As[T](o); err != nil || !reflect.DeepEqual(got, want) {
		t.Fatalf("seed %d: got %+v, want %+v, %v", seed, got, want, err)
	}
}
