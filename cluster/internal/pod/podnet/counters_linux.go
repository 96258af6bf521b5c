package podnet

import (
	"net/netip"
	"os"
)

// ReadCounters returns the text of /proc/net/dev for the machine's namespace, or nil. The Network may be nil.
func (n *Network) ReadCounters() (text []byte) {
	read := func() (err error) {
		text, err = os.ReadFile("/proc/thread-self/net/dev")
		return err
	}

	if n == nil || n.namespaces == nil {
		_ = read() // then there are no counters
	} else {
		_ = n.namespaces.machine.Do(read)
	}

	return text
}

// IsInternalLink reports whether a link only carries traffic within the machine.
func IsInternalLink(name string) bool { return name == "lo" || isOwnLink(name) }

// NamePodLink returns the name of the machine's end of the link of a pod with these addresses.
func NamePodLink(addrs []netip.Addr) string {
	if len(addrs) == 0 {
		return ""
	}
	return podLinkName(addrs)
}
