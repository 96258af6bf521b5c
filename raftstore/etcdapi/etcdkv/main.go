// Etcdkv is a replicated store that speaks etcd's API.
//
//	etcdkv serve -dir /tmp/n1
//	etcdctl put greeting hello
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/buildversion"
	"github.com/clusterparts/clusterparts/internal/errortext"
	"github.com/clusterparts/clusterparts/raftstore/etcdapi"
)

const usage = `usage: etcdkv command [flags]
       etcdkv [etcd's flags]

  serve     run a node, and serve etcd's API
  copy      copy keys and leases from a running etcd or etcdkv into another
  backup    write a backup of a running store to a file
  restore   create the folder of a new cluster's first node from a backup or a snapshot
  version   print the version of this program, and of etcd's API that it serves

Without a command it runs a node from etcd's flags and ETCD_* variables, as in "etcdkv --data-dir d".
"etcdkv command -h" has the flags, and "etcdkv etcd -h" has etcd's.
Exit status: 0 done; 1 failed; 2 wrong arguments; 3 the copy differs.
`

// summaries begin the help of each command.
var summaries = map[string]string{
	"serve":   "Runs a node of the store, and serves etcd's API, until it is interrupted.",
	"copy":    "Copies keys and leases from a running etcd or etcdkv into another.",
	"backup":  "Writes a backup of a running store to a file.",
	"restore": "Creates the folder of a new cluster's first node from a backup or a snapshot.",
	"etcd":    "Runs a node from etcd's flags and ETCD_* variables. The word etcd may be left out.",
	"version": "Prints the version of this program, and of etcd's API that it serves.",
}

// command declares its flags, and returns what runs once they are parsed.
type command func(*flag.FlagSet) func(ctx context.Context, stdout, stderr io.Writer) error

var commands = map[string]command{
	"serve": serveCommand, "copy": copyCommand, "backup": backupCommand, "restore": restoreCommand, "etcd": etcdCommand,
	"version": func(*flag.FlagSet) func(context.Context, io.Writer, io.Writer) error {
		return func(_ context.Context, stdout, _ io.Writer) error {
			_, err := fmt.Fprintf(stdout, "etcdkv %s, with the API of etcd %s\n",
				buildversion.String(), etcdapi.Version)
			return err
		}
	},
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal does not wait for the handover
	code := runCommand(ctx, os.Args[1:], os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

func runCommand(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	if len(args) > 0 && slices.Contains([]string{"help", "-h", "-help", "--help"}, args[0]) {
		if len(args) == 1 || args[1] == "help" {
			fmt.Fprint(stdout, usage)
			return 0
		}
		if commands[args[1]] != nil {
			stderr = stdout
		}
		args = []string{args[1], "-h"}
	}

	if len(args) > 0 && strings.HasPrefix(args[0], "-") || len(args) == 0 && hasEtcdSettings() {
		args = append([]string{"etcd"}, args...)
	}

	if len(args) == 0 || commands[args[0]] == nil {
		if len(args) > 0 {
			fmt.Fprintf(stderr, "etcdkv: there is no command %.40q\n\n", args[0])
		}
		fmt.Fprint(stderr, usage)
		return 2
	}

	flags := flag.NewFlagSet("etcdkv "+args[0], flag.ContinueOnError)
	flags.SetOutput(stderr)
	flags.Usage = func() {
		fmt.Fprintf(flags.Output(), "usage: %s [flags]\n\n%s\n\n", flags.Name(), summaries[args[0]])
		flags.PrintDefaults()
	}

	run := commands[args[0]](flags)
	err := flags.Parse(args[1:])
	switch {
	case errors.Is(err, flag.ErrHelp):
		return 0
	case err != nil:
		return 2 // Parse has said why
	case flags.NArg() > 0:
		err = badFlag(flags.Arg(0), "is not a flag")
	default:
		err = run(ctx, stdout, stderr)
	}

	if err == nil {
		return 0
	}

	names := flagsOfFields
	if args[0] == "etcd" {
		names = etcdFlagsOfFields
	}

	fmt.Fprintln(stderr, "etcdkv:", errortext.Render(err, names.nameFlag))
	switch {
	case errors.As(err, new(*clusterparts.FieldError)):
		return 2
	case errors.Is(err, errDiffers):
		return 3
	}

	return 1
}

// flagNames has the flag that fills each field of a Config.
type flagNames map[string]string

// nameFlag words a FieldError by its flag. What follows the field in the path stays, as in "-join[1]".
func (n flagNames) nameFlag(err error, text string) string {
	fault, isField := err.(*clusterparts.FieldError) //nolint:errorlint // Render walks the tree
	if !isField {
		return text
	}

	field, within := fault.Path, ""
	if i := strings.IndexAny(field, ".["); i >= 0 {
		field, within = field[:i], field[i:]
	}

	if name, found := n[fault.Object+"."+field]; found {
		return name + within + ": " + fault.Reason
	}

	return text
}

var flagsOfFields = flagNames{
	"raftstore.Config.Name":            "-name",
	"raftstore.Config.Dir":             "-dir",
	"raftstore.Config.Cluster":         "-cluster",
	"raftstore.Config.Listen":          "-listen",
	"raftstore.Config.Advertise":       "-advertise",
	"raftstore.Config.Join":            "-join",
	"raftstore.Config.BootstrapExpect": "-expect",
	"raftstore.Config.Learner":         "-learner",
	"raftstore.Config.Quota":           "-quota",
	"raftstore.Config.HistoryBytes":    "-history",
	"raftstore.Config.Permissions":     "-permit",
	"raftstore.Config.TLS":             "-cert",
	"etcdapi.Config.Listen":            "-etcd",
	"etcdapi.Config.Hosts":             "-hosts",
	"etcdapi.Config.ClientURLs":        "-client-urls",
	"etcdapi.Config.Permissions":       "-permit",
	"etcdapi.Config.MaxTxnOps":         "-max-txn-ops",
	"etcdapi.Config.MaxRequestBytes":   "-max-request-bytes",
	"etcdapi.Config.ProgressInterval":  "-progress-interval",
	"client.Config.Servers":            "-server",
}

func badFlag(name, reason string) error {
	return &clusterparts.FieldError{Object: name, Reason: reason}
}

// listFlag declares a flag with values that are separated by commas.
func listFlag(f *flag.FlagSet, list *[]string, name, usage string) {
	f.Func(name, usage, func(values string) error {
		*list = append(*list, strings.Split(values, ",")...)
		return nil
	})
}
