package netns

import (
	"fmt"
	"os"
	"strings"
)

// Sockets lists the sockets that this process has open in the namespace, netlink's apart. Connections that it has
// closed and the kernel still winds up are not among them.
func (ns *NS) Sockets() (out []string, err error) {
	own, err := ownSockets()
	if err != nil {
		return nil, err
	}

	err = ns.Do(func() error {
		for _, table := range []struct {
			name  string
			inode int // column
		}{{"tcp", 9}, {"tcp6", 9}, {"udp", 9}, {"udp6", 9}, {"raw", 9}, {"raw6", 9}, {"packet", 8}, {"unix", 6}} {
			b, err := os.ReadFile("/proc/thread-self/net/" + table.name)
			if os.IsNotExist(err) {
				continue // IPv6 is off, or packet sockets are not built in
			}
			if err != nil {
				return fmt.Errorf("listing the %s sockets: %w", table.name, err)
			}

			lines := strings.Split(string(b), "\n")
			for _, l := range lines[1:] {
				if f := strings.Fields(l); len(f) > table.inode && own[f[table.inode]] {
					out = append(out, table.name+" "+strings.TrimSpace(l))
				}
			}
		}

		return nil
	})

	return out, err
}

// ownSockets returns the inodes of the process's sockets.
func ownSockets() (map[string]bool, error) {
	dir, err := os.Open("/proc/self/fd")
	if err != nil {
		return nil, fmt.Errorf("listing the process's descriptors: %w", err)
	}
	defer func() { _ = dir.Close() }()

	names, err := dir.Readdirnames(-1)
	if err != nil {
		return nil, fmt.Errorf("listing the process's descriptors: %w", err)
	}

	out := map[string]bool{}
	for _, n := range names {
		to, err := os.Readlink("/proc/self/fd/" + n)
		if inode, ok := strings.CutPrefix(to, "socket:["); err == nil && ok {
			out[strings.TrimSuffix(inode, "]")] = true
		}
	}

	return out, nil
}
