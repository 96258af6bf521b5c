package leak

import (
	"os"
	"strings"
)

// openFiles lists the process's file descriptors with what they refer to, without those that the runtime opens once and
// keeps: its poller, and the entropy and signal files.
func openFiles() map[string]bool {
	out := map[string]bool{}
	dir, err := os.Open("/proc/self/fd")
	if err != nil {
		return out
	}
	defer func() { _ = dir.Close() }()

	names, err := dir.Readdirnames(-1)
	if err != nil {
		return out
	}

	for _, n := range names {
		to, err := os.Readlink("/proc/self/fd/" + n)
		if err != nil || strings.HasPrefix(to, "anon_inode:[event") ||
			strings.HasPrefix(to, "/proc/") && strings.HasSuffix(to, "/fd") {
			continue
		}
		out[n+" "+to] = true
	}

	return out
}
