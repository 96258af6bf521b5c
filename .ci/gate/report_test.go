package main

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
)

// TestReport reads the output of a real go test.
func TestReport(t *testing.T) {
	dir := t.TempDir()
	err := os.CopyFS(dir, fstest.MapFS{
		"go.mod":           {Data: []byte("module m\ngo 1.26\n")},
		"broken/a_test.go": {Data: []byte("package broken; var _ = missing")},
		"good/a_test.go": {Data: []byte(`package good; import ("os/exec"; "testing")
			func TestPasses(t *testing.T) { t.Log("quiet") }
			func TestLong(t *testing.T) { t.Log("first"); t.Skip("only by night") }
			func TestTool(t *testing.T) { _, err := exec.LookPath("no-such-tool"); t.Skip(err) }`)},
		"bad/a_test.go": {Data: []byte(`package bad; import "testing"
			func TestFails(t *testing.T) { t.Run("sub", func(t *testing.T) { t.Error("loud") }) }
			func TestCrashes(t *testing.T) { go panic("in a goroutine"); select {} }`)},
	})
	if err != nil {
		t.Fatal(err)
	}

	events, _ := exec.CommandContext(t.Context(), "go", "test", "-C", dir, "-vet=off", "-json",
		"./...").CombinedOutput()
	results := filepath.Join(dir, "results")

	var out strings.Builder
	if err := report(&out, bytes.NewReader(append(events, "no JSON\n"...)), results); err != nil {
		t.Fatal(err)
	}
	if err := summarize(&out, []string{results}, false); err != nil {
		t.Errorf("outside CI: %v", err)
	}

	for _, want := range []string{
		"ok  \tm/good\t", "FAIL\tm/bad\t", "--- FAIL: TestFails/sub", "loud", "panic: in a goroutine",
		"undefined: missing", "no JSON\n",
		"\nskipped m/good TestLong: only by night\n", "\nskipped m/good TestTool: exec: ",
		"\n1 passed, 4 failed, 2 skipped\n",
		"\nfailed m/bad TestCrashes\npanic: in a goroutine", "\nfailed m/broken \n", "\nfailed m/bad TestFails/sub\n",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("%q is missing from\n%s", want, &out)
		}
	}

	for _, unwanted := range []string{"quiet", "first", "=== RUN", "PASS"} {
		if strings.Contains(out.String(), unwanted) {
			t.Errorf("%q is in\n%s", unwanted, &out)
		}
	}

	if err := summarize(&out, []string{results}, true); err == nil || !strings.Contains(err.Error(), "TestTool") ||
		strings.Contains(err.Error(), "TestLong") {
		t.Errorf("in CI: %v", err)
	}
}
