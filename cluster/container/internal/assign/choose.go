package assign

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/container/device"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
)

func requestsExtended(p workload.Pod) bool {
	for name, amount := range p.Requests {
		if amount > 0 && strings.Contains(name, "/") {
			return true
		}
	}
	return false
}

// need is what one container requests of a resource.
type need struct {
	container string
	count     int64
	endsEarly bool // it is an init container and no sidecar, so later containers can have its devices
}

// listNeeds returns the containers that request a resource, in the order of their start.
func listNeeds(p workload.Pod, resource string) (needs []need) {
	var sidecars, initPeak int64
	for i, c := range p.AllContainers() {
		n := need{container: c.Name, count: c.Requests[resource], endsEarly: i < len(p.Init) && !c.Sidecar}
		limit := c.Limits[resource]
		switch isMain := i == len(p.Init); {
		case n.endsEarly && n.count > 0:
			initPeak = max(initPeak, sidecars+n.count)
		case c.Sidecar:
			sidecars += n.count
		case isMain && (limit > 0 || initPeak >= p.Requests[resource]):
			// The main container's request is what the others leave of the pod's, which an init container may have
			// raised. Its limit is its own.
			n.count = min(n.count, limit)
		}

		if n.count > 0 {
			needs = append(needs, n)
		}
	}

	return needs
}

// assignMissing gives devices to all containers of a pod that lack them, or to none.
func (a *Assigner) assignMissing(
	ctx context.Context, r Request, rec *record, offered map[string]device.Resource,
) error {
	var lacking []device.Resource
	for _, name := range slices.Sorted(maps.Keys(r.Pod.Requests)) {
		resource, isOffered := offered[name]
		if isOffered {
			rec.dropUnusable(resource)
		}

		isLacking := func(n need) bool { return rec.find(n.container, name) == nil }
		if !a.hasDevices(name, offered) || !slices.ContainsFunc(listNeeds(r.Pod, name), isLacking) {
			continue
		}
		if !isOffered {
			return missingResource(name)
		}
		lacking = append(lacking, resource)
	}

	if len(lacking) == 0 {
		return nil
	}

	return a.turns.With(ctx, "", func() error {
		held, err := a.listHeldByOthers(r.PodID)
		if err != nil {
			return err
		}

		for _, resource := range lacking {
			if err := a.assignResource(ctx, r.Pod, rec, resource, held[resource.Name]); err != nil {
				return err
			}
		}

		return rec.write()
	})
}

// assignResource adds to rec. As under the kubelet, a container first gets the devices of earlier init containers, so
// that the pod holds no more than the scheduler has counted.
func (a *Assigner) assignResource(
	ctx context.Context, p workload.Pod, rec *record, r device.Resource, heldByOthers map[string]bool,
) error {
	own := map[string]bool{}
	for _, id := range rec.listIDs(r.Name) {
		own[id] = true
	}

	var free, reusable []string
	for _, d := range r.Devices {
		if !d.Unhealthy && !heldByOthers[d.ID] && !own[d.ID] {
			free = append(free, d.ID)
		}
	}

	shortage := missingf("waiting for %d of %s: the node has %d, of which %d are healthy and %d are free",
		p.Requests[r.Name], r.Name, len(r.Devices), r.CountHealthy(), len(free))
	for _, n := range listNeeds(p, r.Name) {
		if rec.find(n.container, r.Name) == nil {
			if n.count > int64(len(reusable)+len(free)) {
				return shortage
			}

			ids := a.choose(ctx, r, reusable, free, int(n.count))
			rec.Assignments = append(rec.Assignments, assignment{Container: n.container, Resource: r.Name, IDs: ids})
		}

		ids := rec.find(n.container, r.Name).IDs
		free, reusable = without(free, ids), without(reusable, ids)
		if n.endsEarly {
			reusable = append(reusable, ids...)
		}
	}

	return nil
}

func without(all, some []string) []string {
	return slices.DeleteFunc(all, func(id string) bool { return slices.Contains(some, id) })
}

// choose returns count devices: the reusable ones, then those that the resource prefers, then any.
func (a *Assigner) choose(ctx context.Context, r device.Resource, reusable, free []string, count int) []string {
	if count <= len(reusable) {
		return slices.Clone(reusable[:count])
	}

	chosen := slices.Clone(reusable)
	for _, id := range slices.Concat(a.askPreference(ctx, r, reusable, free, count), free) {
		if len(chosen) < count && slices.Contains(free, id) && !slices.Contains(chosen, id) {
			chosen = append(chosen, id)
		}
	}

	return chosen
}

func (a *Assigner) askPreference(
	ctx context.Context, r device.Resource, reusable, free []string, count int,
) (preferred []string) {
	if r.Prefer == nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, preferTimeout)
	defer cancel()

	err := retry.CatchPanic(func() (err error) {
		preferred, err = r.Prefer(ctx, slices.Concat(reusable, free), slices.Clone(reusable), count)
		return err
	})
	if err != nil {
		a.cfg.Logger.Warn("the node chooses devices without knowing which are preferred",
			"resource", r.Name, "error", err)
		return nil
	}

	return preferred
}
