package pressure

import (
	"cmp"
	"fmt"
	"path"
	"path/filepath"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddisk"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// listClaims returns those on a disk. It leaves out a path of the machine that has the files of all pods below it.
func (m *Monitor) listClaims(d *disk, pods []Pod) (claims []Claim) {
	if m.cfg.Claims == nil {
		return nil
	}

	for _, c := range m.cfg.Claims(pods) {
		device, exists := poddisk.DeviceOf(c.Path)
		below, _ := filepath.Rel(c.Path, d.dir) // "" is not local
		if exists && device == d.device && !filepath.IsLocal(below) {
			claims = append(claims, c)
		}
	}

	return claims
}

// findUsers leaves out the pods that have not started.
func findUsers(c Claim, pods []Pod) (users []*poddisk.Account, writers []Pod) {
	namespace, name := path.Dir(c.Key), path.Base(c.Key)
	for _, p := range pods {
		if p.Account == nil || p.Namespace != namespace || !slices.Contains(p.Claims, name) {
			continue
		}

		users = append(users, p.Account)
		if !onlyReads(p.Pod, name) {
			writers = append(writers, p)
		}
	}

	return users, writers
}

// onlyReads is false for a pod that does not mount the claim, since its runner gets the directory itself.
func onlyReads(p *workload.Pod, claim string) (isMounted bool) {
	for _, c := range append(p.AllContainers(), p.Debug...) {
		for _, mount := range c.Mounts {
			v, _ := p.Volume(mount.Volume)
			if v.Claim == claim && !mount.ReadOnly {
				return false
			}
			isMounted = isMounted || v.Claim == claim
		}
	}

	return isMounted
}

// chooseWriter returns the pod of the lowest priority, and of those the latest. Nothing says which pod has written to a
// shared claim, so the next one goes if the claim grows on.
func (h *holder) chooseWriter() *workload.Pod {
	return slices.MinFunc(h.pods, func(p, q Pod) int {
		return cmp.Or(cmp.Compare(p.Priority, q.Priority), cmp.Compare(q.Status.Placement, p.Status.Placement))
	}).Pod
}

func (h *holder) describeClaim(unit poddisk.Unit) string {
	text := fmt.Sprintf("its claim %s held %s%s, %s",
		path.Base(h.claim.Key), atLeast(h.count), unit.Format(h.used), describeRequest(h.claim.Size))
	if grown := h.growth(); grown > 0 {
		text += ", and had grown by " + unit.Format(grown)
	}
	return text
}
