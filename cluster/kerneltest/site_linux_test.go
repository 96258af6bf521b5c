package kerneltest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/testing/sitetest"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/testing/logtest"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

func TestMain(m *testing.M) {
	if len(os.Args) == 3 {
		child := map[string]func(string) int{unprivilegedArg: openUnprivileged, relayArg: relayAnswers}[os.Args[1]]
		if child != nil {
			os.Exit(child(os.Args[2]))
		}
	}
	sitetest.Main(m, nil)
}

var (
	pods4, pods6 = netip.MustParsePrefix("10.244.0.0/16"), netip.MustParsePrefix("fd00:10:244::/104")

	ipv4, ipv6, dualStack = []netip.Prefix{pods4}, []netip.Prefix{pods6}, []netip.Prefix{pods4, pods6}
)

const (
	uplink    = "switch"        // the name of each machine's interface
	siteLimit = 3 * time.Minute // for a whole test
	worldHost = 99              // the number of a host that is no node, and has no route to the pods
)

// site is machines on one switch, without a default route. n1 is the only voter, and leases are long, so that a busy
// test machine changes nothing.
type site struct {
	*testing.T
	ctx       context.Context
	net       *nstest.Net
	hosts     map[string]*nstest.Host
	families  []netip.Prefix // of the pods, and so of the machines
	dir       string
	configure func(*cluster.Config)
	started   func(*pod) // is called before the pod listens
	nodes     map[string]*cluster.Node
	log       logBuffer

	mu   sync.Mutex
	pods map[string]*pod // those that run, by name
}

// sites limits how many run at once. They all compete for the kernel's one lock on links and routes.
var sites = make(chan struct{}, 4)

func newSite(t *testing.T, families []netip.Prefix) *site {
	t.Parallel()
	sites <- struct{}{}
	t.Cleanup(func() { <-sites })

	ctx, cancel := context.WithTimeout(context.Background(), siteLimit)
	t.Cleanup(cancel)

	s := &site{
		T:        t,
		ctx:      ctx,
		net:      nstest.New(t),
		families: families,
		dir:      t.TempDir(),
		nodes:    map[string]*cluster.Node{},
		pods:     map[string]*pod{},
	}

	s.hosts = map[string]*nstest.Host{uplink: s.net.Switch(uplink)}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(s.log.String())
		}
	})

	return s
}

// host returns a machine, and plugs it in on first use.
func (s *site) host(name string) *nstest.Host {
	if s.hosts[name] == nil {
		var addrs []string
		for _, addr := range s.machineAddrs(map[string]int{"n1": 1, "n2": 2, "n3": 3, "world": worldHost}[name]) {
			addrs = append(addrs, netip.PrefixFrom(addr, addr.BitLen()-8).String())
		}
		s.hosts[name] = s.net.Host(name)
		s.net.Link(s.hosts[uplink], s.hosts[name], addrs...)
		s.Cleanup(s.stopAll) // before the machine goes
	}

	return s.hosts[name]
}

func (s *site) stopAll() {
	for _, n := range s.nodes {
		if err := n.Close(); err != nil {
			s.Error(err)
		}
	}
	for _, p := range s.pods {
		p.stop()
	}
}

func (s *site) machineAddrs(number int) (addrs []netip.Addr) {
	for _, family := range s.families {
		format := "192.168.0.%d"
		if family.Addr().Is6() {
			format = "fd00:192:168::%d"
		}
		addrs = append(addrs, netip.MustParseAddr(fmt.Sprintf(format, number)))
	}
	return addrs
}

func (s *site) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s *site) nodeConfig(name string) cluster.Config {
	host := s.host(name)
	listen := func(number int) string { return netip.AddrPortFrom(s.machineAddrs(number)[0], 7000).String() }
	cfg := cluster.Config{
		Name:       name,
		Dir:        filepath.Join(s.dir, name),
		Listen:     listen(int(name[1] - '0')),
		Network:    host,
		Insecure:   true,
		Run:        s.runPod,
		Failover:   2 * time.Minute,
		PodNetwork: cluster.PodNetwork{Mode: cluster.Namespaces, Pods: s.families, NetNS: host.Path()},
		Logger:     slog.New(slog.NewTextHandler(&s.log, nil)).With("on", name),
	}
	if name != "n1" {
		cfg.Join, cfg.Learner = []string{listen(1)}, true
	}

	if s.configure != nil {
		s.configure(&cfg)
	}

	tune := cfg.Tune
	cfg.Tune = func(p *cluster.Parts) {
		if p.Store != nil {
			p.Store.SkipSurvivorWait = true
		}
		if p.Forward != nil {
			p.Forward.ResolvConf = filepath.Join(s.dir, "resolv.conf") // missing, unless the test writes it
		}
		if tune != nil {
			tune(p)
		}
	}

	return cfg
}

// startNodes returns when the nodes are ready, and know of each other.
func (s *site) startNodes(names ...string) {
	s.Helper()
	for _, name := range names {
		// A child that another test forks has all sockets of this process until its exec, also those of a closed node.
		s.eventually("the ports of "+name+" are free", func() (err error) {
			s.nodes[name], err = cluster.Open(s.nodeConfig(name))
			if !errors.Is(err, syscall.EADDRINUSE) {
				s.must(err)
			}
			return err
		})
	}

	for _, name := range names {
		s.must(s.nodes[name].WaitReady(s.ctx))
	}

	s.settle()
}

// settle waits until all nodes enforce what has been written.
func (s *site) settle() {
	s.Helper()
	s.must(s.nodes["n1"].WaitRevision(s.ctx, s.nodes["n1"].Store.Revision()))
}

func (s *site) stored(_ uint64, err error) {
	s.Helper()
	s.must(err)
}

func (s *site) eventually(what string, holds func() error) {
	s.Helper()
	for err := holds(); err != nil; err = holds() {
		if s.ctx.Err() != nil {
			s.Fatalf("%s: %v", what, err)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func podOn(node, app string) workload.Pod {
	return workload.Pod{
		Labels: clusterparts.Labels{"app": app}, NodeSelector: clusterparts.Labels{clusterparts.LabelHostname: node},
		Ports: []clusterparts.PodPort{{Name: "echo", Port: 8080}}, StopDelay: time.Millisecond,
	}
}

// startPod returns when the pod is ready, and all nodes know that.
func (s *site) startPod(name, node, app string) *pod {
	s.Helper()
	s.stored(s.nodes["n1"].Pods.Put(s.ctx, "default/"+name, podOn(node, app)))
	s.awaitReady(name)
	s.settle()
	return s.runningPod(name)
}

func (s *site) awaitReady(name string) (p workload.Pod) {
	s.Helper()
	s.eventually(name+" is ready", func() error {
		row, err := s.nodes["n1"].Pods.Get(s.ctx, "default/"+name)
		p = row.Value
		if err == nil && !p.Status.Ready {
			err = fmt.Errorf("%+v", p.Status)
		}
		return err
	})

	return p
}

func (s *site) runningPod(name string) *pod {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.pods[name]
}

// putService stores a service with a node port, in all families, and returns it with its addresses.
func (s *site) putService(app string) clusterparts.Service {
	s.Helper()
	n := s.nodes["n1"]
	s.stored(n.Services.Put(s.ctx, "default/"+app, clusterparts.Service{
		Type:         clusterparts.TypeNodePort,
		Selector:     clusterparts.Labels{"app": app},
		FamilyPolicy: clusterparts.PreferDualStack,
		Ports:        []clusterparts.ServicePort{{Name: "echo", Port: 8000, TargetPort: 8080}},
	}))

	s.settle()
	row, err := n.Services.Get(s.ctx, "default/"+app)
	s.must(err)
	return row.Value
}

func (s *site) selectApp(app string) *clusterparts.Selector {
	s.Helper()
	selector, err := clusterparts.ParseSelector("app=" + app)
	s.must(err)
	return selector
}

// pod answers each connection with its name and the client's address. Like a process, it outlives its node process and
// keeps its namespace alive.
type pod struct {
	cluster.Running
	sockets  clusterparts.Network // the kernel's, without the node's Dialer
	ns       *netns.NS
	listener net.Listener
	served   sync.WaitGroup
	resumed  atomic.Int32  // how often it was found again
	linger   chan struct{} // if it is not nil, the pod does not stop before it is closed
}

func (s *site) runPod(ctx context.Context, r cluster.Running) (err error) {
	p := s.runningPod(r.Name)
	if p != nil {
		own, _ := os.Stat(p.ns.Path())
		if given, _ := os.Stat(r.NetNS); !r.Resumed || !os.SameFile(own, given) {
			s.Errorf("%s runs already, but got another namespace; resumed: %v", r.Name, r.Resumed)
		}
		p.resumed.Add(1)
	} else {
		p, err = s.launchPod(r)
		if err != nil {
			return err
		}
	}

	<-ctx.Done()
	if errors.Is(context.Cause(ctx), cluster.ErrNodeClosed) {
		return cluster.ErrDetached
	}
	if p.linger != nil {
		<-p.linger
	}

	s.mu.Lock()
	delete(s.pods, r.Name)
	s.mu.Unlock()

	p.stop()
	return nil
}

func (s *site) launchPod(r cluster.Running) (p *pod, err error) {
	p = &pod{Running: r, sockets: r.Network}
	address := r.Addr("").String()
	if r.NetNS != "" {
		p.ns, err = netns.Open(r.NetNS)
		if err != nil {
			return nil, err
		}
		p.sockets, address = p.ns, ":8080"
	}

	if s.started != nil {
		s.started(p)
	}

	s.mu.Lock() // before it can be found ready
	defer s.mu.Unlock()

	p.listener, err = p.sockets.Listen(s.ctx, "tcp", address)
	if err != nil {
		return nil, err
	}

	p.served.Go(func() { serveNameAndClient(p.listener, r.Name) })
	s.pods[r.Name] = p
	return p, nil
}

func (p *pod) stop() {
	p.listener.Close()
	p.served.Wait()
	if p.ns != nil {
		p.ns.Close()
	}
}

func (p *pod) echoAddr(family int) netip.AddrPort {
	return netip.AddrPortFrom(p.Status.Addrs[family], 8080)
}

func serveNameAndClient(l net.Listener, name string) {
	for c, err := l.Accept(); err == nil; c, err = l.Accept() {
		fmt.Fprint(c, name, " ", c.RemoteAddr().(*net.TCPAddr).AddrPort().Addr().Unmap())
		c.Close()
	}
}

type dialer interface {
	DialContext(ctx context.Context, network, address string) (net.Conn, error)
}

func fetchAnswer(ctx context.Context, from dialer, to any) (string, error) {
	c, err := from.DialContext(ctx, "tcp", fmt.Sprint(to))
	if err != nil {
		return "", err
	}
	defer c.Close()
	deadline, _ := ctx.Deadline()
	c.SetDeadline(deadline)
	answer, err := io.ReadAll(c)
	return string(answer), err
}

// expectAnswer connects once, and checks who answers and, unless it is the zero value, whom that sees.
func (s *site) expectAnswer(from dialer, to any, server string, client netip.Addr) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.ctx, 30*time.Second)
	defer cancel()
	got, err := fetchAnswer(ctx, from, to)
	name, seen, _ := strings.Cut(got, " ")
	if err != nil || name != server || client.IsValid() && seen != client.String() {
		s.Errorf("%v answers %q, %v; want %s, seeing %v", to, got, err, server, client)
	}
}

func (s *site) expectSilence(from dialer, to netip.AddrPort) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.ctx, 200*time.Millisecond)
	defer cancel()
	if got, err := fetchAnswer(ctx, from, to); err == nil {
		s.Errorf("%v answers %q", to, got)
	}
}

// awaitAnswer connects until that succeeds.
func (s *site) awaitAnswer(from dialer, to netip.AddrPort) {
	s.Helper()
	s.eventually(to.String()+" answers", func() error {
		ctx, cancel := context.WithTimeout(s.ctx, 200*time.Millisecond)
		defer cancel()
		_, err := fetchAnswer(ctx, from, to)
		return err
	})
}

// inbox collects the datagrams for a port. Nothing repeats a datagram, so it shows what became of a first packet.
type inbox struct {
	mu   sync.Mutex
	seen []string
}

const inboxPort = 9000

func (s *site) openInbox(at clusterparts.Network) *inbox {
	c, err := at.ListenPacket(s.ctx, "udp", fmt.Sprint(":", inboxPort))
	if err != nil {
		s.Error(err)
		return &inbox{}
	}

	in, done := &inbox{}, make(chan struct{})
	s.Cleanup(func() { c.Close(); <-done })

	go func() {
		defer close(done)
		for buf := make([]byte, 100); ; {
			n, from, err := c.ReadFrom(buf)
			if err != nil {
				return
			}
			c.WriteTo(buf[:n], from) // which makes the flow an established one
			in.mu.Lock()
			in.seen = append(in.seen, string(buf[:n]))
			in.mu.Unlock()
		}
	}()

	return in
}

func (in *inbox) countPrefix(prefix string) int {
	in.mu.Lock()
	defer in.mu.Unlock()
	return len(slices.DeleteFunc(slices.Clone(in.seen), func(text string) bool {
		return !strings.HasPrefix(text, prefix)
	}))
}

func (s *site) sendDatagram(from dialer, to netip.Addr, text string) {
	c, err := from.DialContext(s.ctx, "udp", netip.AddrPortFrom(to, inboxPort).String())
	if err == nil {
		_, err = io.WriteString(c, text)
		c.Close()
	}
	if err != nil {
		s.Errorf("sending %q: %v", text, err)
	}
}

// flushInbox returns when a datagram from a sender that may reach the inbox has arrived, and so have those sent before
// it.
func (s *site) flushInbox(in *inbox, from dialer, to netip.Addr) {
	s.Helper()
	before := in.countPrefix("flush")
	s.sendDatagram(from, to, "flush")
	s.awaitDatagrams(in, "flush", before+1)
}

func (s *site) awaitDatagrams(in *inbox, prefix string, want int) {
	s.Helper()
	s.eventually("datagrams arrive", func() error {
		if got := in.countPrefix(prefix); got < want {
			return fmt.Errorf("%d of %d with %q", got, want, prefix)
		}
		return nil
	})
}

// slowNetwork holds back what a node reads from the others.
type slowNetwork struct {
	clusterparts.Network
	delay *atomic.Int64 // nanoseconds
}

type slowListener struct {
	net.Listener
	delay *atomic.Int64
}

type slowConn struct {
	net.Conn
	delay *atomic.Int64
}

func (n slowNetwork) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	l, err := n.Network.Listen(ctx, network, address)
	return slowListener{l, n.delay}, err
}

func (l slowListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	return slowConn{c, l.delay}, err
}

func (c slowConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	time.Sleep(time.Duration(c.delay.Load()))
	return n, err
}

// slowDown returns the delay with which the store's changes reach a node that has yet to be started.
func (s *site) slowDown(name string) *atomic.Int64 {
	delay, configure := new(atomic.Int64), s.configure
	s.configure = func(c *cluster.Config) {
		if configure != nil {
			configure(c)
		}
		if c.Name == name {
			c.PodNetwork.Network, c.Network = c.Network, slowNetwork{c.Network, delay}
		}
	}

	return delay
}

type logBuffer struct{ logtest.Buffer }

// countLines counts the lines that have all the words.
func (b *logBuffer) countLines(words ...string) (count int) {
	for line := range strings.Lines(b.String()) {
		if !slices.ContainsFunc(words, func(word string) bool { return !strings.Contains(line, word) }) {
			count++
		}
	}
	return count
}
