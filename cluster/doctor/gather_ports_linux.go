package doctor

import (
	"encoding/binary"
	"errors"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
)

// listListeners reads the kernel's tables. Binding a port to try it could keep a node from starting. With hasTunnel,
// the UDP sockets of the kernel count as the node's.
func listListeners(nodeDir string, hasTunnel bool) (listeners []listener, err error) {
	const listening, unconnected = "0A", "07"
	const addrField, stateField, inodeField = 1, 3, 9
	owners := findSocketOwners()

	for _, file := range []string{"tcp", "tcp6", "udp", "udp6"} {
		text, err := os.ReadFile("/proc/net/" + file)
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // the kernel may lack IPv6
			return nil, err
		}

		protocol, wanted := strings.TrimSuffix(file, "6"), listening
		if protocol == "udp" {
			wanted = unconnected
		}

		for line := range strings.Lines(string(text)) {
			fields := strings.Fields(line)
			if len(fields) <= inodeField || fields[stateField] != wanted {
				continue
			}

			l := listener{addr: parseSocketAddr(fields[addrField]), protocol: protocol}
			l.isOwn = hasTunnel && protocol == "udp"
			if pids := owners["socket:["+fields[inodeField]+"]"]; len(pids) > 0 {
				l.describeOwner(pids[0], nodeDir)
			}
			listeners = append(listeners, l)
		}
	}

	return listeners, nil
}

// parseSocketAddr reads an address whose words of 32 bits are each in the machine's byte order.
func parseSocketAddr(text string) netip.AddrPort {
	const digits = 8
	words, portText, _ := strings.Cut(text, ":")

	var raw []byte
	for ; len(words) >= digits; words = words[digits:] {
		word, _ := strconv.ParseUint(words[:digits], 16, 32) // the kernel has written it
		raw = binary.NativeEndian.AppendUint32(raw, uint32(word))
	}

	addr, _ := netip.AddrFromSlice(raw)
	number, _ := strconv.ParseUint(portText, 16, 16)
	return netip.AddrPortFrom(addr.Unmap(), uint16(number))
}

// findSocketOwners returns the processes by what their descriptors link to, the lowest number first.
func findSocketOwners() map[string][]int {
	owners := map[string][]int{}
	for _, pid := range slices.Sorted(slices.Values(procfs.PIDs())) {
		for _, target := range procfs.OpenFiles(pid) {
			if strings.HasPrefix(target, "socket:") {
				owners[target] = append(owners[target], pid)
			}
		}
	}

	return owners
}

// systemUnit leaves out the units of users, and the scopes of logins.
var systemUnit = regexp.MustCompile(`(?m):/system\.slice/(?:[^/\n]+\.slice/)*([^/\n]+\.service)$`)

func (l *listener) describeOwner(pid int, nodeDir string) {
	l.pid, l.program, l.isOwn = pid, procfs.ReadStat(pid).Name, usesDir(pid, nodeDir)
	l.isSibling = l.program == procfs.ReadStat(os.Getpid()).Name

	// A program that was started from this session has the session's unit, such as that of SSH.
	cgroups, _ := os.ReadFile(procfs.Path(pid, "cgroup")) // it may have ended
	own, _ := os.ReadFile("/proc/self/cgroup")
	if found := systemUnit.FindSubmatch(cgroups); found != nil && string(cgroups) != string(own) {
		l.unit = string(found[1])
	}
}

// usesDir is true for the node, which has files open in its directory, and for the processes that hold its ports while
// it restarts, whose command lines name a file there.
func usesDir(pid int, dir string) bool {
	given, err := filepath.Abs(dir)
	if dir == "" || err != nil {
		return false
	}

	line, _ := os.ReadFile(procfs.Path(pid, "cmdline")) // it may have ended
	if strings.Contains(string(line), "\x00"+given+"/") {
		return true
	}

	resolved, err := filepath.EvalSymlinks(given)
	for _, target := range procfs.OpenFiles(pid) {
		if err == nil && strings.HasPrefix(target, resolved+"/") {
			return true
		}
	}

	return false
}
