package podrun

import (
	"slices"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// Disk is the node's count of its pods' files, as poddisk.Accounts.
type Disk interface {
	CountLayer(podKey, container string, layer runner.Layer)
	Holds(podKey, limit string) bool
}

// CountLayer is behind runner.Running.CountLayer.
func (r *Run) CountLayer(layer runner.Layer) {
	if r.node.Disk != nil {
		r.node.Disk.CountLayer(r.key, r.Pod().MainName(), layer)
	}
}

// nodeHolds reports whether the node enforces a limit, whatever the runner does.
func (r *Run) nodeHolds(limit string) bool {
	isOfDisk := limit == workload.LimitEphemeralStorage || limit == workload.LimitVolumeSize
	return isOfDisk && r.node.Disk != nil && r.node.Disk.Holds(r.key, limit)
}

func (r *Run) lacksVolumeLimits() bool {
	isLimited := func(v workload.Volume) bool { return v.SizeLimit > 0 && !v.Memory }
	return slices.ContainsFunc(r.Pod().Volumes, isLimited) && !r.nodeHolds(workload.LimitVolumeSize)
}

// HoldsDiskLimit reports whether the node enforces the pod's limit of ephemeral-storage.
func HoldsDiskLimit(r runner.Running) bool {
	run, fromNode := r.Agent.(*Run)
	return fromNode && run.nodeHolds(workload.LimitEphemeralStorage)
}
