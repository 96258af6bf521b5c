package container

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/host/mountinfo"
	"github.com/clusterparts/clusterparts/cluster/internal/host/remotefs"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/conditions"
	"github.com/clusterparts/clusterparts/internal/retry"
)

const moveInterval = 10 * time.Second

// moveWatch keeps the last result of findMoves. While no container starts or ends, a look costs a stat of each volume.
type moveWatch struct {
	mu      sync.Mutex // held across a look, so that there is one at a time
	last    *moves
	starts  uint64
	running int64
}

// currentMoves is findMoves for a Runtime that is open.
func (m *linuxMachine) currentMoves() (*moves, error) {
	w := &m.moveWatch
	w.mu.Lock()
	defer w.mu.Unlock()

	starts, running := m.starts.Load(), m.running.Load()
	if w.last != nil && starts == w.starts && running == w.running && w.last.isCurrent() {
		return w.last, nil
	}

	found, err := m.findMoves()
	w.last, w.starts, w.running = found, starts, running
	return found, err
}

// isCurrent is false after any finding, since the original may be moved or deleted too.
func (found *moves) isCurrent() bool {
	if len(found.ofNode)+len(found.ofPods) > 0 {
		return false
	}
	if len(found.seen) == 0 {
		return true
	}

	host, _ := mountinfo.ReadOwn() // findMoves reports the error
	for path, was := range found.seen {
		if _, isRemote := remotefs.Find(host, path); isRemote || !isStill(path, was) {
			return false
		}
	}

	return true
}

// isStill takes nil for a file that is missing.
func isStill(path string, was fs.FileInfo) bool {
	now, err := os.Stat(path)
	if err != nil || was == nil {
		return err != nil && was == nil
	}
	return os.SameFile(was, now)
}

func (m *linuxMachine) checkMoved() error {
	found, err := m.currentMoves()
	if err != nil {
		return err
	}
	return movedError(slices.Clone(found.ofNode))
}

// reportReplacedVolumes keeps a node's warning VolumeReplaced, until ctx ends.
func (m *linuxMachine) reportReplacedVolumes(ctx context.Context, node *cluster.Node) error {
	for {
		began := time.Now()
		found, err := m.currentMoves()
		if err != nil {
			return err
		}
		node.Internals().Conditions.Report(conditions.VolumeReplaced, found.describeReplaced(node.Name()))

		if !retry.Sleep(ctx, max(moveInterval, 100*time.Since(began))) {
			return ctx.Err()
		}
	}
}

// describeReplaced returns "" if no pod of a node has a replaced volume.
func (found *moves) describeReplaced(node string) string {
	findings := slices.Sorted(slices.Values(found.ofPods[node]))
	if len(findings) == 0 {
		return ""
	}

	return fmt.Sprintf("a running container keeps a directory that was replaced, and gets the new one at its next "+
		"start; restart the pod, or put the original back: %s", strings.Join(slices.Compact(findings), "; "))
}
