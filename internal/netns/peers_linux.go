package netns

import (
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/rtnetlink"
)

// PeerID returns the number by which ns knows the namespace at a path, or -1 if it has none or cannot be read. A link
// whose other end is in that namespace has the number as its PeerNamespace.
func (ns *NS) PeerID(path string) int {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC|unix.O_NONBLOCK|unix.O_NOCTTY, 0)
	if err != nil {
		return -1
	}
	defer unix.Close(fd)

	var id int
	if err := ns.WithRouteSocket(func(c *rtnetlink.Conn) (err error) {
		id, err = c.NamespaceID(fd)
		return err
	}); err != nil {
		return -1
	}

	return id
}

// FindPeers returns, by PeerID, paths of the namespaces that processes are in. With thorough it also looks at their
// threads and open files, which takes much longer. A path can soon lead elsewhere, so check PeerID again after opening
// it.
func (ns *NS) FindPeers(thorough bool) map[int]string {
	patterns := []string{"/proc/[0-9]*/ns/net"}
	if thorough {
		patterns = append(patterns, "/proc/[0-9]*/fd/*", "/proc/[0-9]*/task/*/ns/net")
	}

	peers, found := map[int]string{}, map[string]bool{}
	for _, pattern := range patterns {
		paths, _ := filepath.Glob(pattern) // it skips what it cannot read
		for _, path := range paths {
			target, _ := os.Readlink(path)
			if found[target] || !strings.HasPrefix(target, "net:[") {
				continue
			}

			id := ns.PeerID(path)
			if id >= 0 {
				peers[id] = path
			}

			still, _ := os.Readlink(path)
			found[target] = still == target // otherwise its holder has just gone, and another may have it too
		}
	}

	return peers
}
