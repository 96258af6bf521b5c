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

	"github.com/clusterparts/clusterparts/cluster/internal/base/mirror"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/rmtree"
)

// The row of an ephemeral volume's claim does not wait for a lost node. So the node marks such a claim's directory with
// the pod's UID, and removes a marked directory that has no row. No other claim adopts or inherits it.

// ephemeralDir has the marks, within the directory of claims. It has no underscore, so it is no claim's.
const ephemeralDir = "ephemeral"

const sweepRetry = 5 * time.Second

func (v *Volumes) markOf(key string) string {
	return filepath.Join(v.cfg.Dir, ephemeralDir, poddir.Name(key))
}

func (v *Volumes) isMarked(key string) bool {
	_, err := os.Lstat(v.markOf(key))
	return err == nil
}

// isLeftover reports whether a directory with the name of a new claim, if there is one, is that of another claim.
func (v *Volumes) isLeftover(c workload.Claim) bool {
	mark, _ := os.ReadFile(v.markOf(c.Key())) // most claims have none
	return string(mark) != c.PodUID
}

// clearForClaim precedes the making of a claim's directory. It removes what an earlier pod has left under that name,
// and marks the directory if the claim is ephemeral.
func (v *Volumes) clearForClaim(row mirror.Row[workload.Claim]) error {
	c, key := row.Value, row.Value.Key()
	if c.Status.Provisioned || c.PodUID == "" && !v.isMarked(key) {
		return nil
	}

	return v.ephemeral.With(context.Background(), key, func() error {
		mark, err := os.ReadFile(v.markOf(key))
		switch {
		case err == nil && string(mark) == c.PodUID:
			return nil
		case err == nil:
			err = v.removeMarked(key)
		case errors.Is(err, fs.ErrNotExist):
			err = nil
			if c.PodUID != "" && !v.setAside(key, row.Revision) {
				err = errors.New("a directory of an earlier claim is in the way")
			}
		}

		if err != nil || c.PodUID == "" {
			return err
		}
		if err := os.MkdirAll(filepath.Dir(v.markOf(key)), 0o700); err != nil {
			return err
		}

		return atomicfile.Write(v.markOf(key), []byte(c.PodUID))
	})
}

// removeMarked removes the mark last, so that a crash leaves no directory without it.
func (v *Volumes) removeMarked(key string) error {
	if err := rmtree.Remove(v.dirOfKey(key)); err != nil {
		return err
	}
	return rmtree.Remove(v.markOf(key))
}

// sweepEphemeral removes the marked directories without a row whenever there may be any, until ctx ends.
func (v *Volumes) sweepEphemeral(ctx context.Context) {
	select {
	case <-v.persistent.started:
	case <-ctx.Done():
	}

	for ctx.Err() == nil {
		var again <-chan time.Time
		for _, mark := range listEntries(filepath.Join(v.cfg.Dir, ephemeralDir)) {
			namespace, name, _ := strings.Cut(filepath.Base(mark), "_")
			if c := (workload.Claim{Namespace: namespace, Name: name}); c.Validate() == nil && !v.settleMark(ctx, c) {
				again = time.After(sweepRetry)
			}
		}

		select {
		case <-v.unswept:
		case <-again:
		case <-ctx.Done():
		}
	}
}

// settleMark reports whether nothing is left to do for a marked directory.
func (v *Volumes) settleMark(ctx context.Context, c workload.Claim) bool {
	key := c.Key()
	if _, here := v.claims.Get(key); !here && (v.CatchUp(ctx, 0) != nil || v.cfg.InUse(ctx, c)) {
		return false
	}

	err := v.ephemeral.With(ctx, key, func() error {
		switch row, here := v.claims.Get(key); {
		case !v.isMarked(key):
		case !here && v.persistent.isRetained(key):
			return rmtree.Remove(v.markOf(key))
		case !here:
			return v.removeMarked(key)
		case row.Value.Owner == "" && row.Value.Status.Provisioned: // its user has taken it from the pod, to keep it
			return rmtree.Remove(v.markOf(key))
		case row.Value.Status.ReclaimPolicy == workload.ReclaimRetain && row.Value.Status.Provisioned:
			return rmtree.Remove(v.markOf(key))
		}
		return nil
	})

	if err != nil && ctx.Err() == nil {
		v.cfg.Logger.Warn("the directory of an ephemeral volume is not removed", "claim", key, "error", err)
	}

	return err == nil
}

// checkPodVolumes refuses a pod that would run without one of its own volumes, or with the claim of another.
func (v *Volumes) checkPodVolumes(p *workload.Pod, dirs map[string]string) error {
	for _, wanted := range p.EphemeralClaims() {
		// A claim of that name may have another pod's data, however the pod was placed. Once the pod has run, a user
		// may take the claim from the pod, to keep it.
		if c := v.cfg.ClaimOf(wanted.Key()); !p.OwnsClaim(c) && p.Status.Phase != workload.Running {
			return schema.ForeignClaimError(wanted.Key(), c.Owner == wanted.Owner)
		}
	}

	for _, volume := range p.Volumes {
		if volume.NFS != nil && dirs[volume.Name] == "" {
			return errNeedsNFS(volume.Name)
		}
		if schema.IsFaultySource(volume.Other) {
			return fmt.Errorf("volume %s cannot be provided: %s", volume.Name, volume.Other)
		}
	}

	return nil
}

func errNeedsNFS(volume string) error {
	return fmt.Errorf("volume %s is on an NFS server, and this node lacks the addon nfs", volume)
}
