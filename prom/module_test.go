package prom_test

import (
	"os"
	"regexp"
	"testing"
)

// The go command ignores the replace directives of a dependency, so a requirement that needs one fails for every user.
func TestModuleNeedsNoReplacement(t *testing.T) {
	mod, err := os.ReadFile("go.mod")
	if err != nil {
		t.Fatal(err)
	}
	if line := regexp.MustCompile(`.*(=>|v0\.0\.0-00010101).*`).Find(mod); line != nil {
		t.Errorf("users cannot resolve %s", line)
	}
}
