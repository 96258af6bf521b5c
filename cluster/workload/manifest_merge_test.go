package workload

import (
	"encoding/json"
	"testing"
)

// An unknown field of a template may have any value.
func TestMergeTakesANameThatIsNoText(t *testing.T) {
	before, after := json.RawMessage(`[{"name":{"a":1}}]`), json.RawMessage(`[{"name":{"a":2}}]`)
	expectSameJSON(t, "merged", mergeChange(asTree(before), asTree(before), asTree(after)), after)
}
