package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"os/signal"
	"syscall"

	"github.com/clusterparts/clusterparts/examples/internal/cli"
)

// lockStatus is one line of the response to a lock request.
type lockStatus struct {
	Token uint64 `json:"token,omitempty"`
	Error string `json:"error,omitempty"`
}

// lockCommand asks a node to hold a lock for as long as the connection lasts.
func lockCommand(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) error {
	f := newCommandFlags("lock", " NAME [COMMAND...]", "Waits for a lock and holds it while COMMAND runs, or until it is interrupted. Prints the fencing token, which grows with\n"+
		"each holder. COMMAND gets the signals INT and TERM, and the lock is released when it exits; it is killed if the\n"+
		"lock is lost. kv exits with COMMAND's status, with 127 if COMMAND is not found (checked before locking),\n"+
		"or with 128 plus the number of the signal that ended it.", stderr)
	var c client
	c.addClientFlags(f, false)
	if err := checkParsedArgs(f, cli.ParseBeforeCommand(f, args, 1), 1, anyNumber); err != nil {
		return err
	}
	var cmd *exec.Cmd
	signals := make(chan os.Signal, 8)
	if f.NArg() > 1 {
		cmd = exec.Command(f.Arg(1), f.Args()[2:]...)
		cmd.Stdin, cmd.Stdout, cmd.Stderr = stdin, stdout, stderr
		if cmd.Err != nil {
			return &exitError{127, "lock: " + cmd.Err.Error()}
		}
		if _, err := exec.LookPath(cmd.Path); err != nil { // a path, which Command does not look up
			return &exitError{127, "lock: " + err.Error()}
		}
		signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
		defer signal.Stop(signals)
	}
	// An interrupt cancels the wait for the lock, but does not release a lock that is held.
	outer, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel() // releases the lock
	waited := context.AfterFunc(ctx, cancel)
	interrupted := func() error {
		if cmd == nil {
			return nil
		}
		return &exitError{exitFailure, "interrupted before the lock was held"}
	}
	resp, err := c.sendRequest(outer, http.MethodPost, "/lock", url.Values{"name": {f.Arg(0)}}, nil)
	if err != nil {
		if ctx.Err() != nil {
			return interrupted()
		}
		return err
	}
	defer resp.Body.Close()
	dec := json.NewDecoder(resp.Body)
	var h lockStatus
	err = dec.Decode(&h)
	switch {
	case !waited():
		return interrupted()
	case err != nil:
		return fmt.Errorf("the node ended before the lock was held: %w", err)
	case h.Error != "":
		return &exitError{exitFailure, h.Error}
	}
	if err := c.printResult(stdout, h, "%d\n", h.Token); err != nil {
		return err
	}
	lost := make(chan struct{})
	go func() { // ends with the response's body
		defer close(lost)
		_ = dec.Decode(&h)
	}()
	if cmd != nil {
		return runLocked(cmd, signals, lost)
	}
	select {
	case <-ctx.Done():
		return nil
	case <-lost:
		return &exitError{exitFailure, "the lock was lost"}
	}
}

// runLocked runs a command to its end, forwards signals to it, and kills it if the lock is lost.
func runLocked(cmd *exec.Cmd, signals <-chan os.Signal, lost <-chan struct{}) error {
	if err := cmd.Start(); err != nil {
		return &exitError{126, "lock: " + err.Error()}
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	for {
		select {
		case s := <-signals:
			_ = cmd.Process.Signal(s) // if it has exited, Wait reports that
		case <-lost:
			_ = cmd.Process.Kill()
			return &exitError{exitFailure, fmt.Sprintf("the lock was lost: %v", <-ended)}
		case err := <-ended:
			var status *exec.ExitError
			if !errors.As(err, &status) {
				return err
			}
			code := status.ExitCode()
			if by, ok := status.Sys().(syscall.WaitStatus); ok && by.Signaled() {
				code = 128 + int(by.Signal())
			}
			return &exitError{code, cmd.String() + ": " + err.Error()}
		}
	}
}
