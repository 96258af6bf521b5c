package podfiles

import "golang.org/x/sys/unix"

// ownerAttribute has the directory of the pod that a directory in memory belongs to. The name of the directory in
// memory is only a hash, which says nothing once the node's directory is gone.
const ownerAttribute = "trusted.clusterparts.pod"

// noteOwner works only for root.
func noteOwner(dir, podDir string) { _ = unix.Lsetxattr(dir, ownerAttribute, []byte(podDir), 0) }

// readOwner returns "" if no owner is noted.
func readOwner(dir string) string {
	value := make([]byte, unix.PathMax)
	size, err := unix.Lgetxattr(dir, ownerAttribute, value)
	if err != nil {
		return ""
	}
	return string(value[:size])
}
