package schema

import (
	"crypto/sha256"
	"fmt"
	"time"
)

// The names by which a runner says that it enforces the fields of workload.Pod with the same names.
const (
	GuardIdle                 = "idle"
	GuardKeepFiles            = "keepFiles"
	GuardSingleProcessOOMKill = "singleProcessOOMKill"
)

// The values of workload.PodStatus.Room.
const (
	RoomReleased = "Released"
	RoomWanted   = "Wanted"
)

// These are a node's answers for a finished pod whose files it does not have. Both match ErrNotRunning.
var (
	ErrFilesLost    = fmt.Errorf("%w, and its node has lost its files", ErrNotRunning)
	ErrNeverStarted = fmt.Errorf("%w, and has no files since it never started", ErrNotRunning)
)

// SavedPods begins the repositories of saved pods. The registry removes each image there that no pod needs.
const SavedPods = "clusterparts-saved/"

// SaveName returns the repository and the tag for the save of one placement of a pod. Each pod has a repository of its
// own, since a worker can pull all images of a repository. A late save cannot take the tag of a later placement.
func SaveName(podKey string, created time.Time, placement uint64) string {
	sum := sha256.Sum256(fmt.Append(nil, podKey, " ", created.UnixNano()))
	return fmt.Sprintf("%s%x:%d", SavedPods, sum[:16], placement)
}
