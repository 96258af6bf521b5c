//go:build unix

package process

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"syscall"

	"github.com/clusterparts/clusterparts/cluster/internal/base/podpipe"
	"github.com/clusterparts/clusterparts/cluster/runner"
)

var errNoTerminal = fmt.Errorf("cluster: Processes has no terminals: %w", errors.ErrUnsupported)

// runExec runs a command beside the pod's process. One without streams is a probe.
func (s *processRun) runExec(ctx context.Context, p *process, e runner.Exec) error {
	if e.TTY {
		return errNoTerminal
	}
	if e.Stdin == nil && e.Stdout == nil && e.Stderr == nil {
		return s.runProbe(ctx, p, e.Command)
	}

	return s.runWithStreams(ctx, p, s.pod, e)
}

// runWithStreams takes the command's variables and directory from pod.
func (s *processRun) runWithStreams(ctx context.Context, p *process, pod runner.Running, e runner.Exec) error {
	cmd, err := s.buildCommand(pod, e.Command)
	if err != nil {
		return err
	}

	stdin, toStdin, stdinErr := os.Pipe()
	fromStdout, stdout, stdoutErr := openOutput(machineUser(cmd))
	fromStderr, stderr, stderrErr := openOutput(machineUser(cmd))
	defer closeFiles(toStdin, fromStdout, fromStderr)

	if err := cmp.Or(stdinErr, stdoutErr, stderrErr); err != nil {
		closeFiles(stdin, stdout, stderr)
		return fmt.Errorf("cluster: making the streams of a command: %w", err)
	}

	cmd.Stdin, cmd.Stdout, cmd.Stderr = stdin, stdout, stderr
	err = s.startProbe(p, cmd)
	closeFiles(stdin, stdout, stderr)
	if err != nil {
		return errors.New(s.hideValues(err.Error(), pod))
	}

	go func() { // nothing can end its Read
		if e.Stdin != nil {
			_, _ = io.Copy(toStdin, e.Stdin) // the command need not read it all
		}
		toStdin.Close()
	}()

	var copiers sync.WaitGroup
	copiers.Go(func() { copyOutput(e.Stdout, fromStdout) })
	copiers.Go(func() { copyOutput(e.Stderr, fromStderr) })

	state, err := p.awaitProbe(ctx, cmd)
	podpipe.Finish(fromStdout, fromStderr)
	copiers.Wait()
	if err != nil || state.Success() {
		return err
	}

	code := state.ExitCode()
	if status, known := state.Sys().(syscall.WaitStatus); known && status.Signaled() {
		code = 128 + int(status.Signal())
	}

	return &exitError{code, cmp.Or(ctx.Err(), fmt.Errorf("exit status %d", code))}
}

// copyOutput closes the pipe afterwards, so that a command whose output is refused gets SIGPIPE.
func copyOutput(to io.Writer, from *os.File) {
	podpipe.Copy(cmp.Or(to, io.Discard), from)
	from.Close()
}

func closeFiles(files ...*os.File) {
	for _, f := range files {
		f.Close()
	}
}
