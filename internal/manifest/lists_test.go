package manifest

import (
	"fmt"
	"testing"

	"sigs.k8s.io/yaml"
)

// A List gives the same objects and faults item by item as at once.
func TestSplitLists(t *testing.T) {
	for text, want := range map[string]int{
		"apiVersion: v1\nitems:\n- kind: A\n  a:\n  - 1\n# note\n\n- kind: B\n  b: |+\n    - x\n\nkind: List\n": 2,
		"kind: PodList\napiVersion: v1\nitems:\n  - a: 1\n  -\n    a: 2\n  - 7\nextra: 1":                       3,
		"kind: List\nitems:\n- &a {kind: A}\n- *a\n":                                                            0,
		"kind: List\nitems:\n- kind: \"A\n- B\"\n":                                                              0,
		"kind: List\nnote: \"x\nitems:\n- kind: A\ny\"\n":                                                       0,
		"kind: Other\nitems:\n- kind: A\n":                                                                      0,
		`{"a":{"items":[1]},"items": [ {"kind":"A"} , {"items":[{"kind":"B"}],"kind":"List"} ],"kind":"List"}`:  2,
		`{"items":[{"kind":"A"}],"kind":"Other"}`:                                                               0,
		`{"items":null,"kind":"List"}`:                                                                          0,
	} {
		whole, err := yaml.YAMLToJSONStrict([]byte(text))
		if err != nil {
			t.Fatal(err)
		}

		for d, err := range newDocument([]byte(text), 1).jsonValues(yaml.YAMLToJSONStrict) {
			split, once := fmt.Sprint(d.listObjects()), fmt.Sprint(Objects(whole))
			if err != nil || split != once || len(d.items) != want {
				t.Errorf("%q: %d items, %v:\n%s\nat once:\n%s", text, len(d.items), err, split, once)
			}
		}
	}
}
