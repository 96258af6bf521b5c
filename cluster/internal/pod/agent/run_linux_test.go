package agent

import (
	"fmt"
	"os/exec"
	"testing"
)

func TestExitCodeOfAProcess(t *testing.T) {
	for script, want := range map[string]int{"exit 3": 3, "kill -9 $$": 137} {
		err := fmt.Errorf("wrapped: %w", exec.Command("sh", "-c", script).Run())
		if got := describeExit(err, nil).Code; got != want {
			t.Errorf("%s: code %d, want %d", script, got, want)
		}
	}
}
