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

// OwnOOMScore returns the oom_score_adj of this process.
func OwnOOMScore() int {
	text, _ := os.ReadFile("/proc/self/oom_score_adj")
	score, _ := strconv.Atoi(strings.TrimSpace(string(text)))
	return score
}

// PodOOMScore is called only by the container module of the last release. See pressure.OOMScore.
func PodOOMScore(request int64) int {
	const highest = 1000
	if request <= 0 {
		return highest
	}
	return min(max(OwnOOMScore(), 0)+900, highest)
}
