package links

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/rtnetlink"
)

// A macvlan or ipvlan in another namespace is in no list of this one, and an ipvlan has not even an address of its own.
// But each link that is up joins 224.0.0.1, and a stacked link has its parent listen for it. So the parent counts its
// stacked links, wherever they are, among the users of that group's hardware address.

// allHostsAddr is the hardware address of 224.0.0.1, and of each group whose last 23 bits are the same.
const allHostsAddr = "01005e000001"

// groupFiles are the lists of a namespace's multicast groups. An open file stays with its namespace.
type groupFiles struct {
	hardware *os.File
	ipv4     *os.File // nil if the kernel lacks CONFIG_IP_MULTICAST
}

// openGroupFiles opens those of the namespace at a path, or of that of the calling thread.
func openGroupFiles(path string) (*groupFiles, error) {
	g := &groupFiles{}
	if path == "" {
		return g, g.open()
	}

	ns, err := netns.Open(path)
	if err != nil {
		return g, err
	}
	defer ns.Close()

	return g, ns.Do(g.open)
}

func (g *groupFiles) open() (err error) {
	g.hardware, err = os.Open("/proc/thread-self/net/dev_mcast")
	if err != nil {
		return err
	}

	g.ipv4, err = os.Open("/proc/thread-self/net/igmp")
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

func (g *groupFiles) close() {
	g.hardware.Close() // both were only read, and may be nil
	g.ipv4.Close()
}

// readUsers returns the counts of the links on which allHostsAddr has more than one user, by index.
func (g *groupFiles) readUsers() (map[uint32]groupUsers, error) {
	users := map[uint32]groupUsers{}
	err := scanLines(g.hardware, func(line []byte) error {
		fields := slices.AppendSeq(make([][]byte, 0, 5), bytes.FieldsSeq(line))
		if len(fields) < 4 { // the index, the name, the users, a flag and, if the link has any, the address
			return fmt.Errorf("unknown format of the line %q", line)
		}

		index, indexErr := strconv.ParseUint(string(fields[0]), 10, 32)
		count, countErr := strconv.Atoi(string(fields[2]))

		u := users[uint32(index)]
		u.fewest = min(cmp.Or(u.fewest, count), count)
		if bytes.HasSuffix(line, []byte(" "+allHostsAddr)) {
			u.allHosts = count
		}

		users[uint32(index)] = u
		return errors.Join(indexErr, countErr)
	})

	maps.DeleteFunc(users, func(_ uint32, u groupUsers) bool { return u.allHosts <= 1 })
	return users, err
}

// readAliases counts, by the index of a link, the other groups with allHostsAddr that the node has joined there, such
// as 239.0.0.1.
func (g *groupFiles) readAliases() (map[uint32]int, error) {
	aliases := map[uint32]int{}
	if g.ipv4 == nil {
		return aliases, nil
	}

	var link uint64
	err := scanLines(g.ipv4, func(line []byte) error {
		first, _, _ := strings.Cut(strings.TrimSpace(string(line)), "\t")
		if !bytes.HasPrefix(line, []byte("\t")) { // its groups follow, indented
			link, _ = strconv.ParseUint(first, 10, 32) // the heading has no groups
			return nil
		}

		digits, _, _ := strings.Cut(first, " ")
		printed, err := strconv.ParseUint(digits, 16, 32)
		group := binary.BigEndian.Uint32(binary.NativeEndian.AppendUint32(nil, uint32(printed)))

		const allHosts, mappedBits = 224<<24 | 1, 1<<23 - 1
		if group != allHosts && group&mappedBits == allHosts&mappedBits {
			aliases[uint32(link)]++
		}
		return err
	})

	return aliases, err
}

func scanLines(f *os.File, visit func(line []byte) error) error {
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return err
	}

	lines := bufio.NewScanner(f)
	for lines.Scan() {
		if err := visit(lines.Bytes()); err != nil {
			return fmt.Errorf("parsing %s: %w", f.Name(), err)
		}
	}
	return lines.Err()
}

// ownDrivers are those of the stacked links that lead to the namespace which has them. A macvtap or an ipvtap leads to
// a virtual machine.
var ownDrivers = []string{"vlan", "macvlan", "ipvlan", "macsec", "dsa"}

// findGuests returns the indexes of the links with Link.HasGuests. users is a result of readUsers.
func (g *groupFiles) findGuests(all []rtnetlink.Link, users map[uint32]groupUsers) (map[uint32]bool, error) {
	if len(users) == 0 {
		return nil, nil
	}

	own, err := g.readAliases()
	if err != nil {
		return nil, err
	}
	for _, l := range all {
		if l.Flags&unix.IFF_UP != 0 && slices.Contains(ownDrivers, l.Driver()) {
			own[localParent(l)]++
		}
	}

	hasGuests := map[uint32]bool{}
	for _, l := range all {
		// A link that passes its addresses on, to a parent, to a bond's ports or to its hardware, counts that as a use
		// of each. So only what exceeds the least used address is evidence. Bridges and pairs pass nothing on.
		u := users[l.Index]
		if kind := kindOf(l); kind == Bridge || kind == Pair {
			u.fewest = 1
		}
		hasGuests[l.Index] = u.allHosts-u.fewest > own[l.Index]
	}

	// A parent cannot reach its macvlans and ipvlans, so a node often routes to them by one of its own.
	for _, l := range all {
		if driver := l.Driver(); (driver == "macvlan" || driver == "ipvlan") && hasGuests[localParent(l)] {
			hasGuests[l.Index] = true
		}
	}

	return hasGuests, nil
}

// localParent returns 0 unless a link's parent is in the same namespace.
func localParent(l rtnetlink.Link) uint32 {
	if l.PeerNamespace >= 0 {
		return 0
	}
	return l.Parent
}
