package manifest

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
)

func TestUnknownFieldsAreDroppedAndNearMissesMarked(t *testing.T) {
	type inner struct {
		Port     Unread `json:"port"`
		Protocol Unread `json:"protocol"`
	}
	var target struct {
		Selector map[string]string `json:"selector"`
		Ports    []struct {
			inner
			Port int `json:"port"`
		} `json:"ports"`
	}

	data := []byte(
		`{"selector":{"app":"a"},"selector.app":1,"selectors":1,"ports":[{"port":"x","protcol":1,"later":{}}]}`,
	)

	var tree any
	if err := json.Unmarshal(data, &tree); err != nil {
		t.Fatal(err)
	}

	faults := Decode(data, &target)
	var got []string
	for _, f := range DropUnknown(tree, faults) {
		got = append(got, f.String())
		if f.IsNearMiss() != (f.Path == "ports[0].protcol") { // "selectors" is no slip beside "selector"
			t.Errorf("%v: near miss: %v", f, f.IsNearMiss())
		}
	}

	slices.Sort(got)
	want := "ports[0].later: unknown field; ports[0].protcol: unknown field, perhaps protocol; selector.app: unknown field; selectors: unknown field"
	if strings.Join(got, "; ") != want || len(faults) != 5 {
		// The fifth is the port, whose type hides that of the embedded field.
		t.Errorf("dropped %q of %v", got, faults)
	}

	if rest, _ := json.Marshal(tree); string(rest) != `{"ports":[{"port":"x"}],"selector":{"app":"a"}}` {
		t.Errorf("left %s", rest)
	}
}
