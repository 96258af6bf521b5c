package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"syscall"

	"github.com/clusterparts/clusterparts/examples/internal/cli"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
)

// lockStatus is one line of the response to a lock request.
type lockStatus struct {
	Token uint64 `json:"token,omitempty"`
	Error string `json:"error,omitempty"`
}

func lockCommand(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) error {
	f := newCommandFlags("lock", " NAME [COMMAND...]",
		"Waits for a lock and holds it while COMMAND runs, or until it is interrupted. Prints the fencing token, which grows with\n"+
			"each holder. COMMAND gets the signals INT and TERM, and the lock is released when it exits; it is killed if the\n"+
			"lock is lost. kv exits with COMMAND's status, with 127 if COMMAND is not found (checked before locking),\n"+
			"or with 128 plus the number of the signal that ended it.", stderr)

	var c clientFlags
	c.register(f, false)
	if err := checkParsedArgs(f, cli.ParseBeforeCommand(f, args, 1), 1, anyNumber); err != nil {
		return err
	}

	var cmd *exec.Cmd
	signals := make(chan os.Signal, 8)
	if f.NArg() > 1 {
		cmd = exec.Command(f.Arg(1), f.Args()[2:]...)
		cmd.Stdin, cmd.Stdout, cmd.Stderr = stdin, stdout, stderr
		if err := checkCommandExists(cmd); err != nil {
			return &exitError{127, "lock: " + err.Error()}
		}

		signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
		defer signal.Stop(signals)
	}

	isHeld := false
	err := c.runStream(ctx, func(store *client.Client) error {
		held, err := store.Lock(ctx, f.Arg(0))
		if err != nil {
			return fmt.Errorf("waiting for lock %s: %w", f.Arg(0), err)
		}
		isHeld = true
		defer c.releaseLock(ctx, held)

		if err := c.printResult(stdout, lockStatus{Token: held.Token()}, "%d\n", held.Token()); err != nil {
			return err
		}

		if cmd != nil {
			// An interrupt goes to the command, and does not release the lock.
			return runLocked(cmd, signals, held.Done())
		}

		select {
		case <-ctx.Done():
			return nil
		case <-held.Done():
			return &exitError{exitFailure, "the lock was lost"}
		}
	})

	// An interrupt during the wait is a failure only if a command was to run.
	isInterrupted := !isHeld && ctx.Err() != nil
	switch {
	case !isInterrupted:
		return err
	case cmd != nil:
		return &exitError{exitFailure, "interrupted before the lock was held"}
	default:
		return nil
	}
}

func checkCommandExists(cmd *exec.Cmd) error {
	if cmd.Err != nil {
		return cmd.Err
	}

	// exec.Command looks up a name, but not a path.
	_, err := exec.LookPath(cmd.Path)
	return err
}

func (c *clientFlags) releaseLock(ctx context.Context, held *raftstore.Held) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), c.timeout)
	defer cancel()
	_ = held.Release(ctx) // if this fails, the lock expires with its lease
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
