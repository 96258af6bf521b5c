package workload

import (
	"encoding/json"
	"fmt"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"time"
	"unsafe"
	"weak"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestDecoderKeepsATemplateOnlyWhileItHasPods(t *testing.T) {
	d := newPodDecoder()
	decode := func(hash string) *packedPod {
		pod := Pod{Namespace: "default", Name: "web", Origin: Origin{Kind: Deployment, Created: 1, Template: hash}}
		pod.Owner = "default/web"
		pod.Status.Created = time.Unix(1, 0).UTC()
		row, err := json.Marshal(pod)
		if err != nil {
			t.Fatal(err)
		}

		packed := d.decodeWithTemplate(row)
		if packed == nil {
			t.Fatalf("%s is not decoded with a template", row)
		}

		return packed
	}

	kept := decode("kept")
	gone := weak.Make(decode("gone").template)
	decode("last")
	runtime.GC()

	if gone.Value() != nil {
		t.Error("the decoder keeps a template that has no pod")
	}
	if decode("kept").template != kept.template {
		t.Error("two pods do not share their template")
	}
}

func TestDecoderSharesAnyNumberOfLargeTemplates(t *testing.T) {
	scale.Gate(t)

	d := newPodDecoder()
	decode := func(set int) *packedPod {
		row := fmt.Sprintf(`{"namespace":"a","name":"p","owner":"/%d","image":"%s","origin":{"kind":"Deployment"}%s}}`,
			set, strings.Repeat("x", 100<<10), rowStatus)
		return d.decodeWithTemplate([]byte(row))
	}

	var first []*packedPod
	for set := range 100 {
		first = append(first, decode(set))
	}

	for set, pod := range first {
		if decode(set).template != pod.template || pod.template.Owner != fmt.Sprint("/", set) {
			t.Fatalf("the pods of set %d do not share their template", set)
		}
	}
}

func TestPodsThatDifferShareTheRest(t *testing.T) {
	for _, origin := range []Origin{{Kind: StatefulSet, Created: 1, Template: "hash"}, {}} {
		d := newPodDecoder()
		decode := func(name string) *Pod {
			want := fullTemplate()
			want.Namespace, want.Name, want.Owner, want.Origin = "default", name, "/db", origin
			want.Labels = map[string]string{"pod": name}
			want.Annotations = map[string]string{"pod": name, "large": strings.Repeat("x", 1000)}
			want.Containers = []Container{{Name: "proxy", Args: []string{name}, Command: []string{"proxy"}}}
			want.Status.Created = time.Unix(1, 0).UTC()

			row, _ := json.Marshal(want)
			unpack, err := d.decodePod(row)
			if err != nil || json.Unmarshal(row, &want) != nil || !reflect.DeepEqual(unpack(nil), &want) {
				t.Fatalf("%s is decoded as %+v, %v", row, unpack(nil), err)
			}

			t.Cleanup(func() { runtime.KeepAlive(unpack) })
			return unpack(nil)
		}

		a, b := decode("db-0"), decode("db-1")
		if &a.Command[0] != &b.Command[0] || &a.Containers[0].Command[0] != &b.Containers[0].Command[0] ||
			unsafe.StringData(a.Annotations["large"]) != unsafe.StringData(b.Annotations["large"]) {
			t.Errorf("two pods of origin %+v each have a copy of what they have in common", origin)
		}
		if a.Annotations["pod"] != "db-0" || a.Containers[0].Args[0] != "db-0" {
			t.Errorf("the second pod has changed the first: %+v", a)
		}
	}
}
