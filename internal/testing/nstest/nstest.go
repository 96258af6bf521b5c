// Package nstest gives tests hosts of their own: network namespaces, joined by virtual cables and bridges.
//
// A package that uses it has
//
//	func TestMain(m *testing.M) { nstest.Main(m) }
//
// Its tests then run where namespaces can be made: as root, or as root of a user namespace made for them. Where
// neither is possible they are skipped, by the rules of package need.
package nstest

import (
	"errors"
	"flag"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/need"
)

const childEnv = "CLUSTERPARTS_NSTEST" // in the environment of the child that Main makes

// namespaceError is why tests cannot have namespaces.
var namespaceError = sync.OnceValue(netns.Permitted)

// Main runs the package's tests where they can have namespaces, checks that nothing is left when they have ended, and
// ends the process.
func Main(m *testing.M) { os.Exit(Run(m)) }

// Run is Main for a TestMain that has to do more after the tests: it returns the exit code.
func Run(m *testing.M) int {
	if namespaceError() != nil && os.Getenv(childEnv) == "" {
		if code, err := netns.Reexec(childEnv + "=1"); err == nil {
			return code
		}
	}

	if os.Getenv(childEnv) != "" && namespaceError() == nil {
		if err := netns.Loopback(); err != nil {
			fmt.Fprintln(os.Stderr, "FAIL:", err)
			return 1
		}
	}

	// Kernel tests mostly wait, so more of them can overlap than there are cores. The command line, parsed later,
	// overrides this.
	if err := flag.Set("test.parallel", "16"); err != nil {
		fmt.Fprintln(os.Stderr, "FAIL:", err)
		return 1
	}

	return leak.Run(m)
}

// Require ends t where namespaces cannot be made. An ordinary user can make them only if TestMain calls Main.
func Require(t testing.TB) {
	t.Helper()
	need.Namespaces(t, namespaceError())
}

// Net is a set of hosts, which ends with the test.
type Net struct {
	t     testing.TB
	hosts map[string]*Host
}

// New makes a network without hosts. It calls Require.
func New(t testing.TB) *Net {
	t.Helper()
	Require(t)
	return &Net{t: t, hosts: map[string]*Host{}}
}

// Host is a namespace of its own, with a loopback interface. It is a clusterparts.Network. What cannot be set up fails
// the test.
type Host struct {
	*netns.NS
	Name string

	net      *Net
	isSwitch bool
}

// Host returns the host of that name, and makes it where there is none.
func (n *Net) Host(name string) *Host {
	n.t.Helper()
	if h := n.hosts[name]; h != nil {
		return h
	}

	ns, err := netns.New()
	if err != nil {
		n.t.Fatal(err)
	}

	h := &Host{NS: ns, Name: name, net: n}
	n.hosts[name] = h
	n.t.Cleanup(h.closeAndCheckLeaks)

	return h
}

// Router returns a host that forwards between its interfaces, IPv4 and IPv6.
func (n *Net) Router(name string) *Host {
	n.t.Helper()
	h := n.Host(name)
	for _, s := range []string{"net.ipv4.ip_forward", "net.ipv6.conf.all.forwarding"} {
		h.SetSysctl(s, "1")
	}
	for _, s := range []string{"net.ipv4.conf.all.rp_filter", "net.ipv4.conf.default.rp_filter"} {
		h.SetSysctl(s, "0") // answers may take another way
	}
	return h
}

// Switch returns a host that is a bridge; Link joins others to it.
func (n *Net) Switch(name string) *Host {
	n.t.Helper()
	h := n.Host(name)
	h.must(h.Bridge(bridge))
	h.isSwitch = true
	return h
}

const bridge = "br0"

// Link joins two hosts by a cable. The interface of a has b's name, and the other way round. Of the addresses
// ("10.0.0.1/24", "fd00::1/64"), the first, third … are a's, the second, fourth … b's; "" is none. Where one of the
// two is a Switch, the cable is plugged in, and all addresses are the other's.
func (n *Net) Link(a, b *Host, addrs ...string) {
	n.t.Helper()
	aName, bName := interfaceName(b.Name), interfaceName(a.Name)
	if err := netns.Veth(a.NS, aName, b.NS, bName); err != nil {
		n.t.Fatal(err)
	}

	if a.isSwitch {
		a.must(a.Enslave(aName, bridge))
	}
	if b.isSwitch {
		b.must(b.Enslave(bName, bridge))
	}

	for i, s := range addrs {
		switch {
		case s == "":
		case a.isSwitch, !b.isSwitch && i%2 == 1:
			b.Addr(bName, s)
		default:
			a.Addr(aName, s)
		}
	}
}

// interfaceName makes a name that an interface may have.
func interfaceName(host string) string { return strings.Map(sanitizeRune, host[:min(len(host), 15)]) }

func sanitizeRune(r rune) rune {
	if r == '/' || r == ':' || r <= ' ' {
		return '-'
	}
	return r
}

// Addr gives an interface an address with its network.
func (h *Host) Addr(name, prefix string) {
	h.net.t.Helper()
	p, err := netip.ParsePrefix(prefix)
	if err != nil {
		h.net.t.Fatal(err)
	}
	h.must(h.AddAddr(name, p))
}

// Route adds a route to dst ("10.0.0.0/8", or "default" for the family of via) through a gateway.
func (h *Host) Route(dst, via string) {
	h.net.t.Helper()
	gw, err := netip.ParseAddr(via)
	if err != nil {
		h.net.t.Fatal(err)
	}

	if dst == "default" {
		dst = "0.0.0.0/0"
		if gw.Is6() {
			dst = "::/0"
		}
	}

	p, err := netip.ParsePrefix(dst)
	if err != nil {
		h.net.t.Fatal(err)
	}

	h.must(h.AddRoute(p, gw))
}

// SetSysctl sets a kernel parameter of the host.
func (h *Host) SetSysctl(name, value string) {
	h.net.t.Helper()
	h.must(h.Sysctl(name, value))
}

func (h *Host) must(err error) {
	h.net.t.Helper()
	if err != nil {
		h.net.t.Fatalf("host %s: %v", h.Name, err)
	}
}

// closeAndCheckLeaks takes the host down, and complains about sockets of this process that are still open on it.
func (h *Host) closeAndCheckLeaks() {
	pause := time.NewTimer(0)
	defer pause.Stop()

	for end := time.Now().Add(closeTimeout); ; pause.Reset(5 * time.Millisecond) {
		<-pause.C
		left, err := h.Sockets()
		if err == nil && len(left) > 0 && time.Now().Before(end) {
			continue
		}

		for _, s := range left {
			h.net.t.Errorf("host %s: left open: %s", h.Name, s)
		}

		if err = errors.Join(err, h.Close()); err != nil {
			h.net.t.Errorf("host %s: %v", h.Name, err)
		}

		return
	}
}

// closeTimeout bounds how long the end of a test waits for sockets that are being closed.
const closeTimeout = time.Second
