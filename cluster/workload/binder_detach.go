package workload

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// The values of CSIDriver.ForceDetach.
const (
	detachImmediately = "Immediate"
	detachNever       = "Never"
)

const (
	// forceDetachDelay is how long Kubernetes waits for an unhealthy node to unmount a volume.
	forceDetachDelay = 6 * time.Minute
	// strandedInterval is how soon the binder notices the end of that delay, or a change of the driver's row.
	strandedInterval = 5 * time.Second
)

// mayDetachTx decides for an attachment that no pod needs.
func (b *binder) mayDetachTx(tx *raftstore.Tx, v *PersistentVolume, a *VolumeAttachment) bool {
	node, exists := readNodeTx(tx, a.Node)
	if !a.InUse || !exists || node.isOutOfService() {
		return true
	}
	if node.Status.State != "Lost" || !a.Revocable {
		return false
	}

	// The node may still write. That a driver detaches does not show that it stops those writes.
	waited := b.stranded.note(v.Name, nodeSession{a.Node, node.Status.Session})
	driver, err := CSIDrivers(b.Store).GetTx(tx, v.Driver)
	if ignoreNotFound(err) != nil { // the row may forbid it
		return false
	}

	rule := driver.Value.ForceDetach
	return rule == detachImmediately || rule == "" && waited >= forceDetachDelay
}

// strandedVolumes knows since when volumes have been on lost nodes without a pod. Only this leader's monotonic clock
// counts, so no step of a clock shortens a wait, and the next leader begins each wait anew.
type strandedVolumes struct {
	mu    sync.Mutex
	since map[string]map[nodeSession]time.Time // by volume
}

// nodeSession tells a node's outages apart.
type nodeSession struct {
	node    string
	session uint64
}

// note returns the time since its first call with these arguments.
func (s *strandedVolumes) note(volume string, on nodeSession) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.since == nil {
		s.since = map[string]map[nodeSession]time.Time{}
	}
	if s.since[volume] == nil {
		s.since[volume] = map[nodeSession]time.Time{}
	}
	if s.since[volume][on].IsZero() {
		s.since[volume][on] = time.Now()
	}

	return time.Since(s.since[volume][on])
}

func (s *strandedVolumes) forget(volume string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.since, volume)
}

// remind calls due for each stranded volume once every strandedInterval, until ctx ends. The binder needs these calls
// because no event tells it that the delay before a forced detach has passed.
func (s *strandedVolumes) remind(ctx context.Context, due func(volume string)) error {
	for retry.Sleep(ctx, strandedInterval) {
		s.mu.Lock()
		volumes := slices.Collect(maps.Keys(s.since))
		s.mu.Unlock()

		for _, volume := range volumes {
			due(volume)
		}
	}

	return ctx.Err()
}
