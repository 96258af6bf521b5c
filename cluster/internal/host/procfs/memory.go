package procfs

import (
	"os"
	"slices"
	"strconv"
	"strings"
)

// Memory returns the bytes that a process holds, without cached files. A shared page is divided among its processes.
// Otherwise a server that forks for each client would seem many times its size, and be evicted in the place of another
// pod. Before Linux 5.3, and for another user's process, pages count in full.
func Memory(pid int) int64 {
	if bytes, found := sumKiB(Path(pid, "smaps_rollup"), "Pss_Anon:", "Pss_Shmem:"); found {
		return bytes
	}

	bytes, _ := sumKiB(Path(pid, "status"), "RssAnon:", "RssShmem:")
	return bytes
}

func sumKiB(path string, labels ...string) (bytes int64, found bool) {
	text, _ := os.ReadFile(path)
	for line := range strings.Lines(string(text)) {
		words := strings.Fields(line)
		if len(words) == 3 && slices.Contains(labels, words[0]) {
			kib, _ := strconv.ParseInt(words[1], 10, 64)
			bytes += kib << 10
			found = true
		}
	}

	return bytes, found
}

// MachineMemory returns the bytes of memory that the kernel has, whatever a cgroup allows.
func MachineMemory() int64 {
	bytes, _ := sumKiB("/proc/meminfo", "MemTotal:")
	return bytes
}
