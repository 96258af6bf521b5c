package orchestrator

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"

	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/orchestrator/internal/demo"
)

const (
	exitFailure = 1
	exitUsage   = 2
)

// Main runs the command that the program's arguments name, and exits with the code that [Run] returns. The first
// SIGINT or SIGTERM ends the command's context, and a second one ends the program at once.
//
// Main must be the first call in the program's main function, apart from building the Options. The container supervisor
// is this program started again, so all code before Main, package initialisers included, also runs in the supervisor.
func Main(options Options) {
	demo.Main()

	// For other users container.Main would make a user namespace, which no command has a use for.
	if os.Geteuid() == 0 {
		container.Main()
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop)

	os.Exit(Run(ctx, options, os.Args[1:], os.Stdin, os.Stdout, os.Stderr))
}

// Run is [Main] for tests: it runs one command line, which does not include the program's name, and returns the exit
// code. The code is 0 for success, 1 for a failure or invalid Options, and 2 for a wrong command line. Errors and the
// node's log go to stderr. A nil stdin is empty. The commands "up" and "join" run until ctx ends.
//
// Run reads the process's environment, and removes the variable with the join token from it. Run fills
// Options.Settings, so calls that overlap must not share that value.
//
// Before Run can start a node, the program must have called container.Main, first of all in main or TestMain. A node
// changes the machine's network, so a test should start one only in a network namespace of its own.
func Run(ctx context.Context, options Options, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	p, err := newProgram(options)
	if err != nil {
		fmt.Fprintln(stderr, err)
		return exitFailure
	}

	call, err := p.parseCommandLine(args)
	if errors.Is(err, flag.ErrHelp) {
		p.printUsage(stdout, call)
		return 0
	}
	if err != nil {
		fmt.Fprintf(stderr, "%s: %v\n\n", p.Name, err)
		p.printUsage(stderr, call)
		return exitUsage
	}

	call.setStreams(stdin, stdout, stderr)
	if err := call.run(ctx); err != nil {
		fmt.Fprintf(stderr, "%s %s: %s\n", p.Name, call.command.Name, p.rewordError(err))
		return exitFailure
	}

	return 0
}
