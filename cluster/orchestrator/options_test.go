package orchestrator_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/orchestrator"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// printingCommand prints its name and its arguments.
func printingCommand(name, arguments string) orchestrator.Command {
	return orchestrator.Command{
		Name:      name,
		Arguments: arguments,
		Summary:   "the summary of " + name,
		Run: func(_ context.Context, call *orchestrator.Call) error {
			_, err := fmt.Fprintf(call.Stdout, "own %s %q\n", name, call.Args)
			return err
		},
	}
}

// useSettings makes an empty working directory, and returns Options for a program whose settings file is there.
func useSettings(t *testing.T, text string, commands ...orchestrator.Command) orchestrator.Options {
	t.Chdir(t.TempDir())
	t.Setenv("MY_TOOL_CONFIG", "settings.yaml")
	writeText(t, "settings.yaml", "dir: node\n"+text)

	return orchestrator.Options{Name: "my-tool", Commands: commands}
}

func TestBadOptionsAreExplained(t *testing.T) {
	withCommands := func(commands ...orchestrator.Command) orchestrator.Options {
		return orchestrator.Options{Commands: commands}
	}

	takesDir := printingCommand("a", "")
	takesDir.Flags = func(flags *flag.FlagSet) any { return flags.String("dir", "", "") }

	for _, c := range []struct {
		options orchestrator.Options
		want    string
	}{
		{orchestrator.Options{Name: "My Tool"}, "Name"},
		{orchestrator.Options{Name: "../etc"}, "Name"},
		{orchestrator.Options{Settings: Settings{}}, "must be a pointer to a struct"},
		{orchestrator.Options{Settings: (*Settings)(nil)}, "must be a pointer to a struct"},
		{orchestrator.Options{Settings: new(string)}, "must be a pointer to a struct"},
		{orchestrator.Options{Controllers: []workload.Controller{nil}}, "is nil"},
		{withCommands(printingCommand("", "")), "Commands[0].Name"},
		{withCommands(printingCommand("a  b", "")), "Commands[0].Name"},
		{withCommands(printingCommand("help me", "")), "reserved"},
		{withCommands(printingCommand("builtin", "")), "reserved"},
		{withCommands(printingCommand("a", ""), printingCommand("a", "")), "Commands[1].Name"},
		{withCommands(printingCommand("a", "[A] B")), "optional ones last"},
		{withCommands(printingCommand("a", "A... B")), "only the last"},
		{withCommands(orchestrator.Command{Name: "a"}), "Commands[0].Summary"},
		{withCommands(orchestrator.Command{Name: "a"}), "or Serve is required"},
		{withCommands(takesDir), "defines -dir"},
	} {
		expectRun(t, c.options, "version", 1, c.want)
	}
}

func TestNameIsUsedEverywhere(t *testing.T) {
	options := useSettings(t, "")
	said := expectRun(t, options, "help", 0, "usage: my-tool COMMAND") +
		expectRun(t, options, "help", 0, "$MY_TOOL_TOKEN") +
		expectRun(t, options, "up -h", 0, "/etc/my-tool.yaml") +
		expectRun(t, options, "version", 0, "my-tool devel (go") +
		expectRun(t, options, "status", 1, `needs "my-tool join SERVER"`) +
		expectRun(t, options, "join 127.0.0.1", 1, `set MY_TOOL_TOKEN to what "my-tool token worker"`) +
		expectRun(t, options, "demo", 2, `my-tool: there is no command "demo"`)
	if strings.Contains(said, "orchestrator") {
		t.Errorf("the default name appears in:\n%s", said)
	}

	expectRun(t, options, "unit", 0, "ExecStart=/usr/local/bin/my-tool up -existing\n")
	expectRun(t, options, "unit", 0, `run "my-tool join" once`)

	t.Setenv("MY_TOOL_TOKEN", "cut short")
	expectRun(t, options, "join 127.0.0.1", 1, "the token is damaged")
	if _, isSet := os.LookupEnv("MY_TOOL_TOKEN"); isSet {
		t.Error("the token is still in the environment")
	}

	writeText(t, "settings.yaml", "")
	expectRun(t, options, "status", 1, filepath.FromSlash("/var/lib/my-tool"))
}

func TestOwnSettings(t *testing.T) {
	for _, c := range []struct {
		text     string
		exitCode int
		want     string
	}{
		{"", 0, "image default"},
		{"custom:", 0, "image default"},
		{"custom: {image: game}", 0, "image game"},
		{"custom: {imag: game}", 1, `unknown field "custom.imag"`},
		{"custom: {Image: game}", 1, `unknown field "custom.Image"`},
		{"custom: {image: a, image: b}", 1, `"image" already set`},
		{"custom: {image: [a]}", 1, "custom.image"},
		{"custom: 5", 1, "custom"},
		{`custom: {image: ""}`, 1, "settings.yaml: custom: image must not be empty"},
		{"image: game", 1, `unknown field "image"`},
	} {
		own := Settings{Image: "default"}
		options := useSettings(t, c.text, orchestrator.Command{
			Name:    "show",
			Summary: "print the image",
			Run: func(_ context.Context, call *orchestrator.Call) error {
				_, err := fmt.Fprintln(call.Stdout, "image", own.Image)
				return err
			},
		})
		options.Settings = &own

		expectRun(t, options, "show", c.exitCode, c.want)
		expectRun(t, options, "version", 0, "devel")
	}

	expectRun(t, useSettings(t, "custom: {image: game}"), "status", 1, `unknown field "custom"`)
}

func TestOwnCommandsTakePrecedence(t *testing.T) {
	options := useSettings(t, "",
		printingCommand("version", ""),
		printingCommand("token", "[WORD]"),
		printingCommand("backup list", ""),
		printingCommand("room", "NAME"),
		printingCommand("room list", ""))

	expectRun(t, options, "version", 0, "own version")
	expectRun(t, options, "builtin version", 0, "devel")
	expectRun(t, options, "token list", 0, `own token ["list"]`)
	expectRun(t, options, "builtin token list", 1, "no node is running")
	expectRun(t, options, "backup list", 0, "own backup list")
	expectRun(t, options, "backup file", 1, "no node is running")
	expectRun(t, options, "room list", 0, "own room list []")
	expectRun(t, options, "room lobby", 0, `own room ["lobby"]`)
	expectRun(t, options, "builtin room lobby", 2, "there is no command")
	expectRun(t, options, "builtin", 2, "there is no command")

	for _, want := range []string{"the summary of room list", "  builtin token list ", "  backup FILE "} {
		expectRun(t, options, "help", 0, want)
	}
	expectRun(t, options, "builtin version -h", 0, "usage: my-tool builtin version [flags]")
}

func TestOwnArguments(t *testing.T) {
	options := useSettings(t, "", printingCommand("show", "A [B]"), printingCommand("exec", "POD [WORD...]"))

	expectRun(t, options, "show", 2, "A is missing")
	expectRun(t, options, "show a", 0, `["a"]`)
	expectRun(t, options, "show a -dir elsewhere b", 0, `["a" "b"]`)
	expectRun(t, options, "show -- -a -dir elsewhere", 0, `["-a"]`)
	expectRun(t, options, "show a b c", 2, `unexpected argument "c"`)
	expectRun(t, options, "exec web", 0, `["web"]`)
	expectRun(t, options, "exec web ls -l", 2, "not defined: -l")
	expectRun(t, options, "exec web -- ls -l -- -dir", 0, `["web" "ls" "-l" "--" "-dir"]`)
}

type countFlags struct{ count int }

func (f *countFlags) Validate() error {
	if f.count < 0 {
		return errors.New("-count must not be negative")
	}
	return nil
}

func TestOwnFlags(t *testing.T) {
	options := useSettings(t, "", orchestrator.Command{
		Name:    "count",
		Summary: "print the count",
		Flags: func(flags *flag.FlagSet) any {
			f := new(countFlags)
			flags.IntVar(&f.count, "count", 3, "how many")
			return f
		},
		Run: func(_ context.Context, call *orchestrator.Call) error {
			_, err := fmt.Fprintln(call.Stdout, "count", call.Flags.(*countFlags).count, "in", call.Dir)
			return err
		},
	})

	expectRun(t, options, "count -count 5", 0, "count 5 in "+must(filepath.Abs("node")))
	expectRun(t, options, "count -dir other", 0, "count 3 in "+must(filepath.Abs("other")))
	expectRun(t, options, "count -count -1", 2, "-count must not be negative")
	expectRun(t, options, "count -h", 0, "how many (default 3)")
	expectRun(t, options, "status -count 1", 2, "not defined: -count")
}

func TestOwnCommandUsesTheGivenStreams(t *testing.T) {
	options := useSettings(t, "", orchestrator.Command{
		Name:    "copy",
		Summary: "copy the input",
		Run: func(ctx context.Context, call *orchestrator.Call) error {
			io.Copy(call.Stdout, call.Stdin)
			fmt.Fprintln(call.Stderr, "a warning")
			return call.AskNode(ctx, nil, call.Stdout)
		},
	})

	var stdout, stderr strings.Builder
	code := orchestrator.Run(t.Context(), options, []string{"copy"}, strings.NewReader("input"), &stdout, &stderr)

	const wantErrors = "a warning\nmy-tool copy: the command has no part that runs in the node\n"
	if code != 1 || stdout.String() != "input" || stderr.String() != wantErrors {
		t.Errorf("exit code %d, output %q, errors %q", code, &stdout, &stderr)
	}
}

func TestConfigureComesBeforeAnythingIsWritten(t *testing.T) {
	// The address is invalid, so that no node opens even if a check is missing.
	options := useSettings(t, "name: m1\nlisten: nowhere\napi: {hosts: [api.example]}\ncustom: {image: game}")

	var own Settings
	options.Settings = &own
	options.Addons = []cluster.Addon{namedAddon("mine")}
	options.Controllers = []workload.Controller{rooms}
	options.Configure = func(setup *orchestrator.Setup) error {
		cfg := setup.Cluster
		return fmt.Errorf("%s %s %s %v %s %d",
			own.Image, setup.Role, cfg.Name, setup.API.Hosts, cfg.Addons[0].Name, len(cfg.Controllers))
	}
	expectRun(t, options, "up", 1, "configuring the node: game server m1 [api.example] mine 1")

	options.Configure = func(setup *orchestrator.Setup) error {
		setup.Cluster.Dir += "2"
		return nil
	}
	expectRun(t, options, "up", 1, "Cluster.Dir")

	if files := must(os.ReadDir(".")); len(files) != 1 {
		t.Errorf("the directory has %v", files)
	}
}
