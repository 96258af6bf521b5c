// Package process runs pods as processes of the node's machine. cluster.Processes is its [Runner].
package process

import (
	"context"
	"os/exec"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/runner"
)

// Runner is a runner for pods that are processes of the node's machine. The zero value works:
//
//	Run: process.Runner{}.Run
//
// A pod's Command runs in a session of its own, in its network namespace if it has one, with its output in the pod's
// log. The working directory is Running.Dir, or WorkDir, which may be relative to Running.Dir. Runner does not isolate:
// a pod can do what its user can.
//
// Runner ignores a pod's Image, and the pod's status says so. Once the cluster has had a node that runs images, a node
// with only this runner gets no pod with an Image, unless its cluster.Config.Waive has "image".
//
// Each of Pod.Init and Pod.Containers is a process of its own, in the same directory.
//
// On Linux a node that is root enforces all guards of workload.Security but Seccomp and Other, and gives a pod's user
// its directory and claims. A pod with a network namespace has its own host name and /etc. The kernel kills pods before
// the node when memory runs out. https://github.com/clusterparts/clusterparts/blob/main/docs/cluster/pods.md has
// the details, and a unit for systemd.
//
// The process does not inherit the environment of the node process. The process has these variables, then Env, then the
// pod's own Env:
//
//	PATH, HOME               the system's usual directories; Running.Dir
//	POD_NAME, POD_NAMESPACE
//	NODE_NAME
//	HOSTNAME                 if the pod has a host name of its own
//	POD_IP, POD_IPS          the address to listen on; all addresses, separated by commas
//	PORT, PORT_<NAME>        the port to listen on for the first TCP port, and for each named one
//	<NAME>_SERVICE_HOST      the virtual IP of each service of the namespace: see Running.ServiceVariables
//	<NAME>_SERVICE_PORT      its first port, and with _<PORT> each named one
//	VOLUME_<CLAIM>           the directory of a claim; in a StatefulSet, by the name of the claim's template
//	VOLUME_<NAME>            the directory of one of Pod.Volumes; Mounts mean nothing to a process
//
// Names are in upper case, with "_" for "-" and ".". As in Kubernetes, $(NAME) in Command, in a probe's Command and in
// the values of the pod's Env stands for a variable, $$ stands for $, and an unknown name stays as it is. Env has no
// order, so its values may refer to each other in any order, but not in a circle; in its own value, a name stands for
// what it would be without that entry. $(=POD_NAME), $(=POD_NAMESPACE), $(=NODE_NAME) and $(=POD_IP) keep their meaning
// where the pod's Env replaces these variables.
//
// To stop a pod, its process gets SIGTERM, and all that it has started gets SIGKILL when the grace period is over or
// the process has ended. A child that starts a session of its own and gives up its output is caught only by a cgroup.
//
// A process survives the node process, unless it has AtMostOne or EndWithNode is set. The next Open finds the process
// again, or learns how it ended meanwhile: its parent is a /bin/sh that records the exit status. With AtMostOne the
// shell also kills the process in time if the node's program is stalled, for which it needs a sleep(1) that takes
// fractions.
type Runner struct {
	// Env has more variables for all pods, each as NAME=value, as os.Environ returns them. Env cannot replace the
	// variables that describe the pod. Default: none.
	Env []string
	// EndWithNode kills every pod's processes when the node process ends, however it does. cluster.Node.Shutdown moves
	// such pods first. Default: only the processes of pods with AtMostOne.
	EndWithNode bool
	// Cgroup is the absolute path of a cgroup of version 2 in which each pod gets its own cgroup. Cgroup is created if
	// it is missing, and must be the node's to manage, as with systemd's Delegate=yes; the node's own processes there
	// move to its child "node". Default: if the node is systemd's NAME.service, the cgroup of NAME-pods.service.
	// Without such a unit, pods with Limits get a cgroup in /sys/fs/cgroup/clusterparts and the others a cgroup within
	// the node's own, where the machine allows that.
	//
	// A cgroup enforces the Limits "cpu", "memory" and "pids", and a request for "cpu" sets its weight. The pod runs
	// without a limit that cannot be enforced: its status names the limit, and the node's log says why.
	Cgroup string
	// Configure may change the command of a pod or of its probe before the command starts: Path, Args, Env, Dir and
	// SysProcAttr, for instance to set a Credential. Before the call, the Credential has the pod's own user, if any.
	// The guards are judged by the command as Configure leaves it. A Stdout or Stderr that Configure sets must be an
	// *os.File. Configure cannot add ExtraFiles or a PID namespace. An error of Configure becomes the error of the run
	// or the probe. Calls are concurrent. Default: none.
	Configure func(cmd *exec.Cmd, r runner.Running) error

	services  map[string]string // only in the copy for one run: its Running.ServiceVariables
	afterStep func(step string) // for tests, which kill the node process there
}

// Run runs one pod. Call it at most once per call of cluster.Config.Run, with the Running that was given to that.
//
// The error of a process that fails has a method ExitCode() int: 128 plus the signal if one ended it, 127 if the
// program is missing, 126 if it cannot be executed. Other errors: *clusterparts.FieldError for an invalid field or a
// pod without a Command; runner.ErrDetached; *runner.GuardError; errors.ErrUnsupported on systems that are not Unix.
func (p Runner) Run(ctx context.Context, r runner.Running) error {
	if r.Agent == nil {
		return &clusterparts.FieldError{Object: "cluster.Processes", Path: "Running", Reason: "must come from a node"}
	}

	r.Agent.HoldProbes()
	if r.RejectPrograms != nil {
		return r.RejectPrograms(ctx)
	}

	return runner.RunContainers(ctx, r, func(ctx context.Context, only runner.Running) error {
		return p.runProcess(ctx, &r, only)
	})
}
