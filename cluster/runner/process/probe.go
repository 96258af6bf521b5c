//go:build unix

package process

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"syscall"

	"github.com/clusterparts/clusterparts/cluster/internal/base/podpipe"
)

// runProbe runs a probe's command beside the pod's process. The error has the beginning of its output.
func (s *processRun) runProbe(ctx context.Context, p *process, command []string) error {
	cmd, err := s.buildCommand(s.pod, command)
	if err != nil {
		return err
	}

	output, input, err := openOutput(machineUser(cmd))
	if err != nil {
		return fmt.Errorf("cluster: making the output of a probe: %w", err)
	}
	defer output.Close()

	cmd.Stdout, cmd.Stderr = input, input
	err = s.startProbe(p, cmd)
	input.Close()
	if err != nil {
		return errors.New(s.hideValues(err.Error(), s.pod))
	}

	var head podpipe.Head
	var copier sync.WaitGroup
	copier.Go(func() { podpipe.Copy(&head, output) })

	state, err := p.awaitProbe(ctx, cmd)
	if err == nil && !state.Success() {
		err = &exec.ExitError{ProcessState: state}
		podpipe.Finish(output)
	} else {
		output.Close()
	}

	copier.Wait()
	if err == nil {
		return nil
	}

	text := head.Excerpt(func(text string) string { return s.hideValues(text, s.pod) })
	if text != "" {
		return fmt.Errorf("%s: %w: %s", command[0], cmp.Or(ctx.Err(), err), text)
	}

	return fmt.Errorf("%s: %w", command[0], cmp.Or(ctx.Err(), err))
}

// startProbe holds the lock across the start, so that the probe is never taken for an orphan.
func (s *processRun) startProbe(p *process, cmd *exec.Cmd) error {
	p.probesMu.Lock()
	defer p.probesMu.Unlock()

	inCgroup, err := startInPod(cmd, s.pod, p.cgroup, p.Shim)
	if err != nil {
		return err
	}
	if p.probes == nil {
		p.probes = map[int]bool{}
	}

	p.probes[cmd.Process.Pid] = true
	if !inCgroup {
		_ = p.cgroup.addProcess(cmd.Process.Pid) // it may have ended already
	}

	raiseOOMScore(cmd.Process.Pid, s.pod)
	return nil
}

// awaitProbe also ends what the command has left in its group.
func (p *process) awaitProbe(ctx context.Context, cmd *exec.Cmd) (*os.ProcessState, error) {
	pid := cmd.Process.Pid
	stop := context.AfterFunc(ctx, func() { _ = syscall.Kill(-pid, syscall.SIGKILL) })
	state, err := cmd.Process.Wait()
	stop()
	killGroup(pid)
	p.probesMu.Lock()
	delete(p.probes, pid)
	p.probesMu.Unlock()
	return state, err
}

// killGroup kills a process group, and waits for those in it that are, or thereby become, children of this process.
func killGroup(leader int) {
	_ = syscall.Kill(-leader, syscall.SIGKILL) // it may be empty
	repeatUntilGone(func() bool {
		for {
			if pid, err := syscall.Wait4(-leader, nil, syscall.WNOHANG, nil); pid <= 0 {
				return err == nil
			}
		}
	})
}
