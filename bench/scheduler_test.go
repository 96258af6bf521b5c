package main

import "testing"

// The measurement itself fails if a pod is left unplaced.
func TestPlaceMixedPods(t *testing.T) {
	if rate, err := placeFor("mixed", 1); err != nil || rate <= 0 {
		t.Errorf("%v pods/s, %v", rate, err)
	}
}
