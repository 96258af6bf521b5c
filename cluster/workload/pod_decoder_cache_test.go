package workload

import (
	"encoding/json"
	"runtime"
	"testing"
	"time"
	"weak"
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
