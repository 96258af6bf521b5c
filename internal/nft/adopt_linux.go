package nft

import (
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/conntrack"
	"github.com/clusterparts/clusterparts/internal/rtnetlink"
)

// namespacePatterns match the files that keep a network namespace alive.
var namespacePatterns = []string{"/run/netns/*", "/proc/[0-9]*/ns/net", "/proc/self/fd/*"}

// listOpenConnections returns the TCP connections of a network namespace, and those of its peers that pass through it.
// It may return some together with an error.
func listOpenConnections(netns *os.File) ([]conntrack.Tuple, error) {
	var routes *rtnetlink.Conn
	var connections []conntrack.Tuple
	err := runInNetNS(netns, func() (err error) {
		connections, err = readTCPConnections(func(netip.Addr) bool { return true })
		if err == nil {
			routes, err = rtnetlink.Dial("")
		}
		return err
	})
	if err != nil {
		return connections, err
	}
	defer routes.Close()

	// The peer of a container is its host, most of whose connections never come here.
	isNeighbour := func(a netip.Addr) bool {
		r, err := routes.LookUpRoute(a)
		return err == nil && r.Type == rtnetlink.Unicast && !r.Gateway.IsValid()
	}

	err = forEachPeerNamespace(routes, func(peer *os.File) error {
		return runInNetNS(peer, func() error {
			found, err := readTCPConnections(isNeighbour)
			connections = append(connections, found...)
			return err
		})
	})

	return connections, err
}

// forEachPeerNamespace visits the namespaces at the other ends of the links of c, as far as the process can open them.
func forEachPeerNamespace(c *rtnetlink.Conn, visit func(*os.File) error) error {
	links, _, err := c.Links()
	if err != nil {
		return fmt.Errorf("listing interfaces: %w", err)
	}

	wanted := map[int]bool{}
	for _, l := range links {
		if l.PeerNamespace >= 0 {
			wanted[l.PeerNamespace] = true
		}
	}

	var errs []error
	for _, pattern := range namespacePatterns {
		if len(wanted) == 0 {
			break
		}

		paths, _ := filepath.Glob(pattern) // fails only for a bad pattern
		for _, path := range paths {
			file := openNamespace(path)
			if file == nil {
				continue
			}

			if id, err := c.NamespaceID(int(file.Fd())); err == nil && wanted[id] {
				delete(wanted, id)
				errs = append(errs, visit(file))
			}
			file.Close()
		}
	}

	return errors.Join(errs...)
}

// openNamespace returns nil for any other file, since opening a pipe or a device has side effects.
func openNamespace(path string) *os.File {
	pinned, err := unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	defer unix.Close(pinned)

	var fs unix.Statfs_t
	if unix.Fstatfs(pinned, &fs) != nil || fs.Type != unix.NSFS_MAGIC {
		return nil
	}

	file, _ := os.Open("/proc/self/fd/" + strconv.Itoa(pinned))
	return file
}

// The states of sockets in /proc/net/tcp.
const socketListens = "0A"

var socketIsConnected = []string{"01", "04", "05", "08"} // established, or closed in one direction

// readTCPConnections returns the connections in the calling thread's network namespace whose local address is wanted,
// each from its client to its server. The local end is the server if a socket listens on its port.
func readTCPConnections(wanted func(local netip.Addr) bool) ([]conntrack.Tuple, error) {
	var connections []conntrack.Tuple
	listening := map[uint16]bool{}
	for _, name := range []string{"tcp", "tcp6"} {
		text, err := os.ReadFile("/proc/thread-self/net/" + name)
		if err != nil && !errors.Is(err, os.ErrNotExist) { // a kernel may lack IPv6
			return nil, fmt.Errorf("listing sockets: %w", err)
		}

		for line := range strings.Lines(string(text)) {
			fields := strings.Fields(line)
			if len(fields) < 4 {
				continue
			}

			local, remote, state := parseSocketAddr(fields[1]), parseSocketAddr(fields[2]), fields[3]
			switch {
			case !local.IsValid() || !remote.IsValid(): // the heading
			case state == socketListens:
				listening[local.Port()] = true
			case slices.Contains(socketIsConnected, state) && !local.Addr().IsLoopback() && wanted(local.Addr()):
				connections = append(connections, conntrack.Tuple{Proto: conntrack.TCP, Src: local, Dst: remote})
			}
		}
	}

	for i, c := range connections {
		if listening[c.Src.Port()] {
			connections[i].Src, connections[i].Dst = c.Dst, c.Src
		}
	}

	return connections, nil
}

// parseSocketAddr parses text such as "0100007F:0016". The address consists of 32-bit words in host order.
func parseSocketAddr(text string) netip.AddrPort {
	addrText, portText, _ := strings.Cut(text, ":")
	words, addrErr := hex.DecodeString(addrText)
	port, portErr := strconv.ParseUint(portText, 16, 16)
	if addrErr != nil || portErr != nil || len(words)%4 != 0 {
		return netip.AddrPort{}
	}

	for word := range slices.Chunk(words, 4) {
		binary.NativeEndian.PutUint32(word, binary.BigEndian.Uint32(word))
	}

	addr, _ := netip.AddrFromSlice(words)
	return netip.AddrPortFrom(addr.Unmap(), uint16(port))
}
