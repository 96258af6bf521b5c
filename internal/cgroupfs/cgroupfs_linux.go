package cgroupfs

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/statfs"
)

// Root is where cgroups are mounted.
const Root = "/sys/fs/cgroup"

// Dir is the directory of a cgroup. The empty one is none: it has no files and no processes.
type Dir string

// Own returns the cgroup of version 2 that this process is in, if it is mounted in one of the usual places.
func Own() Dir {
	text, _ := os.ReadFile("/proc/self/cgroup") // without it there is none
	for line := range strings.Lines(string(text)) {
		if path, ok := strings.CutPrefix(strings.TrimSuffix(line, "\n"), "0::"); ok && !strings.Contains(path, "/..") {
			for _, root := range []Dir{Root, Root + "/unified"} {
				if own := root.Child(path); root.IsV2() && own.IsV2() {
					return own
				}
			}
		}
	}

	return ""
}

// PodsUnit returns the cgroup of systemd's NAME-pods.service if d is that of NAME.service, and if there is such a unit.
func (d Dir) PodsUnit() Dir {
	if name, ok := strings.CutSuffix(string(d), ".service"); ok && Dir(name+"-pods.service").IsV2() {
		return Dir(name + "-pods.service")
	}
	return ""
}

// Child returns a cgroup within d.
func (d Dir) Child(path string) Dir {
	if d == "" {
		return ""
	}
	return Dir(filepath.Join(string(d), path))
}

// IsV2 reports whether the cgroup exists, and is of version 2.
func (d Dir) IsV2() bool {
	system, err := statfs.OfPath(string(d))
	return err == nil && system.Type == unix.CGROUP2_SUPER_MAGIC
}

// IsRoot is for version 2.
func (d Dir) IsRoot() bool { return len(d.Words("cgroup.type")) == 0 }

// Has reports whether the cgroup has a file.
func (d Dir) Has(file string) bool { return unix.Access(string(d.Child(file)), unix.F_OK) == nil }

// Words returns those of a file, and none if it is missing.
func (d Dir) Words(file string) []string {
	text, _ := os.ReadFile(string(d.Child(file)))
	return strings.Fields(string(text))
}

// Sum adds the numbers that follow the keys in a file. Without keys the file is one number.
func (d Dir) Sum(file string, keys ...string) (total int64) {
	words := d.Words(file)
	for i, word := range words {
		if len(keys) == 0 || i > 0 && slices.Contains(keys, words[i-1]) {
			n, _ := strconv.ParseInt(word, 10, 64) // what is no number counts nothing
			total += n
		}
	}
	return total
}

// Write does not create the file.
func (d Dir) Write(file, text string) error {
	f, err := os.OpenFile(string(d.Child(file)), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteString(text)
	return errors.Join(err, f.Close())
}

// PIDs leaves out the processes of other PID namespaces.
func (d Dir) PIDs() (pids []int) {
	for _, word := range d.Words("cgroup.procs") {
		if pid, _ := strconv.Atoi(word); pid > 0 {
			pids = append(pids, pid)
		}
	}
	return pids
}

// Add moves a process into the cgroup.
func (d Dir) Add(pid int) error { return d.Write("cgroup.procs", strconv.Itoa(pid)) }

// HasProcesses is about those that keep a cgroup of version 2 from giving controllers to its children. The kernel would
// refuse only memory, and for the other two turn the cgroup into one for threads.
func (d Dir) HasProcesses() bool { return !d.IsRoot() && len(d.Words("cgroup.procs")) > 0 }

// Vacate moves such processes into the child "node". They may fork meanwhile.
func (d Dir) Vacate() (err error) {
	leaf := d.Child("node")
	for round := 0; d.HasProcesses(); round++ {
		if round == 100 {
			return errors.Join(fmt.Errorf("%s has processes of its own, which cannot be moved", d), err)
		}
		_ = os.Mkdir(string(leaf), 0o755) // if it is missing, the moves fail
		for _, pid := range d.PIDs() {
			err = leaf.Add(pid)
		}
	}

	return nil
}

// WasOOMKilled reports whether the kernel has killed one of the cgroup's processes for lack of memory.
func (d Dir) WasOOMKilled() bool {
	return d.Sum("memory.events", "oom_kill") > 0 || d.Sum("memory.oom_control", "oom_kill") > 0 // versions 2 and 1
}

// Destroy kills the processes of the cgroup and of those within it, and removes them all. It fails until the processes
// have ended.
func (d Dir) Destroy() error {
	if err := unix.Rmdir(string(d)); err == nil || errors.Is(err, fs.ErrNotExist) {
		return nil
	}

	if d.Write("cgroup.kill", "1") != nil { // version 1, or before Linux 5.14
		for _, pid := range d.PIDs() {
			if pid > 1 {
				_ = unix.Kill(pid, unix.SIGKILL) // it may have ended
			}
		}
	}

	entries, _ := os.ReadDir(string(d))
	for _, entry := range entries {
		if entry.IsDir() {
			_ = d.Child(entry.Name()).Destroy() // if it stays, so does its parent
		}
	}

	if err := os.Remove(string(d)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	return nil
}

// CPUPeriod is in microseconds. MaxPIDs is the highest limit that the kernel takes.
const CPUPeriod, MaxPIDs = 100_000, 1 << 22

// CPUQuota returns the microseconds of each CPUPeriod for a limit. The kernel's least quota is 1 ms.
func CPUQuota(millicores int64) int64 { return max(min(millicores, 1<<30)*CPUPeriod/1000, 1000) }
