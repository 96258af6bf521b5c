package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"
)

const asProgram = "CLUSTERPARTS_ROOMS_TEST"

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		main()
		return
	}
	os.Exit(m.Run())
}

func TestRoomGoesOnElsewhereWithItsScore(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()

	cmd := exec.CommandContext(ctx, os.Args[0])
	cmd.Env = append(os.Environ(), asProgram+"=1", "TMPDIR="+t.TempDir())
	out, err := cmd.CombinedOutput()

	lines := strings.Split(strings.TrimSpace(string(out)), "\n")
	if err != nil || len(lines) != 7 {
		t.Fatalf("%v\n%s", err, out)
	}

	cut, last := strings.TrimSuffix(lines[3], " is cut off"), 0
	for i, line := range append(lines[:3], lines[4:]...) {
		var node string
		var score int
		_, err := fmt.Sscanf(line, "desert on %2s: score %d", &node, &score)
		if err != nil || score <= last || i == 2 && node != cut || i >= 3 && node == cut {
			t.Fatalf("line %q in\n%s", line, out)
		}
		last = score
	}
}
