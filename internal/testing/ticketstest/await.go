package ticketstest

import (
	"testing"
	"time"
)

// patience is a deadline that only a hang should miss.
const patience = 5 * time.Minute

// Await repeats check until it returns nil, or ends the test.
func Await(t testing.TB, what string, check func() error) {
	t.Helper()

	began := time.Now()
	for err := check(); err != nil; err = check() {
		if time.Since(began) > patience {
			t.Fatalf("waiting for %s: %v", what, err)
		}
		time.Sleep(300 * time.Millisecond)
	}
}
