package admission

import (
	"fmt"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

func TestApplyPatch(t *testing.T) {
	const add = `{"op":"add","path":"/b","value":2}`
	object := &kube.Object{Object: map[string]any{"a": int64(1)}}
	double := func(i int) string { return fmt.Sprintf(`{"op":"copy","from":"/l","path":"/l/%d"},`, i) }

	doublings := `{"op":"add","path":"/l","value":["` + strings.Repeat("x", 100_000) + `"]},`
	for i := range 40 {
		doublings += double(i)
	}

	for _, c := range []struct {
		name   string
		object *kube.Object
		patch  string
		want   string // the object, "unchanged" or "error"
	}{
		{"an addition", object, "[" + add + "]", `{"a":1,"b":2}`},
		{"a replacement of a missing member", object, `[{"op":"replace","path":"/b","value":2}]`, `{"a":1,"b":2}`},
		{"a copy among others", object, `[{"op":"copy","from":"/a","path":"/c"},` + add + "]", `{"a":1,"b":2,"c":1}`},
		{"copies that double the object", object, "[" + doublings + add + "]", "error"},
		{"a test that fails", object, `[{"op":"test","path":"/a","value":2}]`, "error"},
		{"no object in the end", object, `[{"op":"replace","path":"","value":[]}]`, "error"},
		{"no operations", object, "[]", "unchanged"},
		{"no operations for a deletion", nil, "[]", "unchanged"},
		{"a deletion", nil, "[" + add + "]", "error"},
		{"no list", object, add, "error"},
		{"a missing path", object, `[{"op":"remove","path":"/c"}]`, "error"},
		{"too long", object, "[" + strings.Repeat(add+",", 10_000) + add + "]", "error"},
	} {
		got := "unchanged"
		if o, err := ApplyPatch(c.object, []byte(c.patch)); err != nil {
			got = "error"
		} else if o != nil {
			got = string(kube.Encode(o.Object))
		}

		if got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}

// The library writes each "<" as six bytes.
func TestEscapesDoNotCountAsCopies(t *testing.T) {
	object := &kube.Object{Object: map[string]any{"a": "a"}}
	patch := `[{"op":"add","path":"/b","value":"` + strings.Repeat("<", 700<<10) + `"},
		{"op":"copy","from":"/a","path":"/c"}]`

	o, err := ApplyPatch(object, []byte(patch))
	if err != nil || o.Object["c"] != "a" {
		t.Errorf("the copy is missing: %v", err)
	}
}
