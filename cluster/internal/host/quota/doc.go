// Package quota uses the project quotas of XFS and ext4. A directory that has a project passes it on to all that is
// made in it. The kernel counts each project's blocks and inodes, and fails the write that would exceed its limit.
//
// Quotas need Linux 5.14, root, and a file system that is mounted with prjquota.
package quota

import "github.com/clusterparts/clusterparts/cluster/workload"

// Project is one that [Assign] has made.
type Project struct {
	Dir    string // one of its directories
	ID     uint32
	Device uint64
}

// Amount is what a project uses, or may use.
type Amount = workload.DiskAmount
