package main

import (
	"bufio"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
)

func TestStayServesTheDashboardUntilInterrupted(t *testing.T) {
	if testing.Short() {
		t.Skip("it runs the whole story")
	}
	t.Parallel()

	for _, mode := range []string{"userspace", "kernel"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			if mode == "kernel" {
				needKernel(t)
			}
			visitDashboard(t, mode)
		})
	}
}

func visitDashboard(t *testing.T, mode string) {
	tmp := t.TempDir()
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-stay", "-mode", mode)
	cmd.Env = []string{asProgram + "=1", "TMPDIR=" + tmp} // no PATH, since it needs no other program
	out, _ := cmd.StdoutPipe()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	var state []byte
	for lines := bufio.NewScanner(out); lines.Scan(); {
		t.Log(lines.Text())
		_, port, found := strings.Cut(lines.Text(), "dashboard: http://127.0.0.1:")
		if !found {
			continue
		}

		answer, err := http.Get("http://127.0.0.1:" + port + "state.json")
		if err != nil {
			t.Fatal(err)
		}
		state, _ = io.ReadAll(answer.Body)
		answer.Body.Close()

		cmd.Process.Signal(os.Interrupt)
	}

	if err := cmd.Wait(); err != nil || !strings.Contains(string(state), "default/web") {
		t.Errorf("it ended with %v, and showed %.200q", err, state)
	}
	if left, _ := os.ReadDir(tmp); len(left) > 0 {
		t.Errorf("left in its directory: %v", left)
	}
}
