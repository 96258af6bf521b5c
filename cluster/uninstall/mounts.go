package uninstall

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
)

// mount is a file system that is mounted within the node's directory.
type mount struct {
	name   string // the path within the directory
	source string
}

// isVolume is true for the image of a volume with an enforced size.
func (m mount) isVolume() bool {
	isInPlace, _ := filepath.Match(volumesDir+"/*/fs", m.name) // the pattern is valid
	return isInPlace && strings.HasPrefix(m.source, "/dev/loop")
}

// isOwn is true for the mounts of the node, of its CSI drivers and of its pods. Other mounts are the operator's, such
// as a disk for the store or for a claim.
func (m mount) isOwn() bool {
	top, _, isBelow := strings.Cut(m.name, "/")
	return m.isVolume() || isBelow && (top == "csi" || top == "nfs" || top == podsDir)
}

// unmountOwn also frees the loop devices, which the kernel does when their last user has ended.
func (d *directory) unmountOwn() error {
	for _, m := range slices.Backward(d.mounts) {
		if !m.isOwn() {
			continue
		}
		if err := detach(d.join(m.name)); err != nil {
			return fmt.Errorf("unmounting %s: %w", d.join(m.name), err)
		}
	}

	return nil
}
