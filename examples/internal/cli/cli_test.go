package cli

import (
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"io"
	"os/exec"
	"strings"
	"testing"
	"unicode/utf16"
	"unicode/utf8"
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
		if strings.Count(stdout.String(), c.stdout) != 1 || strings.Count(stderr.String(), c.stderr) != 1 || (status == 0) != (c.stderr == "") {
			t.Errorf("%s: status %d, stdout %q, stderr %q; want %q and %q, once", c.args, status, &stdout, &stderr, c.stdout, c.stderr)
		}
	}
}

func TestCompletionInBash(t *testing.T) {
	if _, err := exec.LookPath("bash"); err != nil {
		t.Skip(err)
	}
	var script strings.Builder
	echoTool.Run(t.Context(), []string{"completion", "bash"}, nil, &script, io.Discard)
	for typed, want := range map[string]string{"l": "lease lock", "lease g": "grant", "lease grant g": "", "lock x -w": "-wait", "-w": "", "completion f": "fish"} {
		ask := fmt.Sprintf(`COMP_WORDS=(echo %s) COMP_CWORD=%d; _echo_complete; printf %%s "${COMPREPLY[*]}"`, typed, len(strings.Fields(typed)))
		got, err := exec.CommandContext(t.Context(), "bash", "-c", script.String()+ask).Output()
		if err != nil || string(got) != want {
			t.Errorf("%q completes to %q (%v), want %q", typed, got, err, want)
		}
	}
}

func TestDecodeTextNamesTheDamagedLine(t *testing.T) {
	for _, damage := range []string{"b", "\x00\xd8", "\x00\xd8b\x00", "\x00\x00"} {
		if _, err := DecodeText([]byte("\xff\xfea\x00\n\x00" + damage)); err == nil || !strings.HasPrefix(err.Error(), "line 2") {
			t.Errorf("%q: %v", damage, err)
		}
	}
}

func FuzzDecodeText(f *testing.F) {
	f.Add("kind: Pod\n---\n\nname: é😀\n")
	f.Fuzz(func(t *testing.T, clean string) {
		DecodeText([]byte(clean))
		if !utf8.ValidString(clean) || strings.ContainsAny(clean, "\r\x00\ufeff") {
			return
		}
		clean = "#" + clean
		for _, text := range []string{clean, "\ufeff" + strings.ReplaceAll(clean, "\n", "\r\n"), strings.ReplaceAll(clean, "\n", "\r")} {
			little, _ := binary.Append(nil, binary.LittleEndian, utf16.Encode([]rune(text)))
			big, _ := binary.Append(nil, binary.BigEndian, utf16.Encode([]rune(text)))
			for _, saved := range [][]byte{[]byte(text), little, big} {
				if got, err := DecodeText(saved); err != nil || string(got) != clean {
					t.Errorf("%q gives %q, %v", saved, got, err)
				}
			}
		}
	})
}
