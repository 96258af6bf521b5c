package runner

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

// ErrWaiting, however wrapped in Run's error, means that the pod could not be started and has not failed, as when its
// image cannot be pulled. The pod waits with the error in its status, and is tried again with the backoff of a restart.
var ErrWaiting = errors.New("cluster: the pod cannot start yet")

// GuardError means that a pod asks for guards which its runner does not enforce. If Run returns a GuardError, however
// wrapped, the pod has not failed: it waits with the error in its status, and is tried again with the backoff of a
// restart.
type GuardError struct {
	Guards []string // their names, sorted
}

func (e *GuardError) Error() string {
	return "this node neither enforces nor waives " + strings.Join(e.Guards, ", ")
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
