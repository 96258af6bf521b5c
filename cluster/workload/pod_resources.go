package workload

import (
	"math"
	"slices"
)

// TotalLimit returns the most of a resource that the pod's containers may use at one time, in the units of Requests,
// or 0 if the pod has no such bound. The bound is the pod's SharedLimits, or the sum of the containers' limits if each
// container has one, whichever is lower. An init container counts only with the sidecars before it, and Debug
// containers do not count.
func (p Pod) TotalLimit(resource string) int64 {
	shared, sum := max(p.SharedLimits[resource], 0), p.sumLimits(resource)
	if shared == 0 || sum == 0 {
		return max(shared, sum)
	}
	return min(shared, sum)
}

// sumLimits returns 0 if a container has no limit for the resource.
func (p *Pod) sumLimits(resource string) (peak int64) {
	var lasting int64 // of the containers that keep running
	for i, c := range p.AllContainers() {
		limit := c.Limits[resource]
		if limit <= 0 {
			return 0
		}

		now := lasting + min(limit, math.MaxInt64-lasting)
		peak = max(peak, now)
		if c.Sidecar || i >= len(p.Init) {
			lasting = now
		}
	}

	return peak
}

// IsGuaranteed reports whether the pod has limits for "cpu" and "memory", and requests all that the limits allow, like
// a pod of Kubernetes' class Guaranteed. The kernel kills such a pod last when the node runs out of memory.
func (p Pod) IsGuaranteed() bool {
	return !slices.ContainsFunc([]string{"cpu", "memory"}, func(resource string) bool {
		limit := p.TotalLimit(resource)
		return limit == 0 || p.Requests[resource] < limit
	})
}
