package main

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
)

// process is a running task: this program again, in a network namespace of its own.
type process struct {
	cmd   *exec.Cmd
	ended chan struct{}
}

// startProcess returns once the task listens.
func startProcess(spec taskSpec) (*process, error) {
	cmd := exec.Command("/proc/self/exe", "task")
	cmd.Stderr = os.Stderr

	input, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	output, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}

	if err := startInOwnNetwork(cmd); err != nil {
		return nil, err
	}

	p := &process{cmd: cmd, ended: make(chan struct{})}
	go func() {
		_ = cmd.Wait() // the agent starts it again, however it has ended
		close(p.ended)
	}()

	if err := p.connect(spec, input, output); err != nil {
		p.kill()
		return nil, err
	}
	return p, nil
}

func (p *process) connect(spec taskSpec, input io.Writer, output io.Reader) error {
	if err := addLink(p.cmd.Process.Pid, spec); err != nil {
		return err
	}
	if err := json.NewEncoder(input).Encode(spec); err != nil {
		return fmt.Errorf("telling the task its address: %w", err)
	}
	if _, err := output.Read(make([]byte, 1)); err != nil {
		return fmt.Errorf("waiting for the task to listen: %w", err)
	}
	return nil
}

func (p *process) hasEnded() bool {
	select {
	case <-p.ended:
		return true
	default:
		return false
	}
}

// kill ends the process. The kernel then removes its namespace, its link and the route to it.
func (p *process) kill() {
	_ = p.cmd.Process.Kill() // it may have ended
	<-p.ended
}
