package cgroup

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const root = "/sys/fs/cgroup"

// Path names a cgroup as an OCI runtime does: from the root, and the same in each hierarchy. The empty one is no cgroup.
type Path string

// Unified reports whether the machine has only version 2.
var Unified = sync.OnceValue(func() bool {
	var stat unix.Statfs_t
	return unix.Statfs(root, &stat) == nil && stat.Type == unix.CGROUP2_SUPER_MAGIC
})

var hierarchies = sync.OnceValue(func() (dirs []string) {
	if Unified() {
		return []string{root}
	}
	entries, _ := os.ReadDir(root) // then there are none
	for _, entry := range entries {
		if entry.IsDir() {
			dirs = append(dirs, filepath.Join(root, entry.Name()))
		}
	}
	return dirs
})

// PodsUnit returns the cgroup of systemd's NAME-pods.service if this process is in NAME.service, and there is such a unit.
func PodsUnit() Path {
	for _, word := range readWords("/proc/self/cgroup") {
		own, isV2 := strings.CutPrefix(word, "0::")
		if name, isService := strings.CutSuffix(own, ".service"); isV2 && isService && Unified() {
			if unit := Path(name + "-pods.service"); unit.Has("", "cgroup.procs") {
				return unit
			}
		}
	}
	return ""
}

// Child returns a cgroup within p.
func (p Path) Child(name string) Path {
	if p == "" {
		return ""
	}
	return Path(filepath.Join(string(p), name))
}

func (p Path) file(controller, name string) string {
	if Unified() {
		controller = ""
	}
	return filepath.Join(root, controller, string(p), name)
}

// Has reports whether the cgroup has a file. The controller says in which hierarchy of version 1.
func (p Path) Has(controller, name string) bool {
	return p != "" && unix.Access(p.file(controller, name), unix.F_OK) == nil
}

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
		top := p
		for top != "/" && (!top.Has("", "cgroup.procs") || unix.Access(top.parent().file("", "cgroup.subtree_control"), unix.W_OK) == nil) {
			top = top.parent()
		}
		return !slices.Contains(readWords(top.file("", "cgroup.controllers")), name)
	})
}

func (p Path) parent() Path { return Path(filepath.Dir(string(p))) }

// Adopt moves a process into the cgroup, and makes that if it is missing.
func (p Path) Adopt(pid int) (err error) {
	for _, hierarchy := range hierarchies() {
		if dir := filepath.Join(hierarchy, string(p)); p != "" && filepath.Base(hierarchy) != "cpuset" { // a new cpuset takes no process
			err = errors.Join(err, os.MkdirAll(dir, 0o755), writeFile(filepath.Join(dir, "cgroup.procs"), strconv.Itoa(pid)))
		}
	}
	return err
}

// Vacate moves the cgroup's own processes into its child "node", since in version 2 only one without any gives controllers to children.
func (p Path) Vacate() (err error) {
	if p != "" && p != "/" && Unified() {
		for _, pid := range readPIDs(p.file("", "cgroup.procs")) {
			err = errors.Join(err, p.Child("node").Adopt(pid))
		}
	}
	return err
}

// WasOOMKilled reports whether the kernel has killed one of the cgroup's processes for lack of memory.
func (p Path) WasOOMKilled() bool {
	if Unified() {
		return p.sum("", "memory.events", "oom_kill") > 0
	}
	return p.sum("memory", "memory.oom_control", "oom_kill") > 0
}

// Usage returns the bytes of memory without cached files, and the processor time.
func (p Path) Usage() (memory int64, cpu time.Duration) {
	if Unified() {
		return max(p.sum("", "memory.current")-p.sum("", "memory.stat", "active_file", "inactive_file"), 0),
			time.Duration(p.sum("", "cpu.stat", "usage_usec")) * time.Microsecond
	}
	return max(p.sum("memory", "memory.usage_in_bytes")-p.sum("memory", "memory.stat", "total_active_file", "total_inactive_file"), 0),
		time.Duration(p.sum("cpuacct", "cpuacct.usage"))
}

// sum adds the numbers that follow the keys in a file. Without keys the file is one number.
func (p Path) sum(controller, name string, keys ...string) (total int64) {
	if p == "" {
		return 0
	}
	words := readWords(p.file(controller, name))
	for i, word := range words {
		if len(keys) == 0 || i > 0 && slices.Contains(keys, words[i-1]) {
			n, _ := strconv.ParseInt(word, 10, 64) // what is no number counts nothing
			total += n
		}
	}
	return total
}

// Destroy kills the processes of the cgroup and of those within it, and removes them all. It fails until the processes have ended.
func (p Path) Destroy() (err error) {
	for _, hierarchy := range hierarchies() {
		if p != "" {
			err = errors.Join(err, destroyTree(filepath.Join(hierarchy, string(p))))
		}
	}
	return err
}

func destroyTree(dir string) error {
	if err := unix.Rmdir(dir); err == nil || errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if writeFile(filepath.Join(dir, "cgroup.kill"), "1") != nil { // version 1, or before Linux 5.14
		for _, pid := range readPIDs(filepath.Join(dir, "cgroup.procs")) {
			_ = unix.Kill(pid, unix.SIGKILL) // it may have ended
		}
	}
	for _, entry := range entries {
		if entry.IsDir() {
			_ = destroyTree(filepath.Join(dir, entry.Name())) // if it stays, so does its parent
		}
	}
	return os.Remove(dir)
}

// RemoveIfEmpty removes the cgroup wherever it has neither processes nor children.
func (p Path) RemoveIfEmpty() {
	for _, hierarchy := range hierarchies() {
		if p != "" {
			_ = unix.Rmdir(filepath.Join(hierarchy, string(p)))
		}
	}
}

func readWords(path string) []string {
	text, _ := os.ReadFile(path) // a missing file lists nothing
	return strings.Fields(string(text))
}

func readPIDs(path string) (pids []int) {
	for _, word := range readWords(path) {
		if pid, _ := strconv.Atoi(word); pid > 0 { // 0 is one of another PID namespace
			pids = append(pids, pid)
		}
	}
	return pids
}

func writeFile(path, text string) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteString(text)
	return errors.Join(err, f.Close())
}
