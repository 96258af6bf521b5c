package storage

import (
	"fmt"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

func TestDerivationsOfLargeObjectsAreBounded(t *testing.T) {
	const size = 256 << 10
	meta := &metav1.ObjectMeta{Name: "a", Annotations: map[string]string{"a": strings.Repeat("a", size)}}
	large := derivation[int]{sources: []*kube.Entry{kube.NewEntry(meta, 1)}}
	all := derivationsOf[int](&kube.Type{})

	all.keep(kube.Name{Name: "other"}, large)
	for range 1000 {
		all.keep(kube.Name{Name: "replaced"}, large)
	}

	if _, isKnown := all.find(kube.Name{Name: "other"}); !isKnown {
		t.Error("values that were replaced still count")
	}

	for i := range 1000 {
		name := kube.Name{Name: fmt.Sprint(i)}
		all.keep(name, large)
		if _, isKnown := all.find(name); !isKnown || len(all.byName)*size > maxDerivedBytes {
			t.Fatalf("%d values are kept; the newest is among them: %v", len(all.byName), isKnown)
		}
	}
}
