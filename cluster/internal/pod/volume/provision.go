package volume

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/mirror"
	"github.com/clusterparts/clusterparts/cluster/internal/host/access"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// Provision makes the directories of a pod's new claims. One that was made before and is missing is not made again,
// since the pod would take it for its data: then lost says so.
func (v *Volumes) Provision(p *workload.Pod) (lost string, err error) {
	for _, name := range p.Claims {
		row, here := v.claims.Get(p.Namespace + "/" + name)
		if !here {
			continue
		}

		if err := access.MakeClosed(v.cfg.Dir); err != nil {
			return "", fmt.Errorf("making the directory of claims: %w", err)
		}
		if err := v.clearForClaim(row); err != nil {
			return "", fmt.Errorf("making room for claim %s: %w", row.Value.Key(), err)
		}

		dir := v.dirOf(row.Value)
		switch _, err = os.Stat(dir); {
		case !errors.Is(err, fs.ErrNotExist):
		case row.Value.Status.Provisioned || mayHaveBeenUsed(row, p):
			return fmt.Sprintf("claim %s has lost its data: bring %s back on node %s, or create it empty",
				row.Value.Key(), dir, v.cfg.Node), nil
		default:
			err = makeDurably(dir)
			chans.Signal(v.unmarked)
		}

		if err != nil {
			return "", fmt.Errorf("making the directory of claim %s: %w", row.Value.Key(), err)
		}
	}

	return "", nil
}

// mayHaveBeenUsed is for a claim without the note that it has a directory, which earlier versions do not write. One of
// theirs is known to be new only if it came to this node with the pod, and the pod has not run yet.
func mayHaveBeenUsed(claim mirror.Row[workload.Claim], p *workload.Pod) bool {
	cameEarlier := claim.Revision <= p.Status.Placement
	return p.Status.Phase == workload.Running ||
		cameEarlier && (!claim.Value.Status.New || !p.Status.ReadySince.IsZero())
}

// makeDurably sees to it that a power cut does not look like a loss.
func makeDurably(dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	syncParents(dir)
	return nil
}

func syncParents(dir string) {
	for range 2 {
		dir = filepath.Dir(dir)
		_ = atomicfile.SyncDir(dir) // the change is made, and the callers cannot undo it
	}
}

// markProvisioned notes in their rows which claims have a directory, also those that an earlier version has made. No
// pod waits for it.
func (v *Volumes) markProvisioned(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-v.unmarked:
		}

		for key, row := range v.claims.All() {
			if s := row.Value.Status; s.Provisioned || s.Deleting {
				continue
			}
			if _, err := os.Stat(v.dirOf(row.Value)); err != nil || v.isLeftover(row.Value) {
				continue
			}

			if err := v.cfg.MarkProvisioned(ctx, key, row.Revision); err != nil && ctx.Err() == nil {
				v.cfg.Logger.Warn("the directory of a claim is not noted", "claim", key, "error", err)
				retry.Sleep(ctx, time.Second)
				chans.Signal(v.unmarked)
			}
		}
	}
}
