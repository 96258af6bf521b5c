package workload

import "time"

// The names of the limits on disk in PodStatus.Unenforced and in cluster.Config.Waive.
const (
	// LimitEphemeralStorage is the limit "ephemeral-storage". A container's limit bounds its writable layer and its
	// log. The sum of the limits of a pod's containers bounds DiskUsage.Total.
	LimitEphemeralStorage = "limits.ephemeral-storage"
	// LimitVolumeSize is the SizeLimit of a [Volume] on disk.
	LimitVolumeSize = "sizeLimit"
)

// DiskAmount is an amount of a file system. Bytes are those of allocated blocks, so a hole in a file does not count. A
// file with several names counts once.
type DiskAmount struct {
	Bytes  int64 `json:"bytes"`
	Inodes int64 `json:"inodes"`
}

// DiskUsage is what a pod holds on its node's disks.
type DiskUsage struct {
	Pod       string    `json:"pod"`       // the pod's key
	Placement uint64    `json:"placement"` // as in PodStatus
	Time      time.Time `json:"time"`      // when the count began
	// Total is the pod's ephemeral storage: Containers, the Volumes that are no claims, and the few files that the node
	// and the runner keep about the pod.
	Total      DiskAmount           `json:"total"`
	Containers []ContainerDiskUsage `json:"containers,omitempty"` // in the order of Pod.AllContainers
	// Volumes has the volumes that the node has made on its disk, and then the claims. It lacks paths of the machine,
	// and volumes in memory.
	Volumes []VolumeDiskUsage `json:"volumes,omitempty"`
}

// ContainerDiskUsage is the part of a [DiskUsage] that belongs to one container.
type ContainerDiskUsage struct {
	Name string `json:"name"`
	// Layer is the container's writable layer, with the files that are deleted but open. That of the main container
	// includes the pod's own directory, in which a process works.
	Layer DiskAmount `json:"layer"`
	Logs  DiskAmount `json:"logs"`
}

// VolumeDiskUsage is the part of a [DiskUsage] that belongs to one volume.
type VolumeDiskUsage struct {
	Name  string     `json:"name"`            // as a Mount names it
	Claim string     `json:"claim,omitempty"` // the name of the claim, if the volume is one
	Used  DiskAmount `json:"used"`
	// Capacity and Free are those of the volume's file system, which the volume may share with others. A quota or a
	// SizeLimit lowers them. They are 0 if they are unknown.
	Capacity DiskAmount `json:"capacity"`
	Free     DiskAmount `json:"free"`
}
