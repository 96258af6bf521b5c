package sitetest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/box"
	"github.com/clusterparts/clusterparts/internal/rtnetlink"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

// These bound a whole test. An emulated guest, which runs tests with -short, needs longer.
const limit, guestLimit = 3 * time.Minute, 15 * time.Minute

// The ranges of pods, which also name the families of machines.
var (
	IPv4 = []netip.Prefix{netip.MustParsePrefix("10.244.0.0/16")}
	IPv6 = []netip.Prefix{netip.MustParsePrefix("fd00:10:244::/104")}
	Both = []netip.Prefix{IPv4[0], IPv6[0]}
)

// Site ends with its test. What goes wrong fails the test.
type Site struct {
	*testing.T
	Ctx    context.Context
	Router *nstest.Host
	First  *Machine      // s1, the only voter
	Server *cluster.Node // on First, in the test's process; it runs no pods

	net      *nstest.Net
	families []netip.Prefix
	network  cluster.PodNetwork
	dir      string
	log      *os.File
	subnets  map[*nstest.Host]int // of each router
}

// New returns when the first server is ready. The machines have these families, and the nodes that network in
// Namespaces mode.
func New(t *testing.T, families []netip.Prefix, network cluster.PodNetwork, option string) *Site {
	need.Programs(t, "mount", "umount")
	if _, err := os.Stat("/etc/resolv.conf"); err != nil {
		t.Skip("there is no file to mount a pod's resolv.conf on:", err)
	}

	timeout := limit
	if testing.Short() {
		timeout = guestLimit
	}

	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	t.Cleanup(cancel)

	network.Mode = cluster.Namespaces
	s := &Site{
		T:        t,
		Ctx:      ctx,
		net:      nstest.New(t),
		families: families,
		network:  network,
		subnets:  map[*nstest.Host]int{},
	}

	var err error
	s.dir, err = os.MkdirTemp("", "site") // t.TempDir is too long for a socket
	s.Must(err)
	s.log, err = os.OpenFile(filepath.Join(s.dir, "log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	s.Must(err)

	t.Cleanup(func() {
		if t.Failed() {
			t.Log(s.Logged())
		}
		s.Must(errors.Join(s.log.Close(), os.RemoveAll(s.dir)))
	})

	s.Router = s.newHost("cloud", s.net.Router)
	s.Router.Ruleset() // skips without nft
	s.Router.Nft(fmt.Sprintf(`table inet cloud {
		counter plain {}
		chain watch {
			type filter hook prerouting priority 0;
			ip daddr %v counter name plain
			ip6 daddr %v counter name plain
		}
		chain sources {
			type filter hook prerouting priority 1;
			fib daddr type unicast fib saddr . iif oif missing drop
		}
	}`, IPv4[0], IPv6[0]))

	s.First = s.Machine("s1", s.Router, option)
	s.OpenServer()
	t.Cleanup(func() { s.Must(s.Server.Close()) })

	return s
}

// newHost turns off the detection of duplicates, during which a router forwards no IPv6.
func (s *Site) newHost(name string, create func(string) *nstest.Host) *nstest.Host {
	h := create(name)
	h.SetSysctl("net.ipv6.conf.default.accept_dad", "0")
	return h
}

// Must ends the test on an error.
func (s *Site) Must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

// Stored takes the results of a write, and waits until all nodes act on it.
func (s *Site) Stored(rev uint64, err error) {
	s.Helper()
	s.Must(err)
	s.Must(s.Server.WaitRevision(s.Ctx, rev))
}

// Eventually waits until holds returns nil.
func (s *Site) Eventually(holds func() error) {
	s.Helper()
	for err := holds(); err != nil; err = holds() {
		time.Sleep(20 * time.Millisecond)
		if s.Ctx.Err() != nil {
			s.Fatal(err)
		}
	}
}

// Logged returns the logs of all nodes.
func (s *Site) Logged() string {
	text, err := os.ReadFile(s.log.Name())
	s.Must(err)
	return string(text)
}

// RouterSawPods reports whether a packet for a pod has come to the router outside a tunnel.
func (s *Site) RouterSawPods() bool {
	return !strings.Contains(s.Router.Ruleset(), "packets 0 bytes 0")
}

// ServerConfig returns the configuration of Server.
func (s *Site) ServerConfig() cluster.Config {
	cfg := s.First.spec().config(s.log)
	cfg.Token, cfg.Join, cfg.Learner = cluster.NewCluster, nil, false
	cfg.Network, cfg.PodNetwork.NetNS = s.First.Host, s.First.Path()
	return cfg
}

// OpenServer opens Server again after its Close.
func (s *Site) OpenServer() {
	s.Helper()
	node, err := cluster.Open(s.ServerConfig())
	s.Must(err)
	s.Server = node
	s.Must(node.WaitReady(s.Ctx))
}

// NAT returns a router that hides its machines behind its own address and random ports, and lets in only answers. All
// use the same private addresses.
func (s *Site) NAT(name string) *nstest.Host {
	s.Machine(name, s.Router, "")
	nat := s.net.Router(name)
	nat.Nft(`table inet nat {
		chain hide { type nat hook postrouting priority 100; oifname "cloud" masquerade fully-random; }
		chain refuse { type filter hook forward priority 0; iifname "cloud" ct state new drop; }
	}`)
	return nat
}

// Machine has a learner if its name begins with "s", and else a worker.
type Machine struct {
	*nstest.Host
	Node   string
	Option string // for the function of Main, at each Open
	Addrs  []netip.Addr

	site    *Site
	router  *nstest.Host
	token   string
	box     *box.Box // nil without power
	process *exec.Cmd
	in      io.Writer
	out     io.Reader
}

// Machine plugs one into Router or a NAT. It runs nothing yet.
func (s *Site) Machine(name string, router *nstest.Host, option string) *Machine {
	m := &Machine{Node: name, Option: option, site: s, router: router}
	s.subnets[router]++
	for _, family := range s.families {
		format := addrFormat(family, router != s.Router)
		m.Addrs = append(m.Addrs, netip.MustParseAddr(fmt.Sprintf(format, s.subnets[router])))
	}

	m.plugIn(name)
	return m
}

// addrFormat returns a machine's address, with a verb for the number of its subnet.
func addrFormat(family netip.Prefix, isBehindNAT bool) string {
	switch {
	case family.Addr().Is4() && isBehindNAT:
		return "192.168.%d.2"
	case family.Addr().Is4():
		return "198.18.%d.2"
	case isBehindNAT:
		return "fd00:192:%d::2"
	default:
		return "2001:db8:%d::2"
	}
}

func (m *Machine) plugIn(host string) {
	m.Host = m.site.newHost(host, m.site.net.Host)
	m.SetSysctl("net.ipv4.conf.all.rp_filter", "1") // so an answer must take the way of its question
	m.site.net.Link(m.router, m.Host)
	for _, addr := range m.Addrs {
		m.router.Addr(host, netip.PrefixFrom(addr.Prev(), addr.BitLen()-8).String())
		m.Addr(m.router.Name, netip.PrefixFrom(addr, addr.BitLen()-8).String())
		m.Route("default", addr.Prev().String())
	}
}

// Narrow sets the MTU at both ends of the cable between Router and a machine or a NAT.
func (s *Site) Narrow(to *nstest.Host, mtu uint32) {
	for host, name := range map[*nstest.Host]string{s.Router: to.Name, to: s.Router.Name} {
		s.Must(host.WithRouteSocket(func(c *rtnetlink.Conn) error {
			link, err := c.Link(name)
			return errors.Join(err, c.SetMTU(link.Index, mtu))
		}))
	}
}

func (m *Machine) spec() nodeSpec {
	listen := func(m *Machine) string { return netip.AddrPortFrom(m.Addrs[0], 7000).String() }
	spec := nodeSpec{
		Name:       m.Node,
		Dir:        m.Dir(),
		Token:      m.token,
		Option:     m.Option,
		Join:       []string{listen(m.site.First)},
		PodNetwork: m.site.network,
	}
	if m.Node[0] == 's' {
		spec.Listen, spec.Learner = listen(m), true
	}

	return spec
}

// Dir is that of its node.
func (m *Machine) Dir() string { return filepath.Join(m.site.dir, m.Node) }

// Join starts the machines' nodes, and waits until they are ready.
func (s *Site) Join(machines ...*Machine) {
	s.Helper()
	for _, m := range machines {
		options := cluster.TokenOptions{Role: cluster.WorkerRole}
		if m.spec().Learner {
			options.Role = cluster.ServerRole
		}
		var err error
		m.token, err = s.Server.Credentials.CreateToken(s.Ctx, options)
		s.Must(err)
		m.boot()
	}

	for _, m := range machines {
		m.Call(WaitReady)
	}

	s.Stored(s.Server.Store.Revision(), nil)
}

func (m *Machine) boot() {
	s := m.site
	s.Helper()
	spec, err := json.Marshal(m.spec())
	s.Must(err)

	m.process = exec.CommandContext(s.Ctx, s.program(), nodeArg, string(spec))
	m.process.Stderr = s.log
	m.process.Env = append(os.Environ(), "GORACE=halt_on_error=1")
	m.in, err = m.process.StdinPipe()
	s.Must(err)
	m.out, err = m.process.StdoutPipe()
	s.Must(err)

	m.box, err = box.OpenWithoutCgroups(m.NS)
	s.Must(err)
	s.Cleanup(m.powerOff)

	_, err = m.box.Start(m.process)
	s.Must(err)
	m.Call(Open)
}

func (s *Site) program() string {
	path, err := os.Executable()
	s.Must(err)
	return path
}

func (m *Machine) powerOff() {
	if m.box == nil {
		return
	}

	m.site.Must(m.box.Close())
	m.box = nil

	if state := m.process.ProcessState; state != nil && state.Exited() {
		m.site.Errorf("%s had ended: %v", m.Node, state)
	}
}

// Reboot kills all processes of the machine, and opens its node in an empty network namespace.
func (m *Machine) Reboot() {
	m.site.Helper()
	m.powerOff()
	m.site.Must(m.router.RemoveLink(m.Name))
	m.plugIn(m.Name + "r")
	m.boot()
}

// Command is a call in a machine's node process.
type Command string

// The commands are named for the functions of package cluster.
const (
	Open      Command = "open"
	WaitReady Command = "ready"
	Close     Command = "close"
	Shutdown  Command = "shutdown"
	Leave     Command = "leave"
)

// Call waits for each command.
func (m *Machine) Call(commands ...Command) {
	m.site.Helper()
	for _, command := range commands {
		var ok bool
		fmt.Fprintln(m.in, command, m.Option)
		if _, err := fmt.Fscanln(m.out, &ok); !ok {
			_, _ = io.Copy(io.Discard, m.out) // until it has logged why
			m.site.Fatalf("%s on %s has failed: %v", command, m.Node, err)
		}
	}
}
