package runner

import (
	"context"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

// Step is one thing that a node does for each pod before its runner gets it, with its undo. An application adds steps through
// cluster.Config.Addons. They follow the node's own, so the pod has its addresses, directories and network.
//
// Both functions must be idempotent, and may be nil. Calls for different pods are concurrent; those for one key are not. A panic
// counts as an error.
type Step struct {
	// Name says in messages which step has failed. Required.
	Name string
	// Prepare is called before each run of the pod, also before a restart and a Resumed run, but not before one that only stops
	// what was left running. It may set what later steps, the runner and probes read in r, such as Env, WorkDir or Volumes; it
	// must replace a map or a slice to change it. The node's own decisions follow the pod's row, so leave its key, AtMostOne and
	// Status alone. Log, Kill and Agent are not set yet. Return when ctx ends: the pod is not to start then, and Close waits.
	//
	// After an error the pod does not start and its status has the error. All steps are tried again, with the backoff of a restart.
	// A pod that has outlived the node process runs on meanwhile, but is not ready, and its end goes unnoticed.
	Prepare func(ctx context.Context, r *Running) error
	// Undo is called when the pod has finished and when it leaves the node, while its directories are still there, for the last step
	// first. Prepare may have been called by an earlier node process, have failed, or not have been called at all. It is not called
	// merely because the node closes, since the pod is still placed there. ctx ends then.
	//
	// After an error Undo is called again, with backoff, and after the next Open. Until it succeeds the pod keeps its directories
	// and addresses, and no pod with its key starts on this node. Each failure is a warning in the node's log, and Close and Leave do
	// not wait for a success.
	Undo func(ctx context.Context, p workload.Pod) error
}
