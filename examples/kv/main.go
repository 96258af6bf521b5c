// Kv is a replicated key-value store: "kv serve" is a node, the other commands are a client (package client).
//
//	go run ./examples/kv serve -dir /tmp/n1
//	go run ./examples/kv put greeting hello
//	go run ./examples/kv watch
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"os/signal"
	"slices"
	"syscall"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/examples/internal/cli"
	"github.com/clusterparts/clusterparts/raftstore"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal does not wait for the handover
	code := runKV(ctx, os.Args[1:], os.Stdin, os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

const usage = `usage: kv command [flags] [arguments]

Getting started:
  serve                  run a node of the store
  certs FOLDER NAME...   make certificates for nodes and users

Keys, leases and locks:
  put KEY VALUE          set a key; VALUE "-" is standard input
  add KEY                add to a counter
  get KEY                print a value
  del KEY                delete a key
  list [PREFIX]          print the keys with a prefix or in a range, with their values
  watch [PREFIX]         print those, and then every change
  txn                    run a conditional transaction
  lease ...              grant, list, keep alive and revoke leases
  lock NAME [COMMAND]    hold a lock while a command runs

Maintenance:
  members                list the nodes, transfer leadership, remove a node
  status                 print a node's statistics as JSON
  hash                   print a hash of all keys
  compact REVISION       discard old history
  backup FILE            back up the store, or a stopped node's folder, to a file
  restore FILE           create a node's folder from a backup
  recover                form a new cluster from one survivor or a damaged log, as the last resort

"kv command -h" has the flags. Exit status: 0 done; 1 failed; 2 wrong arguments; 3 there is no such key or lease;
4 a condition did not hold; 5 a write may or may not have been done; 6 not permitted. "kv lock" returns its command's.
`

// The exit codes.
const (
	exitOK = iota
	exitFailure
	exitUsage
	exitNotFound
	exitConflict
	exitUnknownOutcome
	exitDenied
)

// exitError is an error with an exit code of its own.
type exitError struct {
	code int
	text string
}

func (e *exitError) Error() string { return e.text }

var commands = map[string]func(context.Context, []string, io.Reader, io.Writer, io.Writer) error{
	"serve": serveCommand, "certs": certsCommand,
	"put": putCommand, "get": getCommand, "del": deleteCommand, "list": listCommand, "watch": watchCommand,
	"add": addCommand, "txn": txnCommand, "lease": leaseCommand, "lock": lockCommand,
	"members": membersCommand, "status": statusCommand, "hash": hashCommand, "compact": compactCommand,
	"backup": backupCommand, "restore": restoreCommand, "recover": recoverCommand,
}

func runKV(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	names := append(slices.Sorted(maps.Keys(commands)), "lease grant", "lease list", "lease keep", "lease revoke",
		"members lead", "members forget")
	return cli.Tool{Name: "kv", Commands: names, Dispatch: dispatchCommand}.Run(ctx, args, stdin, stdout, stderr)
}

func dispatchCommand(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	if len(args) == 0 || args[0] == "-h" {
		fmt.Fprint(stderr, usage)
		if len(args) == 0 {
			return exitUsage
		}
		return exitOK
	}

	command, ok := commands[args[0]]
	if !ok {
		fmt.Fprintf(stderr, "kv: no command %q; see kv -h\n", args[0])
		return exitUsage
	}

	err := command(ctx, args[1:], stdin, stdout, stderr)
	if err == nil || errors.Is(err, flag.ErrHelp) {
		return exitOK
	}

	fmt.Fprintln(stderr, "kv:", err)
	return exitCodeFor(err)
}

func exitCodeFor(err error) int {
	var e *exitError
	switch {
	case errors.As(err, &e):
		return e.code
	case errors.As(err, new(*clusterparts.FieldError)), errors.Is(err, raftstore.ErrTooLarge):
		// An argument that the store refuses.
		return exitUsage
	case errors.Is(err, raftstore.ErrUnknownOutcome):
		return exitUnknownOutcome
	case errors.Is(err, raftstore.ErrDenied):
		return exitDenied
	case errors.Is(err, raftstore.ErrNotFound), errors.Is(err, raftstore.ErrNoLease):
		return exitNotFound
	case errors.Is(err, raftstore.ErrConflict):
		return exitConflict
	}

	return exitFailure
}

// newCommandFlags returns a command's flag set, which returns parse errors instead of exiting.
func newCommandFlags(name, args, what string, stderr io.Writer) *flag.FlagSet {
	f := flag.NewFlagSet(name, flag.ContinueOnError)
	f.SetOutput(stderr)
	f.Usage = func() {
		fmt.Fprintf(stderr, "usage: kv %s [flags]%s\n\n%s\n\n", name, args, what)
		f.PrintDefaults()
	}
	return f
}

const anyNumber = 1 << 20 // of arguments

// parseCommandArgs parses the flags and checks the number of arguments.
func parseCommandArgs(f *flag.FlagSet, args []string, least, most int) error {
	return checkParsedArgs(f, cli.Parse(f, args), least, most)
}

// checkParsedArgs turns the parser's error, or a wrong number of arguments, into a usage error.
func checkParsedArgs(f *flag.FlagSet, err error, least, most int) error {
	if err != nil {
		if errors.Is(err, flag.ErrHelp) {
			return err
		}
		return &exitError{exitUsage, f.Name() + ": " + err.Error()}
	}

	if n := f.NArg(); n < least || n > most {
		takes := fmt.Sprint(least)
		switch {
		case most == anyNumber:
			takes += " or more"
		case most > least:
			takes += fmt.Sprint(" to ", most)
		}

		return &exitError{
			exitUsage,
			fmt.Sprintf("%s: wrong number of arguments, %d; it takes %s; see kv %s -h", f.Name(), n, takes, f.Name()),
		}
	}

	return nil
}

func isFlagGiven(f *flag.FlagSet, name string) (given bool) {
	f.Visit(func(g *flag.Flag) { given = given || g.Name == name })
	return given
}
