package doctor

import (
	"net/netip"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/doctor/internal/firewall"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/hints"
	"github.com/clusterparts/clusterparts/internal/nft"
)

// facts is what was found out about the machine. An error says why a part is missing.
type facts struct {
	kernel      nft.KernelVersion
	nftablesErr error

	links         []link
	defaultSource netip.Addr // of packets that take the default route
	routes        []netip.Prefix
	routesErr     error

	sysctls         map[string]string // by their paths below /proc/sys
	sysctlsReadOnly bool

	listeners       []listener
	listenersErr    error
	resolvesLocally bool // the machine asks itself for names

	tables       []*firewall.Table
	firewallErrs []error

	cgroups    cgroupFacts
	programs   map[string]error // nil if the program is installed, and runs if it is an OCI runtime
	fileSystem string           // of the node's directory; "" for one that will do
	zfsVersion string
	dirErr     error
	limitsErr  error // why no write fails at a kept pod's limit on disk

	upkeep  upkeepFacts
	servers []server
}

// link is a network interface.
type link struct {
	name  string
	index uint32
	mtu   int
	addrs []netip.Prefix
	// leadsOut is false for the loopback interface, and for those of containers and virtual machines.
	leadsOut bool
}

type listener struct {
	addr      netip.AddrPort
	protocol  string
	pid       int    // 0 for a socket of the kernel, or of a process that cannot be seen
	program   string // its name
	unit      string // of systemd
	isOwn     bool   // the node, or a process that it has left, has the socket
	isSibling bool   // the process runs this program, as a node with another directory does
}

type cgroupFacts struct {
	isMounted, isReadOnly bool
	isUnified             bool
	missing               []string // controllers
	disabled              []string // those of missing that the kernel was started without
}

type server struct {
	name    string // as in Config.Join
	addr    netip.AddrPort
	source  netip.Addr // this machine's, on the route there; zero without a route
	dialErr error

	clockOffset, clockPrecision time.Duration // by which the server's clock is ahead
	apiErr                      error
	hints                       hints.Network
	// unreachable has the addresses that the server calls its own, if this machine reaches it at none of them.
	unreachable []netip.Addr

	pathMTU int  // of the largest packet that was answered
	isNoted bool // a router has told the kernel of a narrower path
	mtuErr  error
}

func (f *facts) findLink(addr netip.Addr) (found link, exists bool) {
	i := slices.IndexFunc(f.links, func(l link) bool {
		return slices.ContainsFunc(l.addrs, func(p netip.Prefix) bool { return p.Addr() == addr })
	})
	if i < 0 {
		return link{}, false
	}
	return f.links[i], true
}

func (f *facts) hasProgram(name string) bool {
	err, wasTried := f.programs[name]
	return wasTried && err == nil
}

// nodeAddr returns the address that the node has, or would choose. It is zero if there is none.
func (e exam) nodeAddr() netip.Addr {
	candidates := []netip.Addr{e.Node.Advertise.Addr().Unmap(), e.listenIP}
	for _, s := range e.servers {
		candidates = append(candidates, s.source)
	}

	for _, addr := range candidates {
		if addr.IsValid() {
			return addr
		}
	}

	return e.defaultSource
}
