package runner

import "github.com/clusterparts/clusterparts/cluster/workload"

// Layer says where a run of a container writes outside its StateDir. Only Dir is required.
type Layer struct {
	// Dir is the directory whose files count as the container's, such as the one with its writable layer.
	Dir string
	// Writable has the directories within Dir to which the container can add files. If they are empty, and their file
	// system enforces project quotas, the node gives them one quota.
	Writable []string
	// MeasureWritable is for a layer in a file system of its own, which fails the writes beyond the container's limit.
	// Writable then has the files that hold that file system, and the node counts the result of MeasureWritable in
	// their place. Calls are concurrent, and may come after the run. Default: the node counts Writable itself.
	MeasureWritable func() workload.DiskAmount
	// Allowance is added to the limits of the container and of its pod, in bytes. It is for a layer that began with
	// more files than the limit allows. Default: 0.
	Allowance int64
	// KeepsProject says that the container cannot move a file out of its project, as chattr -p would. The node then
	// takes the count of a quota as it is, and reads no directory. This goes for the pod's volumes too, if all of the
	// pod's containers say so.
	KeepsProject bool
	// PodDir is a directory with all that the runner keeps for the pod, such as the layers of runs that have ended.
	// Its other files count for the pod, and for none of its containers. PodDir may contain Dir.
	PodDir string
	// PIDs returns the container's processes. The node counts the deleted files that they hold open or mapped in an
	// overlayfs or in a volume of the pod. Calls are concurrent, and may come after the run.
	PIDs func() []int
}

// CountLayer adds a layer to the node's count of the pod's bytes and inodes, on which limits, evictions and
// cluster.Node.DiskUsage rely. Call CountLayer before the container starts, and when it is found again. The layer
// replaces the container's earlier one, and its Usage.Disk. The call is optional.
func (r Running) CountLayer(layer Layer) {
	if agent, fromNode := r.Agent.(interface{ CountLayer(Layer) }); fromNode {
		agent.CountLayer(layer)
	}
}
