package cluster

import (
	"context"
	"path/filepath"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddisk"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/pressure"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/volume"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// DiskUsage returns the bytes and inodes of the pods on this node that have not finished, or keep their files, sorted
// by key. It is the count by which the node enforces limits and evicts.
//
// DiskUsage returns the last counts, so it can be called for each scrape. The call renews in the background those that
// are older than a minute, or than a hundred times what they took. It waits for the first count of a pod for at most a
// second, or until ctx ends, and leaves the pod out after that. The result is nil on a node that runs no pods.
func (n *Node) DiskUsage(ctx context.Context) []workload.DiskUsage { return n.wiring.diskUsage(ctx) }

func (w *wiring) diskUsage(ctx context.Context) []workload.DiskUsage {
	if w.agent == nil {
		return nil
	}
	return w.agent.Disk().Usage(ctx)
}

// listPodDirs returns the directories in which pods have files.
func (w *wiring) listPodDirs() []string {
	dirs := []string{w.cfg.Dir}
	for _, a := range w.attachedAddons() {
		dirs = append(dirs, a.Dirs...)
	}
	return dirs
}

// listWatchedDirs adds the directories that all claims share, on which a disk may be mounted.
func (w *wiring) listWatchedDirs() []string {
	claims, volumes := filepath.Join(w.cfg.Dir, volume.ClaimsDir), filepath.Join(w.cfg.Dir, volume.VolumesDir)
	return append(w.listPodDirs(), claims, volumes)
}

func (w *wiring) listStoredClaims(pods []pressure.Pod) (claims []pressure.Claim) {
	var keys []string
	for _, p := range pods {
		for _, name := range p.Claims {
			keys = append(keys, p.Namespace+"/"+name)
		}
	}

	for _, stored := range w.volumes.ListStored(keys) {
		claims = append(claims, pressure.Claim(stored))
	}

	return claims
}

func (w *wiring) openClaimAccount(path string) *poddisk.Claim { return w.agent.Disk().OpenClaim(path) }

// reclaimDisk frees one piece of what no pod needs on a device, and reports whether there was any. Logs come last,
// since they cannot be fetched again.
func (w *wiring) reclaimDisk(ctx context.Context, device uint64) bool {
	isThere := func(dir string) bool {
		found, exists := poddisk.DeviceOf(dir)
		return exists && found == device
	}

	if isThere(w.cfg.Dir) && w.agent.FreeStoppedFiles() {
		return true
	}

	for _, a := range w.attachedAddons() {
		for _, dir := range a.Dirs {
			if isThere(dir) && w.reclaimFromAddon(ctx, a, dir) {
				return true
			}
		}
	}

	return w.agent.FreeStoppedLogs(device)
}

func (w *wiring) reclaimFromAddon(ctx context.Context, a attachedAddon, dir string) (freed bool) {
	if a.Reclaim == nil {
		return false
	}

	err := retry.CatchPanic(func() (err error) {
		freed, err = a.Reclaim(ctx, dir)
		return err
	})
	if err != nil && ctx.Err() == nil {
		w.log.Warn("an addon has failed to free room on the disk", "addon", a.name, "error", err)
	}

	return freed && err == nil
}
