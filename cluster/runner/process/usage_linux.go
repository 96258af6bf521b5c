package process

import (
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"golang.org/x/sys/unix"
)

// measure adds up the processes of the pod's cgroup and of its sessions.
func (s *processRun) measure(p *process) (u runner.Usage) {
	members := map[int]bool{}
	for _, pid := range p.cgroup.dir().PIDs() {
		members[pid] = true
	}

	var dir unix.Stat_t
	_ = unix.Stat(s.pod.StateDir, &dir) // without it no file is on its disk

	counted := map[uint64]bool{}
	for _, pid := range listPIDs() {
		if session, _ := unix.Getsid(pid); !members[pid] && session != p.Shim.PID && session != p.Main.PID {
			continue
		}

		u.Memory, u.CPU = u.Memory+measureMemory(pid), u.CPU+measureCPU(pid)
		for descriptor, target := range listOpenFiles(pid) {
			var f unix.Stat_t
			if strings.HasSuffix(target, deletedSuffix) && unix.Stat(descriptor, &f) == nil && f.Dev == dir.Dev &&
				f.Nlink == 0 && !counted[f.Ino] {
				counted[f.Ino], u.Disk = true, u.Disk+f.Blocks*512
			}
		}
	}

	return u
}

// measureCPU includes the children that the process has waited for, so the sum does not fall when one of them ends.
func measureCPU(pid int) (used time.Duration) {
	const first, last = 11, 14         // utime to cstime in proc_pid_stat(5), counted from the third
	const tick = 10 * time.Millisecond // USER_HZ is 100 on all architectures that Go has
	if fields := readStatFields(pid); len(fields) > last {
		for _, field := range fields[first : last+1] {
			ticks, _ := strconv.ParseInt(field, 10, 64)
			used += time.Duration(ticks) * tick
		}
	}
	return used
}

// measureMemory divides a shared page among its processes. Otherwise a server that forks for each client would seem
// many times its size, and be evicted in the place of another pod. Before Linux 5.3, and for another user's process,
// pages count in full.
func measureMemory(pid int) int64 {
	if bytes, found := sumKiB(procPath(pid, "smaps_rollup"), "Pss_Anon:", "Pss_Shmem:"); found {
		return bytes
	}
	bytes, _ := sumKiB(procPath(pid, "status"), "RssAnon:", "RssShmem:")
	return bytes
}

func sumKiB(path string, labels ...string) (bytes int64, found bool) {
	text, _ := os.ReadFile(path) // the process may have ended
	for line := range strings.Lines(string(text)) {
		if words := strings.Fields(line); len(words) == 3 && slices.Contains(labels, words[0]) {
			kib, _ := strconv.ParseInt(words[1], 10, 64)
			bytes, found = bytes+kib<<10, true
		}
	}
	return bytes, found
}

const deletedSuffix = " (deleted)"

func procPath(pid int, file string) string { return "/proc/" + strconv.Itoa(pid) + "/" + file }

func listPIDs() (pids []int) {
	entries, _ := os.ReadDir("/proc") // without it no process is found at all
	for _, entry := range entries {
		if pid, err := strconv.Atoi(entry.Name()); err == nil {
			pids = append(pids, pid)
		}
	}
	return pids
}

// listOpenFiles returns the paths of a process's files, by the paths of their descriptors.
func listOpenFiles(pid int) map[string]string {
	files := map[string]string{}
	entries, _ := os.ReadDir(procPath(pid, "fd")) // it may have ended, or be another user's
	for _, entry := range entries {
		descriptor := procPath(pid, "fd/"+entry.Name())
		files[descriptor], _ = os.Readlink(descriptor)
	}
	return files
}
