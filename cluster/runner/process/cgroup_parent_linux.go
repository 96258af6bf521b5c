package process

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/internal/cgroupfs"
	"golang.org/x/sys/unix"
)

const (
	defaultCgroup = "/sys/fs/cgroup/clusterparts"
	// plainPrefix begins the name of a pod's cgroup within the node's own. No namespace has a dot.
	plainPrefix = "clusterparts.pod_"
)

// isDelegated reports whether systemd has left c to its unit. It says so from version 251 on.
func isDelegated(c cgroupfs.Dir) bool {
	_, trustedErr := unix.Getxattr(string(c), "trusted.delegate", nil)
	_, userErr := unix.Getxattr(string(c), "user.delegate", nil)
	return trustedErr == nil || userErr == nil
}

// prepareParentCgroup returns the controllers that its children have. A cgroup above it is changed only if it is the
// node's to manage.
func prepareParentCgroup(dir, own cgroupfs.Dir) (controllers []string, err error) {
	parent, above := dir.Child("."), dir.Child("..")
	if !dir.IsV2() {
		if !above.IsV2() {
			return nil, fmt.Errorf("%s is not in a cgroup of version 2", dir)
		}
		if err := os.Mkdir(string(dir), 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
			return nil, err
		}
	}

	isNodes := func(c cgroupfs.Dir) bool { return c == own || c == own.PodsUnit() || isDelegated(c) }
	if dir != defaultCgroup && !above.IsRoot() && len(parent.Words("cgroup.controllers")) == 0 && isNodes(above) &&
		above.Vacate() == nil {
		enableControllers(above)
	}
	if parent.HasProcesses() && !isNodes(parent) {
		return nil, fmt.Errorf("%s has processes of its own", dir)
	}

	if err := parent.Vacate(); err != nil {
		return nil, err
	}

	return enableControllers(parent), nil
}

func enableControllers(c cgroupfs.Dir) (controllers []string) {
	offered, enabled := c.Words("cgroup.controllers"), c.Words("cgroup.subtree_control")
	for _, name := range []string{"cpu", "memory", "pids"} {
		if slices.Contains(enabled, name) ||
			slices.Contains(offered, name) && c.Write("cgroup.subtree_control", "+"+name) == nil {
			controllers = append(controllers, name)
		}
	}
	return controllers
}

// sweepOwnCgroup removes the cgroups of pods whose node never came back. The kernel refuses one that has processes.
var sweepOwnCgroup = sync.OnceFunc(func() {
	dirs, _ := filepath.Glob(filepath.Join(string(cgroupfs.Own()), plainPrefix+"*"))
	for _, dir := range dirs {
		info, err := os.Stat(dir)
		if err == nil && cgroupfs.Dir(dir).IsV2() && time.Since(info.ModTime()) > time.Minute {
			// A new one waits for its pod.
			_ = unix.Rmdir(dir)
		}
	}
})
