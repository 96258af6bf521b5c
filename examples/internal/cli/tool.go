// Package cli gives the example tools one command line: flags anywhere, -o json, and the commands help, version and
// completion. It extends package flag, whose single-dash long flags the tools were released with.
package cli

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"regexp"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
)

const exitUsage = 2

const builtinUsage = `
  help [COMMAND]            print the usage
  version                   print the version
  completion bash|zsh|fish  print a script for shell completion

Flags may stand before or after the arguments; everything after -- is an argument.
`

// Tool is a command-line program.
type Tool struct {
	Name     string
	Commands []string // for help and completion; a subcommand is written "lease grant"

	// Dispatch runs the tool's own commands and returns the exit status. Given -h, alone or after one of Commands, it
	// must print the usage and do nothing else.
	Dispatch func(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int
}

// Run answers help, version and completion, and passes all other arguments to Dispatch. It returns the exit status.
func (t Tool) Run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	if len(args) == 0 {
		return t.Dispatch(ctx, args, stdin, stdout, stderr)
	}

	var err error
	switch args[0] {
	case "help", "-h", "-help", "--help":
		err = t.printHelp(ctx, strings.Join(args[1:], " "), stdout)
	case "version", "-version", "--version":
		err = t.printVersion(args[1:], stdout)
	case "completion":
		err = t.printCompletion(ctx, strings.Join(args[1:], " "), stdout)
	default:
		return t.Dispatch(ctx, args, stdin, stdout, stderr)
	}

	if err != nil && !errors.Is(err, flag.ErrHelp) {
		fmt.Fprintf(stderr, "%s: %v\n", t.Name, err)
		return exitUsage
	}

	return 0
}

func (t Tool) printHelp(ctx context.Context, command string, w io.Writer) error {
	switch {
	case command == "" || slices.Contains(builtinCommands, command):
		fmt.Fprint(w, t.commandUsage(ctx, ""), builtinUsage)
	case slices.Contains(t.Commands, command):
		fmt.Fprint(w, t.commandUsage(ctx, command))
	default:
		return fmt.Errorf("no command %q; see %s help", command, t.Name)
	}
	return nil
}

func (t Tool) commandUsage(ctx context.Context, command string) string {
	var usage strings.Builder
	t.Dispatch(ctx, append(strings.Fields(command), "-h"), strings.NewReader(""), &usage, &usage)
	return usage.String()
}

func (t Tool) printVersion(args []string, w io.Writer) error {
	var asJSON bool
	f := flag.NewFlagSet(t.Name+" version", flag.ContinueOnError)
	f.SetOutput(w)
	OutputFlag(f, &asJSON, "one object")
	if err := Parse(f, args); err != nil {
		return err
	}

	if f.NArg() > 0 {
		return errors.New("version takes no arguments")
	}

	version, platform := "(devel)", runtime.GOOS+"/"+runtime.GOARCH
	if info, ok := debug.ReadBuildInfo(); ok && info.Main.Version != "" {
		version = info.Main.Version
	}

	if asJSON {
		return json.NewEncoder(w).Encode(map[string]string{
			"name":     t.Name,
			"version":  version,
			"go":       runtime.Version(),
			"platform": platform,
		})
	}

	_, err := fmt.Fprintln(w, t.Name, version, runtime.Version(), platform)
	return err
}

// Summary returns, as a sentence, what the list of commands in a usage text says of one command. In that list, two or
// more spaces precede each description, which may go on in lines that are indented further.
func Summary(usage, command string) string {
	entry := regexp.MustCompile(`(?m)^  ` + regexp.QuoteMeta(command) + `(?: \S+)*  +(\S.*(?:\n   .*)*)`)
	match := entry.FindStringSubmatch(usage)
	if match == nil {
		return ""
	}

	text := strings.Join(strings.Fields(match[1]), " ")
	return strings.ToUpper(text[:1]) + text[1:] + "."
}
