package ticketstest

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func runIn(t *testing.T, dir, program string, args ...string) string {
	t.Helper()

	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Dir = dir
	said, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", cmd, err, said)
	}

	return string(said)
}

// buildService compiles examples/tickets with movable clocks and pauses, and with patches of the repository.
func buildService(t *testing.T, patches ...string) (program string) {
	root, err := filepath.Abs("../../..")
	must(t, err)

	dir := t.TempDir()
	replaced := map[string]string{
		root + "/examples/tickets/trial_clock.go": root + "/internal/site/testdata/clock.go",
		root + "/examples/tickets/trial_pause.go": root + "/internal/testing/ticketstest/testdata/pause.go",
	}
	for _, patch := range patches {
		for line := range strings.Lines(runIn(t, root, "git", "apply", "--numstat", patch)) {
			file := strings.Fields(line)[2]
			runIn(t, root, "cp", "--parents", file, dir)
			replaced[filepath.Join(root, file)] = filepath.Join(dir, file)
		}
		runIn(t, dir, "git", "apply", filepath.Join(root, patch))
	}

	overlay, err := json.Marshal(map[string]any{"Replace": replaced})
	must(t, err)
	must(t, os.WriteFile(dir+"/overlay.json", overlay, 0o600))

	program = dir + "/tickets"
	runIn(t, root, "go", "build", "-overlay", dir+"/overlay.json", "-ldflags=-w -checklinkname=0",
		"-o", program, "./examples/tickets")
	return program
}
