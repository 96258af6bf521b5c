package runner

import (
	"context"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

// Step is one thing that a node does for each pod before its runner gets it, with its undo. An application adds steps
// through cluster.Config.Addons. Added steps follow the node's own steps, so the pod has its addresses, directories and
// network.
//
// The functions must be idempotent, and may be nil. Calls for different pods are concurrent; calls for one key are
// not. A panic counts as an error.
type Step struct {
	// Name says in messages which step has failed. Required.
	Name string
	// Prepare is called before each run of the pod, also before a restart and a Resumed run, but not before a run that
	// only stops what was left running. Prepare may set what later steps, the runner and probes read in r, such as Env,
	// WorkDir or Volumes; Prepare must replace a map or a slice to change it. The node's own decisions follow the pod's
	// row, so leave its key, AtMostOne and Status alone. Log, Kill and Agent are not set yet. Return when ctx ends: the
	// pod is not to start then, and Close waits.
	//
	// After an error the pod does not start and its status has the error. All steps are tried again, with the backoff
	// of a restart. A pod that has survived the node process runs on meanwhile, but is not ready, and its end goes
	// unnoticed. A [*PodError] keeps the pod from moving to another node.
	Prepare func(ctx context.Context, r *Running) error
	// Undo is called, for the last step first, when the pod has stopped for good and before the node says so. So the
	// pod counts as finished, is deleted or starts elsewhere only afterwards, unless the node was Lost meanwhile. The
	// pod's directories are still there. Prepare may have been called by an earlier node process, have failed, or not
	// have been called at all. Undo is not called merely because the node closes, since the pod is still placed there;
	// ctx ends then. During Shutdown, ctx ends once Undo has taken 10 s.
	//
	// After an error, which the pod's status and the node's log have, Undo is called again with backoff, and after the
	// next Open.
	Undo func(ctx context.Context, p workload.Pod) error
	// RemoveFiles deletes the files that the step holds for a pod. It is called right after Undo has succeeded, by the
	// same rules, except while a stopped pod keeps its files (workload.Pod.KeepFiles). When those are to go, both Undo
	// and RemoveFiles are called. So Undo should free only what Prepare can make again.
	RemoveFiles func(ctx context.Context, p workload.Pod, how Removal) error
}

// Removal says how [Step.RemoveFiles] is to treat a pod's files.
type Removal struct {
	// SetAside asks to move the files where an operator finds them, instead of deleting them. The cluster was restored
	// from a backup that lacks the pod, so nobody has asked for their deletion.
	SetAside bool
}
