package runner

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

// ErrWaiting, however wrapped in Run's error, means that the pod could not be started and has not failed, as when its
// image cannot be pulled. The pod waits with the error in its status, and is tried again with the backoff of a restart.
var ErrWaiting = errors.New("cluster: the pod cannot start yet")

// PodError says that a pod cannot start for a fault of its own, such as an image that does not exist. Run and
// Step.Prepare may return a PodError, however wrapped. No other node would do better, so the pod stays on its node, and
// is tried again with the backoff of a restart. After any other error before the start, the node takes the fault for
// its own, and in the end lets the pod go to another node.
//
// The pod waits, as with [ErrWaiting]. But if Run's error also has a method ExitCode() int, the run has failed, and
// Pod.Restart applies.
type PodError struct {
	// Reason is one word for the pod's status, such as Kubernetes' "ErrImagePull" or "StartError". Default:
	// "CreateContainerConfigError" for a pod that waits, and none for a run that has failed.
	Reason string
	// Err says what is wrong. Required.
	Err error
}

func (e *PodError) Error() string { return fmt.Sprint(e.Err) }

// Unwrap returns Err.
func (e *PodError) Unwrap() error { return e.Err }

// GuardError means that a pod asks for guards which its runner does not enforce. If Run returns a GuardError, however
// wrapped, the pod has not failed: it waits with the error in its status, and is tried again with the backoff of a
// restart.
type GuardError struct {
	Guards []string // their names, sorted
}

func (e *GuardError) Error() string {
	text := "this node neither enforces nor waives " + strings.Join(e.Guards, ", ")
	if slices.Contains(e.Guards, workload.GuardNetworkPolicy) { // nothing in the pod itself shows why it asks for that
		text += "; a policy isolates or denies the pod, which would bypass it in the network mode Loopback"
	}
	return text
}

// enforceOwnUser is for a pod that runs within the node process.
func enforceOwnUser(r Running) error {
	var guards []string
	user, group := os.Geteuid(), os.Getegid() // -1 on Windows
	if user > 0 {
		guards = append(guards, workload.GuardNonRoot)
	}

	if want := r.Security.User; want != nil && *want == user {
		guards = append(guards, workload.GuardUser)
	}
	if want := r.Security.Group; want != nil && *want == group {
		guards = append(guards, workload.GuardGroup)
	}
	if err := r.Agent.Enforces(guards, nil); err != nil {
		return fmt.Errorf("%w: the pod is a function of the node's program", err)
	}

	return nil
}
