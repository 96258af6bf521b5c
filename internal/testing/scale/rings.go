package scale

import (
	"os"
	"testing"
)

// Tests run in three rings: the README's command, which has -short; the gate; and the nightly run. A test is in all
// three unless it calls one of these functions.

// Gate skips the test under -short. It is for a costly test of a feature that the README's command shows otherwise.
//
// If [Env] is set, the test runs all the same. So an emulated machine can use -short for its smaller sizes, and lose no
// test.
func Gate(t testing.TB) {
	t.Helper()
	if testing.Short() && os.Getenv(Env) == "" {
		t.Skip("a costly test; it runs without -short")
	}
}

// Nightly skips the test below scale 1. It is for a test that takes too long for each commit and cannot be made
// smaller. The nightly run and the search for planted faults run such tests.
func Nightly(t testing.TB) {
	t.Helper()
	if Factor() < 1 {
		t.Skipf("a long test; %s=1 runs it", Env)
	}
}
