package cgroup

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/internal/cgroupfs"
	"golang.org/x/sys/unix"
)

const root cgroupfs.Dir = cgroupfs.Root

// Path names a cgroup as an OCI runtime does: from the root, and the same in each hierarchy. The empty one is no
// cgroup.
type Path string

// Unified reports whether the machine has only version 2.
var Unified = sync.OnceValue(root.IsV2)

var hierarchies = sync.OnceValue(func() (names []string) {
	if Unified() {
		return []string{""}
	}

	entries, _ := os.ReadDir(string(root)) // then there are none
	for _, entry := range entries {
		if entry.IsDir() {
			names = append(names, entry.Name())
		}
	}

	return names
})

// PodsUnit returns the cgroup of systemd's NAME-pods.service if this process is in NAME.service, and there is such a
// unit.
func PodsUnit() Path {
	if !Unified() {
		return ""
	}
	return Path(strings.TrimPrefix(string(cgroupfs.Own().PodsUnit()), string(root)))
}

// Child returns a cgroup within p.
func (p Path) Child(name string) Path { return Path(cgroupfs.Dir(p).Child(name)) }

// in returns its directory. The controller says in which hierarchy of version 1.
func (p Path) in(controller string) cgroupfs.Dir {
	if p == "" {
		return ""
	} else if Unified() {
		controller = ""
	}
	return root.Child(filepath.Join(controller, string(p)))
}

// Has reports whether the cgroup has a file. The controller says in which hierarchy of version 1.
func (p Path) Has(controller, name string) bool { return p.in(controller).Has(name) }

// Controllers returns those of "cpu", "memory" and "pids" that the children of p can have.
func (p Path) Controllers() []string {
	if p == "" {
		return nil
	}

	return slices.DeleteFunc([]string{"cpu", "memory", "pids"}, func(name string) bool {
		if !Unified() {
			return !Path("/").Has(name, "tasks")
		}

		// The runtime enables controllers on the way down, where it may.
		top := p.in("")
		for top != root && (!top.Has("cgroup.procs") ||
			unix.Access(string(top.Child("../cgroup.subtree_control")), unix.W_OK) == nil) {
			top = top.Child("..")
		}

		return !slices.Contains(top.Words("cgroup.controllers"), name)
	})
}

// Adopt moves a process into the cgroup, and makes that if it is missing.
func (p Path) Adopt(pid int) (err error) {
	for _, hierarchy := range hierarchies() {
		if dir := p.in(hierarchy); dir != "" && hierarchy != "cpuset" { // a new cpuset takes no process
			err = errors.Join(err, os.MkdirAll(string(dir), 0o755), dir.Add(pid))
		}
	}
	return err
}

// Vacate moves the cgroup's own processes into a child, since in version 2 only one without any gives controllers to
// children.
func (p Path) Vacate() error {
	if !Unified() {
		return nil
	}
	return p.in("").Vacate()
}

// Memory returns the bytes of memory without cached files.
func (p Path) Memory() int64 {
	dir := p.in("memory")
	if Unified() {
		return max(dir.Sum("memory.current")-dir.Sum("memory.stat", "active_file", "inactive_file"), 0)
	}
	return max(dir.Sum("memory.usage_in_bytes")-dir.Sum("memory.stat", "total_active_file", "total_inactive_file"), 0)
}

// Usage returns Memory, and the processor time.
func (p Path) Usage() (memory int64, cpu time.Duration) {
	if Unified() {
		return p.Memory(), time.Duration(p.in("cpu").Sum("cpu.stat", "usage_usec")) * time.Microsecond
	}
	return p.Memory(), time.Duration(p.in("cpuacct").Sum("cpuacct.usage"))
}

// Destroy kills the processes of the cgroup and of those within it, and removes them all. It fails until the processes
// have ended.
func (p Path) Destroy() (err error) {
	p.KillFrozen()
	for _, hierarchy := range hierarchies() {
		err = errors.Join(err, p.in(hierarchy).Destroy())
	}
	return err
}

// RemoveIfEmpty removes the cgroup wherever it has neither processes nor children.
func (p Path) RemoveIfEmpty() {
	for _, hierarchy := range hierarchies() {
		_ = unix.Rmdir(string(p.in(hierarchy)))
	}
}
