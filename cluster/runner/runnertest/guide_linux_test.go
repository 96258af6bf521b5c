package runnertest_test

import (
	"cmp"
	"context"
	"errors"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/runner/runnertest"
)

func runCommand(ctx context.Context, r runner.Running) error {
	r.Agent.HoldProbes()
	r.Agent.EndsWithNode()
	r.Agent.IgnoresNetwork()
	switch {
	case ctx.Err() != nil:
		return nil
	case r.RejectPrograms != nil: // the node has no credentials
		return r.RejectPrograms(ctx)
	case r.AtMostOne || len(r.Command) == 0:
		return errors.New("this runner needs a Command, and has no watchdog for AtMostOne")
	}

	if err := r.Agent.Enforces(nil, nil); err != nil { // none, so a pod that asks for a guard waits
		return err
	}

	log, err := r.Agent.OpenLog()
	if err != nil {
		return err
	}
	defer log.Close()

	runtime.LockOSThread() // Pdeathsig follows the thread that has started the process
	defer runtime.UnlockOSThread()

	cmd := exec.Command(r.Command[0], r.Command[1:]...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = cmp.Or(r.WorkDir, r.Dir), log, log
	cmd.Env = []string{"PATH=" + os.Getenv("PATH")} // the node's other variables are not the pod's
	for name, value := range r.Env {
		cmd.Env = append(cmd.Env, name+"="+value)
	}

	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		return err
	}
	defer syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // what it has started

	r.Agent.Started(nil)
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }() // an *exec.ExitError sets the exit code

	for stop, kill := ctx.Done(), r.Kill; ; {
		select {
		case err := <-ended:
			return err
		case <-stop:
			stop, _ = nil, cmd.Process.Signal(syscall.SIGTERM)
		case <-kill:
			kill, _ = nil, cmd.Process.Kill()
		}
	}
}

func TestRunCommand(t *testing.T) {
	runnertest.Run(t, runnertest.Config{Run: runCommand})
}

func TestGuideQuotesThisFile(t *testing.T) {
	guide, err := os.ReadFile("../../../docs/cluster/extending.md")
	source, _ := os.ReadFile("guide_linux_test.go")
	_, code, _ := strings.Cut(string(guide), "```go\n")
	code, _, _ = strings.Cut(code, "```")
	if err != nil || code == "" || !strings.Contains(string(source), code) {
		t.Errorf("the first code of docs/cluster/extending.md is not that of this file (%v)", err)
	}
}
