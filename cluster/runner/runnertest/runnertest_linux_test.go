package runnertest_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/runner/process"
	"github.com/clusterparts/clusterparts/cluster/runner/runnertest"
)

type runFunc = func(context.Context, runner.Running) error

var processes runFunc = process.Runner{}.Run

// withRunning returns a runner that gives process.Runner another Running.
func withRunning(change func(*runner.Running)) runFunc {
	return func(ctx context.Context, r runner.Running) error {
		change(&r)
		return processes(ctx, r)
	}
}

// withResult returns a runner that changes what process.Runner returns.
func withResult(change func(error) error) runFunc {
	return func(ctx context.Context, r runner.Running) error { return change(processes(ctx, r)) }
}

type neverStarted struct{ runner.Agent }

func (neverStarted) Started(runner.ExecFunc) {}

type alwaysHealthy struct{ runner.Agent }

func (a alwaysHealthy) Started(runner.ExecFunc) {
	a.Agent.Started(func(context.Context, runner.Exec) error { return nil })
}

type noLog struct{ runner.Agent }

func (noLog) OpenLog() (*os.File, error) { return os.OpenFile(os.DevNull, os.O_WRONLY, 0) }

type neverRefused struct{ runner.Agent }

func (a neverRefused) Enforces(guards, limits []string) error {
	_ = a.Agent.Enforces(guards, limits)
	return nil
}

type neverRenewed struct {
	runner.Agent
	first time.Time
}

func (a neverRenewed) GoneBy() time.Time { return a.first }

func forgetPod(r *runner.Running) { os.Remove(filepath.Join(r.StateDir, "process.json")) }

func leaveChildren(_ context.Context, r runner.Running) error {
	return exec.Command(r.Command[0], r.Command[1:]...).Run()
}

// brokenRunners has, for each rule, a runner that breaks it, and what the rule is to say.
var brokenRunners = map[string]struct {
	run  runFunc
	says string
}{
	"Success":           {withResult(func(error) error { return errors.New("no") }), "want nil"},
	"FailureAndRestart": {withResult(func(err error) error { return errors.New(fmt.Sprint(err)) }), "with that ExitCode"},
	"Log":               {withRunning(func(r *runner.Running) { r.Agent = noLog{r.Agent} }), "log has"},
	"EndedContext":      {func(ctx context.Context, r runner.Running) error { return processes(context.WithoutCancel(ctx), r) }, "Run returns"},
	"Stop": {func(ctx context.Context, r runner.Running) error {
		r.Kill = ctx.Done()
		return processes(ctx, r)
	}, "to stop"},
	"Kill":             {withRunning(func(r *runner.Running) { r.Kill = nil }), "Run returns"},
	"Probes":           {withRunning(func(r *runner.Running) { r.Agent = neverStarted{r.Agent} }), "Started must follow"},
	"ExecProbes":       {withRunning(func(r *runner.Running) { r.Agent = alwaysHealthy{r.Agent} }), "returns nil"},
	"Guard":            {withRunning(func(r *runner.Running) { r.Agent = neverRefused{r.Agent} }), "and it is started"},
	"ResumeWithoutPod": {func(context.Context, runner.Running) error { return nil }, "is started"},
	"EndsWithNode":     {processes, "says EndsWithNode"},
	"DetachAndResume":  {process.Runner{EndWithNode: true}.Run, "want ErrDetached"},
	"EndWhileDetached": {withRunning(forgetPod), "started 2 times"},
	"Children":         {leaveChildren, "and the pod runs"},
	"DetachAgain": {func(ctx context.Context, r runner.Running) error {
		if ctx.Err() != nil {
			return nil
		}
		return processes(ctx, r)
	}, "before a Resumed call"},
	"EndIsKept":        {withRunning(forgetPod), "started 2 times"},
	"StopLeftover":     {withRunning(forgetPod), "is asked to stop"},
	"AtMostOne":        {withResult(func(error) error { return runner.ErrDetached }), "must end"},
	"AtMostOneRefused": {processes, "must refuse"},
	"NoLease":          {withRunning(func(r *runner.Running) { r.AtMostOne = false }), "the zero time, and the pod runs"},
	"Renewal":          {withRunning(func(r *runner.Running) { r.Agent = neverRenewed{r.Agent, r.Agent.GoneBy()} }), "outlives its first GoneBy"},
	"Deadline":         {withRunning(func(r *runner.Running) { r.AtMostOne = false }), "killed at GoneBy"},
}

// Each broken runner is tested in a process of its own, which must fail. On a busy machine it may run out of patience
// before it comes to its fault, or look quiet although it runs, so it is tried again with more.
func TestEachRuleFindsItsFault(t *testing.T) {
	if rule := os.Getenv("RUNNERTEST_RULE"); rule != "" {
		patience, _ := time.ParseDuration(os.Getenv("RUNNERTEST_PATIENCE"))
		runnertest.Run(t, runnertest.Config{
			Run:      brokenRunners[rule].run,
			Detaches: rule != "EndsWithNode",
			Watchdog: rule != "AtMostOneRefused",
			Execs:    true,
			Patience: patience,
		})
		return
	}

	var wg sync.WaitGroup
	defer wg.Wait()

	for rule, broken := range brokenRunners {
		wg.Go(func() {
			var out []byte
			for patience := time.Second; patience < time.Minute; patience *= 2 {
				cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run", "^"+t.Name()+"$/^"+rule+"$")
				cmd.Env = append(os.Environ(), "RUNNERTEST_RULE="+rule, "RUNNERTEST_PATIENCE="+patience.String())
				out, _ = cmd.CombinedOutput()
				if !cmd.ProcessState.Success() && bytes.Contains(out, []byte(broken.says)) {
					return
				}
			}

			t.Errorf("%s does not say %q:\n%s",
				rule, broken.says, bytes.ReplaceAll(out, []byte("FAIL"), []byte("fail")))
		})
	}
}
