package main

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

func TestCommandLine(t *testing.T) {
	if args := os.Getenv("TICKETS_TEST_ARGS"); args != "" {
		os.Args = strings.Fields("tickets " + args)
		main()
	}

	for _, x := range []struct {
		args, want string
		status     int
	}{
		{"help", "usage: tickets", 0},
		{"version", "tickets ", 0},
		{"-version", "tickets ", 0},
		{"-founders t1, t2", `tickets: unexpected argument "t2"`, 2},
	} {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestCommandLine$")
		cmd.Env = append(os.Environ(), "TICKETS_TEST_ARGS="+x.args)

		out, err := cmd.CombinedOutput()
		if cmd.ProcessState.ExitCode() != x.status || !strings.HasPrefix(string(out), x.want) {
			t.Errorf("%s: %v, %q", x.args, err, out)
		}
	}
}
