package manifest

import (
	"strings"
	"testing"
)

func TestNestingOfListsIsLimited(t *testing.T) {
	nested := func(depth int) []byte {
		lists := strings.Repeat(`{"apiVersion":"v1","kind":"List","items":[`, depth)
		return []byte(lists + `{"apiVersion":"v1","kind":"Pod"}` + strings.Repeat("]}", depth))
	}

	if objects, faults := Objects(nested(maxListDepth)); len(objects) != 1 || faults != nil {
		t.Errorf("at the limit: %d objects, faults %v", len(objects), faults)
	}
	if objects, faults := Objects(nested(maxListDepth + 1)); len(objects) != 0 || len(faults) != 1 {
		t.Errorf("beyond the limit: %d objects, faults %v", len(objects), faults)
	}
}
