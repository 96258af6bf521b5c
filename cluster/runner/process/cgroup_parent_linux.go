package process

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	defaultCgroup = "/sys/fs/cgroup/clusterparts"
	// nodeLeaf takes the processes of a cgroup whose children are to have controllers.
	nodeLeaf = "node"
	// plainPrefix begins the name of a pod's cgroup within the node's own. No namespace has a dot.
	plainPrefix = "clusterparts.pod_"
)

// ownCgroup returns the cgroup of version 2 that this process is in, if it is mounted in one of the usual places.
func ownCgroup() cgroup {
	text, _ := os.ReadFile("/proc/self/cgroup") // without it there is none
	for line := range strings.Lines(string(text)) {
		if path, ok := strings.CutPrefix(strings.TrimSuffix(line, "\n"), "0::"); ok && !strings.Contains(path, "/..") {
			for _, root := range []string{"/sys/fs/cgroup", "/sys/fs/cgroup/unified"} {
				if isCgroup2(root) && isCgroup2(root+path) {
					return cgroup(filepath.Clean(root + path))
				}
			}
		}
	}
	return ""
}

// podsUnit returns the cgroup of systemd's NAME-pods.service if c is that of NAME.service, and if there is such a unit.
func (c cgroup) podsUnit() string {
	if name, ok := strings.CutSuffix(string(c), ".service"); ok && isCgroup2(name+"-pods.service") {
		return name + "-pods.service"
	}
	return ""
}

// isDelegated reports whether systemd has left c to its unit. It says so from version 251 on.
func (c cgroup) isDelegated() bool {
	_, trustedErr := unix.Getxattr(string(c), "trusted.delegate", nil)
	_, userErr := unix.Getxattr(string(c), "user.delegate", nil)
	return trustedErr == nil || userErr == nil
}

// prepareParentCgroup returns the controllers that its children have. A cgroup above it is changed only if it is the node's to manage.
func prepareParentCgroup(dir string, own cgroup) (controllers []string, err error) {
	parent, above := cgroup(filepath.Clean(dir)), cgroup(filepath.Dir(filepath.Clean(dir)))
	if !isCgroup2(dir) {
		if !isCgroup2(string(above)) {
			return nil, fmt.Errorf("%s is not in a cgroup of version 2", dir)
		}
		if err := os.Mkdir(dir, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
			return nil, err
		}
	}
	isNodes := func(c cgroup) bool { return c == own || string(c) == own.podsUnit() || c.isDelegated() }
	if dir != defaultCgroup && !above.isRoot() && len(parent.readWords("cgroup.controllers")) == 0 && isNodes(above) && above.vacate() == nil {
		above.enableControllers()
	}
	if parent.hasProcesses() && !isNodes(parent) {
		return nil, fmt.Errorf("%s has processes of its own", dir)
	}
	if err := parent.vacate(); err != nil {
		return nil, err
	}
	return parent.enableControllers(), nil
}

func (c cgroup) isRoot() bool { return len(c.readWords("cgroup.type")) == 0 }

// hasProcesses is about those that keep it from giving controllers to its children. The kernel would refuse only memory, and for
// the other two turn the cgroup into one for threads.
func (c cgroup) hasProcesses() bool { return !c.isRoot() && len(c.readWords("cgroup.procs")) > 0 }

// vacate moves its processes into a child. They may fork meanwhile.
func (c cgroup) vacate() (err error) {
	leaf := cgroup(filepath.Join(string(c), nodeLeaf))
	for round := 0; c.hasProcesses(); round++ {
		if round == 100 {
			return errors.Join(fmt.Errorf("%s has processes of its own, which cannot be moved", c), err)
		}
		_ = os.Mkdir(string(leaf), 0o755) // if it is missing, the moves fail
		for _, pid := range c.readWords("cgroup.procs") {
			if pid != "0" { // one of another PID namespace
				err = leaf.writeFile("cgroup.procs", pid)
			}
		}
	}
	return nil
}

func (c cgroup) enableControllers() (controllers []string) {
	offered, enabled := c.readWords("cgroup.controllers"), c.readWords("cgroup.subtree_control")
	for _, name := range []string{"cpu", "memory", "pids"} {
		if slices.Contains(enabled, name) || slices.Contains(offered, name) && c.writeFile("cgroup.subtree_control", "+"+name) == nil {
			controllers = append(controllers, name)
		}
	}
	return controllers
}

// sweepOwnCgroup removes the cgroups of pods whose node never came back. The kernel refuses one that has processes.
var sweepOwnCgroup = sync.OnceFunc(func() {
	dirs, _ := filepath.Glob(filepath.Join(string(ownCgroup()), plainPrefix+"*"))
	for _, dir := range dirs {
		if info, err := os.Stat(dir); err == nil && isCgroup2(dir) && time.Since(info.ModTime()) > time.Minute { // a new one waits for its pod
			_ = unix.Rmdir(dir)
		}
	}
})
