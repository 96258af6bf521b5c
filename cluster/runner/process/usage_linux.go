package process

import (
	"os"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"golang.org/x/sys/unix"
)

// measure adds up the processes of the pod's cgroup and of its sessions. Pages that they share after a fork count for each.
func (s *processRun) measure(p *process) (u runner.Usage) {
	members := map[int]bool{}
	for _, word := range p.cgroup.readWords("cgroup.procs") {
		pid, _ := strconv.Atoi(word)
		members[pid] = true
	}
	var dir unix.Stat_t
	_ = unix.Stat(s.pod.StateDir, &dir) // without it no file is on its disk
	counted := map[uint64]bool{}
	for _, pid := range listPIDs() {
		if session, _ := unix.Getsid(pid); !members[pid] && session != p.Shim.PID && session != p.Main.PID {
			continue
		}
		status, _ := os.ReadFile(procPath(pid, "status")) // it may have ended
		for line := range strings.Lines(string(status)) {
			if words := strings.Fields(line); len(words) == 3 && (words[0] == "RssAnon:" || words[0] == "RssShmem:") {
				kib, _ := strconv.ParseInt(words[1], 10, 64)
				u.Memory += kib << 10
			}
		}
		for descriptor, target := range listOpenFiles(pid) {
			var f unix.Stat_t
			if strings.HasSuffix(target, deletedSuffix) && unix.Stat(descriptor, &f) == nil && f.Dev == dir.Dev && f.Nlink == 0 && !counted[f.Ino] {
				counted[f.Ino], u.Disk = true, u.Disk+f.Blocks*512
			}
		}
	}
	return u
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
