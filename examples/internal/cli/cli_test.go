package cli

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os/exec"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/need"
)

// echoTool prints what it has parsed.
var echoTool = Tool{
	Name:     "echo",
	Commands: []string{"lease", "lease grant", "lock"},
	Dispatch: func(_ context.Context, args []string, _ io.Reader, stdout, stderr io.Writer) int {
		var asJSON bool
		f := flag.NewFlagSet("echo", flag.ContinueOnError)
		f.SetOutput(stderr)
		OutputFlag(f, &asJSON, "one object")
		name := f.String("name", "", "a name")

		ownArgs := 100
		if args[0] == "lock" {
			f.Bool("wait", false, "wait for the lock")
			ownArgs = 2
		}

		switch err := ParseBeforeCommand(f, args, ownArgs); {
		case errors.Is(err, flag.ErrHelp):
		case err != nil:
			fmt.Fprintln(stderr, err)
			return exitUsage
		default:
			fmt.Fprintf(stdout, "%v %q %v", asJSON, *name, f.Args())
		}

		return 0
	},
}

func TestCommandLines(t *testing.T) {
	for _, c := range []struct{ args, stdout, stderr string }{
		{"a -name x b -json c", `true "x" [a b c]`, ""},
		{"a --name=x -o json", `true "x" [a]`, ""},
		{"- -5 -- -json --", `false "" [- -5 -json --]`, ""},
		{"-name -- a -json", `true "--" [a]`, ""},
		{"lock l -json ls -l -name", `true "" [lock l ls -l -name]`, ""},
		{"a -name", "", "needs an argument"},
		{"a -bogus", "", "-bogus"},
		{"-o yaml", "", "text or json"},
		{"help", "completion bash", ""},
		{"help lock", "wait for the lock", ""},
		{"help bogus", "", `no command "bogus"`},
		{"version", "echo ", ""},
		{"version -o json", `"name":"echo"`, ""},
		{"completion csh", "", "bash, zsh or fish"},
	} {
		var stdout, stderr strings.Builder
		status := echoTool.Run(t.Context(), strings.Fields(c.args), nil, &stdout, &stderr)
		if strings.Count(stdout.String(), c.stdout) != 1 || strings.Count(stderr.String(), c.stderr) != 1 ||
			(status == 0) != (c.stderr == "") {
			t.Errorf("%s: status %d, stdout %q, stderr %q; want %q and %q, once",
				c.args, status, &stdout, &stderr, c.stdout, c.stderr)
		}
	}
}

func TestCompletionInBash(t *testing.T) {
	need.Programs(t, "bash")

	var script strings.Builder
	echoTool.Run(t.Context(), []string{"completion", "bash"}, nil, &script, io.Discard)
	for typed, want := range map[string]string{
		"l":             "lease lock",
		"lease g":       "grant",
		"lease grant g": "",
		"lock x -w":     "-wait",
		"-w":            "",
		"completion f":  "fish",
	} {
		ask := fmt.Sprintf(`COMP_WORDS=(echo %s) COMP_CWORD=%d; _echo_complete; printf %%s "${COMPREPLY[*]}"`,
			typed, len(strings.Fields(typed)))
		got, err := exec.CommandContext(t.Context(), "bash", "-c", script.String()+ask).Output()
		if err != nil || string(got) != want {
			t.Errorf("%q completes to %q (%v), want %q", typed, got, err, want)
		}
	}
}

func TestSummary(t *testing.T) {
	const usage = "usage: echo\n\n  locks [NAME]  list the\n                locks\n  lock          hold one\n\nMore."

	for command, want := range map[string]string{"locks": "List the locks.", "lock": "Hold one.", "list": ""} {
		if got := Summary(usage, command); got != want {
			t.Errorf("%s: got %q, want %q", command, got, want)
		}
	}
}
