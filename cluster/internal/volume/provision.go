package volume

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// Provision makes the directories of a pod's new claims. One that was made before and is missing is not made again, since the pod would
// take it for its data: then lost says so.
func (v *Volumes) Provision(p *workload.Pod) (lost string, err error) {
	for _, name := range p.Claims {
		row, here := v.claims.Get(p.Namespace + "/" + name)
		if !here {
			continue
		}
		dir := v.dirOf(row.Value)
		switch _, err = os.Stat(dir); {
		case !errors.Is(err, fs.ErrNotExist):
		case row.Value.Status.Provisioned || hasUsed(p, row.Revision):
			return fmt.Sprintf("claim %s has lost its data: bring %s back on node %s, or create it empty", row.Value.Key(), dir, v.cfg.Node), nil
		default:
			err = makeDurably(dir)
			chans.Signal(v.unmarked)
		}
		if err != nil {
			return "", err
		}
	}
	return "", nil
}

// hasUsed is for a claim that an earlier version has made without a note, as in its backup. It reports whether the claim, whose row
// has that revision, was on this node before the pod came, and the pod has been ready before.
func hasUsed(p *workload.Pod, claimRevision uint64) bool {
	return claimRevision < p.Status.Placement && !p.Status.ReadySince.IsZero()
}

// makeDurably sees to it that a power cut does not look like a loss.
func makeDurably(dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	for range 2 {
		dir = filepath.Dir(dir)
		if parent, err := os.Open(dir); err == nil {
			_ = parent.Sync() // not every system can
			parent.Close()
		}
	}
	return nil
}

// markProvisioned notes in their rows which claims have a directory, also those that an earlier version has made. No pod waits for it.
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
			if _, err := os.Stat(v.dirOf(row.Value)); err != nil {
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

// WarnOfStrays names the directories that belong to no claim on this node, as after a restore from an older backup. A new claim of
// that name gets the data only if it comes to this node. It is called once the claims are known.
func (v *Volumes) WarnOfStrays() {
	entries, _ := os.ReadDir(v.cfg.Dir) // there may be none
	for _, entry := range entries {
		key := strings.Replace(entry.Name(), "_", "/", 1)
		if _, here := v.claims.Get(key); !here && key != entry.Name() {
			v.cfg.Logger.Warn("a directory belongs to no claim on this node, and is kept", "claim", key, "dir", filepath.Join(v.cfg.Dir, entry.Name()))
		}
	}
}
