package repotest

import (
	"os"
	"testing"
)

// enterRoot makes the repository's root the test's working directory. TestMain must not do that for all: go test's
// cache would miss the change of directory, and look for the files that a test read in the wrong place.
func enterRoot(t *testing.T) {
	t.Helper()
	t.Chdir("../../..")

	if _, err := os.Stat("prom/go.mod"); err != nil {
		t.Skip("it needs a clone; the main module's archive lacks the other modules")
	}
}
