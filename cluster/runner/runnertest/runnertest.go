// Package runnertest holds a runner to the rules of package runner:
//
//	func TestRunner(t *testing.T) {
//		runnertest.Run(t, runnertest.Config{Run: process.Runner{}.Run, Detaches: true, Watchdog: true, Execs: true})
//	}
//
// The tests need no node and no network. They call the runner as a node does, in real time. Each test pod has the
// Command sh -c SCRIPT, and talks with the test through files in one directory. The script needs rm and a sleep that
// takes fractions. A runner that has no shell calls [Act] in its place.
//
// [Containers] is for the other side: it is a runner with pretended containers, for testing a program that uses them.
package runnertest

import (
	"cmp"
	"context"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// Config describes a runner and what it claims. The tests check each claim, and that the runner behaves accordingly
// without it.
type Config struct {
	// Run is the runner. Required. Calls for different pods are concurrent.
	Run func(context.Context, runner.Running) error
	// Reopen returns the runner of the next node process, which knows only what Run has left in Running.StateDir and in
	// the system. Default: Run is used again.
	Reopen func(t *testing.T) func(context.Context, runner.Running) error
	// Adapt changes each pod before it is run, for instance to give it an Image. The pod must be able to read and write
	// the directory shared under that very path. Default: none.
	Adapt func(p *workload.Pod, shared string)

	// InProcess says that pods live in the node process, so that they need no watchdog, and cannot detach.
	InProcess bool
	// Detaches says that pods without AtMostOne survive the node process.
	Detaches bool
	// Watchdog says that something outside the node process kills a pod with AtMostOne at Agent.GoneBy. A runner with
	// neither this nor InProcess must refuse such pods. The test can stall only the Agent, so it takes a timer in the
	// runner for a watchdog.
	Watchdog bool
	// Execs says that the runner executes the Command of a probe.
	Execs bool

	// Patience is how long a test waits for what must happen, and so only how long a broken runner takes to fail.
	// Default 2 min.
	Patience time.Duration
}

// Run runs each rule that applies to cfg as a parallel subtest of t, and logs the others. A busy machine does not fail
// a runner that keeps them.
func Run(t *testing.T, cfg Config) {
	t.Helper()
	if cfg.Run == nil || cfg.InProcess && cfg.Detaches || cfg.Patience < 0 {
		t.Fatal("runnertest.Config: Run is required, InProcess excludes Detaches, and Patience must not be negative")
	}

	cfg.Patience = cmp.Or(cfg.Patience, 2*time.Minute)
	for _, rule := range []struct {
		name    string
		applies bool
		check   func(*pod)
	}{
		{"Success", true, checkSuccess},
		{"FailureAndRestart", true, checkFailureAndRestart},
		{"Log", true, checkLog},
		{"EndedContext", true, checkEndedContext},
		{"Stop", true, checkStop},
		{"Kill", true, checkKill},
		{"Children", !cfg.InProcess, checkChildren},
		{"Probes", true, checkProbes},
		{"ExecProbes", cfg.Execs, checkExecProbes},
		{"Guard", true, checkGuard},
		{"ResumeWithoutPod", true, checkResumeWithoutPod},
		{"EndsWithNode", !cfg.Detaches, checkEndsWithNode},
		{"DetachAndResume", cfg.Detaches, checkDetachAndResume},
		{"EndWhileDetached", cfg.Detaches, checkEndWhileDetached},
		{"DetachAgain", cfg.Detaches, checkDetachAgain},
		{"EndIsKept", cfg.Detaches, checkEndIsKept},
		{"StopLeftover", cfg.Detaches, checkStopLeftover},
		{"AtMostOne", cfg.InProcess || cfg.Watchdog, checkAtMostOne},
		{"AtMostOneRefused", !cfg.InProcess && !cfg.Watchdog, checkAtMostOneRefused},
		{"NoLease", cfg.Watchdog, checkNoLease},
		{"Renewal", cfg.Watchdog, checkRenewal},
		{"Deadline", cfg.Watchdog, checkDeadline},
	} {
		if !rule.applies {
			t.Logf("%s does not apply to this Config", rule.name)
			continue
		}
		t.Run(rule.name, func(t *testing.T) {
			t.Parallel()
			rule.check(newPod(t, cfg))
		})
	}
}
