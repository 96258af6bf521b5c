// Package loopbacktest lets a test choose between the two kinds of loopback networks that package loopback knows.
package loopbacktest

import (
	"testing"

	"github.com/clusterparts/clusterparts/internal/loopback"
)

// NeedAll skips the test unless the machine has all of 127.0.0.0/8.
func NeedAll(t testing.TB) {
	t.Helper()
	if loopback.IsSingle() {
		t.Skip("this machine lacks the loopback addresses other than 127.0.0.1")
	}
}

// WithSingle runs test where 127.0.0.1 is the only loopback address. If the machine has more, WithSingle runs t again
// in a process with a network namespace of its own, so t must do nothing else.
func WithSingle(t *testing.T, test func(*testing.T)) {
	t.Helper()
	if loopback.IsSingle() {
		test(t)
	} else {
		runInNamespace(t, test)
	}
}
