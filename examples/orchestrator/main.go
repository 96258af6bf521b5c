// Command orchestrator is a container orchestrator made of clusterparts, which kubectl, Helm and k9s speak to. It runs
// on Linux, as root. See https://github.com/clusterparts/clusterparts/blob/main/docs/start/tutorial.md and
// https://github.com/clusterparts/clusterparts/blob/main/docs/orchestrator/manual.md.
package main

import (
	"context"
	_ "embed"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/examples/orchestrator/internal/demo"
)

//go:embed orchestrator.service
var systemdUnit string

// A command has a part in the caller's process, a part in the running node, or both.
type command struct {
	name      string
	arguments string // the last may end in "..."
	flags     string // beside -config and -dir
	summary   string

	run       func(context.Context, *call) error // default: ask the node, and print its answer
	serve     func(*node, context.Context, *call) error
	onWorkers bool
}

func commands() []command {
	return []command{
		{name: "up", summary: "run this machine's node; the first time, start a cluster of one", run: runNode},
		{name: "join", arguments: "SERVER...", summary: "run it as a node of a cluster, with the token in $" + tokenVariable, run: runNode},
		{name: "status", summary: "show this node, and on a server all others", serve: (*node).printStatus, onWorkers: true},
		{name: "token worker", flags: "name ttl", summary: "print a token with which workers join", serve: (*node).createJoinToken},
		{name: "token server", flags: "name ttl", summary: "the same for servers, which are trusted with everything", serve: (*node).createJoinToken},
		{name: "token list", summary: "list those tokens, and the keys of the nodes", serve: (*node).listCredentials},
		{name: "token revoke", arguments: "ID", summary: "end one of them", serve: (*node).revokeCredential},
		{name: "token login", flags: "user group ttl", summary: "print a token for the page and the API", serve: (*node).createLogin},
		{name: "kubeconfig", flags: "user group ttl", summary: "print a kubeconfig", serve: (*node).printKubeconfig},
		{name: "user revoke", arguments: "USER", summary: "end a user's kubeconfigs and logins", serve: (*node).revokeUser},
		{name: "image push", arguments: "FILE NAME:TAG", summary: `store a static program, or the output of "docker save", as an image`, run: sendImage, serve: (*node).pushImage},
		{name: "backup", arguments: "FILE", summary: "save the cluster's objects", run: saveBackup, serve: (*node).streamBackup},
		{name: "restore", arguments: "FILE", flags: "key", summary: "make this stopped node the first server of a backup's cluster", run: restoreBackup},
		{name: "leave", summary: "move this node's pods away, and take it out of the cluster", serve: (*node).leaveCluster, onWorkers: true},
		{name: "forget", arguments: "NODE", summary: "remove a node that is gone for good", serve: (*node).forgetNode},
		{
			name:    "unit",
			summary: "print a unit for systemd",
			run:     func(_ context.Context, c *call) error { return c.printf("%s", systemdUnit) },
		},
		{
			name:    "demo",
			summary: "show it all on five simulated machines",
			run:     func(ctx context.Context, c *call) error { return demo.Run(ctx, c.out) },
		},
	}
}

// call is a parsed command line.
type call struct {
	command
	line []string
	args []string
	in   io.Reader
	out  io.Writer

	settings                             *settings
	configFile, dir, node, user, keyFile string
	groups                               []string
	ttl                                  time.Duration
}

func (c *call) printf(format string, args ...any) error {
	_, err := fmt.Fprintf(c.out, format, args...)
	return err
}

func main() {
	demo.Main()
	if os.Geteuid() == 0 { // for others it would make a user namespace, which no command has a use for
		container.Main()
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal ends the program at once
	os.Exit(runCommandLine(ctx, os.Args[1:], os.Stdout, os.Stderr))
}

func runCommandLine(ctx context.Context, line []string, stdout, stderr io.Writer) (exitCode int) {
	c, err := parseCommandLine(line)
	if errors.Is(err, flag.ErrHelp) {
		c.printUsage(stdout)
		return 0
	} else if err != nil {
		fmt.Fprintf(stderr, "orchestrator: %v\n\n", err)
		c.printUsage(stderr)
		return 2
	}

	c.out = stdout
	if c.run == nil {
		c.run = askNode
	}

	c.settings, err = loadSettings(c.configFile, c.dir)
	if err == nil {
		err = c.run(ctx, c)
	}

	if err != nil {
		fmt.Fprintf(stderr, "orchestrator %s: %v\n", c.name, err)
		return 1
	}

	return 0
}

// parseCommandLine returns a call also with an error, for its usage.
func parseCommandLine(line []string) (*call, error) {
	c := &call{line: line}
	var rest []string
	for _, cmd := range commands() {
		if words := strings.Fields(cmd.name); len(line) >= len(words) && slices.Equal(line[:len(words)], words) {
			c.command, rest = cmd, line[len(words):]
		}
	}

	switch {
	case c.name != "":
	case len(line) == 0 || slices.Contains([]string{"help", "h"}, strings.TrimLeft(line[0], "-")):
		return c, flag.ErrHelp
	default:
		return c, fmt.Errorf("there is no command %.40q", strings.Join(line[:min(len(line), 2)], " "))
	}

	for flags := c.flagSet(); len(rest) > 0; { // flags may follow arguments
		if err := flags.Parse(rest); err != nil {
			return c, err
		}
		rest = flags.Args()
		if len(rest) > 0 {
			c.args, rest = append(c.args, rest[0]), rest[1:]
		}
	}

	switch wanted := strings.Fields(c.arguments); {
	case len(c.args) < len(wanted):
		return c, fmt.Errorf("%s is missing", wanted[len(c.args)])
	case len(c.args) > len(wanted) && !strings.HasSuffix(c.arguments, "..."):
		return c, fmt.Errorf("unexpected argument %.40q", c.args[len(wanted)])
	case c.ttl < time.Second:
		return c, errors.New("-ttl must be at least 1s")
	case c.user == "" && len(c.groups) > 0:
		return c, errors.New("-group needs -user")
	}

	return c, nil
}

func (c *call) flagSet() *flag.FlagSet {
	var all, own flag.FlagSet
	all.StringVar(&c.configFile, "config", os.Getenv("ORCHESTRATOR_CONFIG"),
		"the configuration `file`; without one, "+defaultConfigFile+" if it exists")
	all.StringVar(&c.dir, "dir", "", "the node's `directory`, in place of that in the configuration")
	all.StringVar(&c.keyFile, "key", "", "a copy of a server's `secrets.key`, for a machine that has none")
	all.DurationVar(&c.ttl, "ttl", 24*time.Hour, "how long it is valid")

	// An unset variable in a script must not stand for "any node", or for the administrator.
	notEmpty := func(name, usage string, set func(string)) {
		all.Func(name, usage, func(value string) error {
			set(value)
			if value == "" {
				return errors.New("must not be empty")
			}
			return nil
		})
	}

	notEmpty("name", "the only `node` that may join with it", func(v string) { c.node = v })
	notEmpty("user", "the user's `name`, for roles (default: an administrator)", func(v string) { c.user = v })
	notEmpty("group", "a `group` of that user; may be repeated", func(v string) { c.groups = append(c.groups, v) })

	for name := range strings.FieldsSeq("config dir " + c.flags) {
		own.Var(all.Lookup(name).Value, name, all.Lookup(name).Usage)
	}

	own.SetOutput(io.Discard)
	return &own
}

func (c *call) printUsage(w io.Writer) {
	if c.name != "" {
		fmt.Fprintf(w, "usage: orchestrator %s [flags] %s\n\n", c.name, c.arguments)
		flags := c.flagSet()
		flags.SetOutput(w)
		flags.PrintDefaults()
		return
	}

	table := newTable(w)
	fmt.Fprint(table, "usage: orchestrator COMMAND [flags]; -h after a command lists its flags\n\n")
	for _, cmd := range commands() {
		fmt.Fprintf(table, "  %s %s\t%s\n", cmd.name, cmd.arguments, cmd.summary)
	}

	_ = table.Flush() // there is nowhere else to report to
}

func newTable(w io.Writer) *tabwriter.Writer { return tabwriter.NewWriter(w, 0, 0, 3, ' ', 0) }
