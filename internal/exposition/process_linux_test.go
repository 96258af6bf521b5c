package exposition

import "testing"

func TestListingOfDescriptorsEndsAtItsLimit(t *testing.T) {
	for limit := range int64(4) { // a process has at least three
		if count, isKnown := countEntries("/proc/self/fd", limit); count != limit || !isKnown {
			t.Errorf("%d are listed (%t); want %d", count, isKnown, limit)
		}
	}
}
