package scale

import "testing"

// Nightly skips the test below scale 1. It is for a test that takes too long for each commit and cannot be made
// smaller. The nightly run and the search for planted faults run such tests.
func Nightly(t testing.TB) {
	t.Helper()
	if Factor() < 1 {
		t.Skipf("a long test; %s=1 runs it", Env)
	}
}
