package volume

import (
	"context"
	"errors"
	"path/filepath"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/rmtree"
)

// A restore takes back a policy Retain that is newer than its backup. A plain directory has no Record that would bring
// the policy back, so the node keeps a mark for each claim that has it.

// retentionDir has the marks, within the directory of claims. It has no underscore, so it is no claim's. The marks are
// empty directories: they are no data, and a crash cannot damage them.
const retentionDir = "retain"

func (v *Volumes) retentionMarkOf(key string) string {
	return filepath.Join(v.cfg.Dir, retentionDir, poddir.Name(key))
}

func (v *Volumes) hasRetentionMark(key string) bool { return !isMissing(v.retentionMarkOf(key)) }

// followRetention keeps the marks as the claims' policies are, until ctx ends.
func (v *Volumes) followRetention(ctx context.Context) {
	select {
	case <-v.persistent.started:
	case <-ctx.Done():
	}

	for ctx.Err() == nil {
		var again <-chan time.Time
		if err := errors.Join(v.addRetentionMarks(), v.dropRetentionMarks(ctx)); err != nil && ctx.Err() == nil {
			v.cfg.Logger.Warn("the reclaim policy of a claim may not outlive a restore", "error", err)
			again = time.After(time.Minute)
		}

		select {
		case <-v.unsynced:
		case <-again:
		case <-ctx.Done():
		}
	}
}

func hasRetain(c workload.Claim) bool { return c.Status.ReclaimPolicy == workload.ReclaimRetain }

func (v *Volumes) addRetentionMarks() (err error) {
	for key, row := range v.claims.All() {
		if hasRetain(row.Value) && !v.hasRetentionMark(key) {
			err = errors.Join(err, makeDurably(v.retentionMarkOf(key)))
		}
	}
	return err
}

func (v *Volumes) dropRetentionMarks(ctx context.Context) error {
	for _, mark := range listEntries(filepath.Join(v.cfg.Dir, retentionDir)) {
		key := strings.Replace(filepath.Base(mark), "_", "/", 1)
		if row, _ := v.claims.Get(key); hasRetain(row.Value) {
			continue
		}

		// The node may have yet to hear of the directory's volume, or of what it has told a restored store.
		if err := v.CatchUp(ctx, 0); err != nil {
			return err
		}
		if v.needsRetentionMark(key) {
			continue
		}

		if err := rmtree.Remove(mark); err != nil {
			return err
		}
	}

	return nil
}

// needsRetentionMark is also true of a marked directory without a row, which a claim may yet adopt.
func (v *Volumes) needsRetentionMark(key string) bool {
	if row, here := v.claims.Get(key); here {
		return hasRetain(row.Value)
	}
	return v.hasDirectory(key) && !v.persistent.isRetained(key)
}
