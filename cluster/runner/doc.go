// Package runner is the contract between a node and what runs its pods. A runner is one function, cluster.Config.Run:
//
//	func(ctx context.Context, r runner.Running) error
//
// The runner starts the pod that r describes, and returns when the pod has ended: nil for success, and for a failure an
// error, whose method ExitCode() int sets the exit code if the error has that method. The node does the rest:
// addresses, probes, restarts, services, status.
//
// # The rules
//
//  1. If ctx has ended before the call, start nothing. Stop what an earlier call has left running, except by rule 4.
//  2. When ctx ends, ask the pod to stop, and wait for it. When [Running.Kill] is closed, end it at once.
//  3. Leave nothing of the pod running on return, except by rule 4.
//  4. If the cause of ctx is [ErrNodeClosed], a pod that can live without the node process may run on, whatever Kill
//     says: return [ErrDetached]. The next node process calls the runner with [Running.Resumed]. Attach to the pod
//     then, or return how it has ended by itself, as often as you are asked with the same Status.Restarts. Of any other
//     pod, say [Agent.EndsWithNode] at its start.
//  5. The pod's output goes to [Running.Log] or [Agent.OpenLog].
//  6. After [Agent.HoldProbes], call [Agent.Started] once the pod runs. That is also how probes with a Command reach
//     it.
//  7. A pod with AtMostOne that lives outside the node process runs only until [Agent.GoneBy], even if that process
//     stalls. A runner that cannot see to that refuses such pods with an error.
//
// A pod that has not started for a while goes to another node. If the fault is the pod's own, return a [*PodError], and
// the pod stays.
//
// A runner should also say which of a pod's guards and limits it enforces, with [Agent.Enforces], or it gets every pod,
// whatever its guards. If its pods open sockets of their own, it calls [Agent.IgnoresNetwork] first.
//
// [Goroutines] runs functions of the program, and package process runs commands, with nothing but this package. Package
// runnertest tests any runner against these rules. A [Step] prepares pods for whichever runner the node has.
//
// The examples "Runner" and "Step" of package cluster run a small runner and a [Step] on a node.
package runner
