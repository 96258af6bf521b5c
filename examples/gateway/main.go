// Gateway is a reverse proxy that serves Gateway API and Ingress manifests from files, and follows their changes. It
// also checks them, and explains which route a request would take.
//
//	go run ./examples/gateway examples/gateway/testdata/shop
//	go run ./examples/gateway check examples/gateway/testdata/shop
//	go run ./examples/gateway explain http://localhost:8080/cart examples/gateway/testdata/shop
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
	"sync"
	"syscall"

	"github.com/clusterparts/clusterparts/examples/internal/cli"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal does not wait for requests
	code := run(ctx, os.Args[1:], os.Stdin, os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

var commands = []string{"serve", "check", "explain"}

func run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	return cli.Tool{
		Name:     "gateway",
		Commands: commands,
		Dispatch: dispatchCommand,
	}.Run(ctx, args, stdin, stdout, stderr)
}

// errAnswerIsNo ends a command whose output already says why.
var errAnswerIsNo = errors.New("the answer is no")

func dispatchCommand(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	command := "serve"
	if len(args) > 0 && slices.Contains(commands, args[0]) {
		command, args = args[0], args[1:]
	}

	opt, err := parseFlags(command, args, stderr)
	switch {
	case errors.Is(err, flag.ErrHelp):
		return 0
	case err != nil:
		fmt.Fprintln(stderr, "gateway:", err)
		return 2
	}

	stdout, stderr = &lockedWriter{w: stdout}, &lockedWriter{w: stderr}
	in, err := newInput(opt.paths, stdin, stderr)
	switch {
	case err != nil:
	case command == "check":
		err = checkManifests(ctx, in, opt, stdout)
	case command == "explain":
		err = explainRequest(ctx, in, opt, stdout)
	default:
		err = serveManifests(ctx, in, opt, stdout, stderr)
	}

	if err == nil {
		return 0
	}
	if !errors.Is(err, errAnswerIsNo) {
		fmt.Fprintln(stderr, "gateway:", err)
	}

	return 1
}

// lockedWriter lets the gateway's logs and the program's messages share a stream.
type lockedWriter struct {
	mu sync.Mutex // held across the write, which keeps lines whole
	w  io.Writer
}

func (l *lockedWriter) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.w.Write(p)
}
