package process

import (
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/internal/cgroupfs"
	"golang.org/x/sys/unix"
)

// identify names the pod's cgroup only on a machine of version 2, since elsewhere that cgroup counts no memory.
func (s *processRun) identify(p *process) {
	path, isMounted := strings.CutPrefix(string(p.cgroup), cgroupfs.Root)
	if isMounted && cgroupfs.Dir(cgroupfs.Root).IsV2() {
		s.pod.Identify(runner.Identity{Cgroup: path})
	}
}

// measure adds up the processes of the pod's cgroup and of its sessions.
func (s *processRun) measure(p *process) (u runner.Usage) {
	members := map[int]bool{}
	for _, pid := range p.cgroup.dir().PIDs() {
		members[pid] = true
	}

	var dir unix.Stat_t
	_ = unix.Stat(s.pod.StateDir, &dir) // without it no file is on its disk

	counted := map[uint64]bool{}
	for _, pid := range procfs.PIDs() {
		if session, _ := unix.Getsid(pid); !members[pid] && session != p.Shim.PID && session != p.Main.PID {
			continue
		}

		u.Memory += procfs.Memory(pid)
		stat := procfs.ReadStat(pid)
		u.CPU += stat.CPU
		u.Processes += int64(stat.Threads)

		for descriptor, target := range procfs.OpenFiles(pid) {
			var f unix.Stat_t
			if !strings.HasSuffix(target, procfs.DeletedSuffix) || unix.Stat(descriptor, &f) != nil {
				continue
			}
			if f.Dev == dir.Dev && f.Nlink == 0 && !counted[f.Ino] {
				counted[f.Ino] = true
				u.Disk += f.Blocks * 512
			}
		}
	}

	return u
}
