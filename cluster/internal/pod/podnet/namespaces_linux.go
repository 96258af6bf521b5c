package podnet

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/rtnetlink"
	"github.com/clusterparts/clusterparts/service/proxy"
	"golang.org/x/sys/unix"
)

// nodeLink holds the node's own addresses in the pod network, and the routes to the virtual IPs. It is a veth with both
// ends on the machine: lo would turn IPv6 routes into rejections, and a dummy needs another module.
const nodeLink = "cpnode"

// podNamespaces is the pod network of a machine in Namespaces mode. All that it has made can be read back from the
// kernel, so it needs no files, and the next node process takes over where this one stopped.
type podNamespaces struct {
	network  *state.PodNetwork
	carrier  *Carrier
	nodeName string
	nodeDir  string
	nodeAddr netip.Addr
	log      *slog.Logger
	machine  *netns.NS
	rules    *nft.Owner    // its lock on the table also keeps a second node off the machine
	plan     *nft.Plan     // in force; guarded by the lock of rules
	drifted  chan struct{} // the kernel may differ from what is wanted

	checksSources bool // see Config
	report        *addrsReport

	kernelMu   sync.Mutex // held across changes of links and routes, so that a repair never meets half a pod
	closed     bool
	unused     bool // the machine had no pod network before Open, and this one has not been synced
	hasRules   bool // the last update of the rules has succeeded
	mtu        uint32
	attached   map[string]attachedPod // by the name of the link
	survivors  map[int]string         // paths of the namespaces from before a restart, by netns.PeerID
	complaints map[unroutedNode]bool  // those that have been logged
	anchor     *netns.NS              // holds resolverLink; nil if the node's DNS server is not where pods ask
	resolving  bool                   // resolverLink is to have its addresses
	guarded    guardedFamilies
	forwarded  []hostPort   // in force, and without stale flows
	relayed    []hostPort   // by relay
	relay      *proxy.Proxy // nil until a host port names a loopback address
	nodes      map[string]knownNode
	layout     *layout // nil unless the last change of the kernel has succeeded

	mu        sync.Mutex
	noted     map[string]knownNode  // since the last syncRoutes; within a revision, two nodes may have one prefix
	pending   map[string]knownNode  // noted before it, and not yet in nodes
	hostPorts map[string][]hostPort // by the pod's key
	changed   bool                  // hostPorts has, since the last syncRoutes
	synced    bool                  // all nodes have been noted
}

// openPodNamespaces leaves the resolver's addresses on nodeLink for another server, unless the node has its own there.
func openPodNamespaces(cfg *Config, ownResolver bool) (*podNamespaces, error) {
	network, log := &cfg.PodNetwork, cfg.Logger
	if err := netns.Permitted(); errors.Is(err, unix.EINVAL) {
		return nil, fmt.Errorf("%w: %w", errors.ErrUnsupported, err)
	} else if err != nil {
		return nil, err
	}

	p := &podNamespaces{
		network:    network,
		carrier:    &cfg.carrier,
		nodeName:   cfg.Node,
		nodeDir:    filepath.Dir(cfg.ResolvConf),
		nodeAddr:   cfg.NodeAddr,
		log:        log,
		drifted:    make(chan struct{}, 1),
		attached:   map[string]attachedPod{},
		nodes:      map[string]knownNode{},
		hostPorts:  map[string][]hostPort{},
		noted:      map[string]knownNode{},
		pending:    map[string]knownNode{},
		complaints: map[unroutedNode]bool{},

		checksSources: cfg.ChecksSources,
		report:        cfg.report,
	}

	var err error
	p.machine, err = openMachine(network.NetNS)
	if err != nil {
		return nil, err
	}

	p.rules, err = nft.OpenOwner(nft.OwnerConfig{
		Component: "cluster",
		NetNS:     p.machine.Path(),
		Table:     podRulesTable,
		Trial:     planPodRules(network, &podRules{}),
		Conntrack: true,
		Logger:    log,
	})
	if err != nil {
		return nil, errors.Join(err, p.machine.Close())
	}

	noRules, _ := p.rules.Conn.TableMissing(context.Background())
	if err := p.prepareMachine(noRules, ownResolver); err != nil {
		unused, closeErr := p.closeSockets()
		if unused {
			closeErr = errors.Join(closeErr, removePodNetwork(network.NetNS, nil))
		}
		return nil, errors.Join(err, closeErr)
	}

	p.rules.WatchHost(p.hostNeeds)
	p.rules.StartRepairLoop(p.repairPodRules)
	return p, nil
}

func (p *podNamespaces) prepareMachine(noRules, ownResolver bool) error {
	if ownResolver {
		if err := p.openResolverLink(); err != nil {
			return err
		}
	}

	var links []rtnetlink.Link
	var addrs []rtnetlink.Addr
	err := p.machine.WithRouteSocket(func(c *rtnetlink.Conn) error {
		link, created, err := p.ensureNodeLink(c)
		p.unused, p.guarded = created && noRules, parseGuardedFamilies(link.Alias)
		if err == nil {
			links, err = listCompletely(c.Links)
		}
		if err == nil {
			addrs, err = listAddrs(c)
		}
		return err
	})

	if err != nil {
		return err
	}

	p.reportAddrs(addrs) // or a node that restarts would register without them, and open them for a moment

	if err := p.changeRecord(func(*machineRecord) {}); err != nil {
		return err
	}

	if err := p.recordCloseWait(); err != nil {
		return err
	}

	if err := p.prepareTunnel(links); err != nil {
		return err
	}

	off, err := p.findForwardingOff()
	if err != nil {
		return fmt.Errorf("reading whether the machine forwards: %w", err)
	}
	if off == (guardedFamilies{}) {
		return nil // the rules of the previous node process stay until all nodes are known
	}

	err = p.updatePodRules(&podRules{
		carried: hasLink(links, CarrierLink),
		guarded: p.guarded,
		bridges: listBridges(links),
	})
	if err != nil {
		return err
	}

	if err := p.enableForwarding(off); err != nil {
		return fmt.Errorf("turning forwarding on: %w", err)
	}

	return nil
}

// hostNeeds asks that firewalls let the pods reach the DNS server, and each other.
func (p *podNamespaces) hostNeeds() nft.HostNeeds {
	needs := nft.HostNeeds{
		Forwarding: true, Marks: []string{podLinkPrefix},
		Input: "so pods resolve no names; accept port 53 from the interfaces " + podLinkPrefix + "* there",
	}
	for _, pods := range p.network.Pods {
		needs.IPv4, needs.IPv6 = needs.IPv4 || pods.Addr().Is4(), needs.IPv6 || pods.Addr().Is6()
		needs.Marks = append(needs.Marks, string(ResolverAddr(pods.Addr()).AsSlice()))
		needs.Marks = append(needs.Marks, markRange(pods)...)
	}

	return needs
}

// markRange returns the netlink attributes with which a rule compares an address with a range. A rule compares the
// whole address after masking it, or else only the bytes that the range fixes.
func markRange(pods netip.Prefix) (marks []string) {
	const attributeHeader = 4
	addr := pods.Addr().AsSlice()

	for _, value := range [][]byte{addr, addr[:(pods.Bits()+7)/8]} {
		mark := binary.NativeEndian.AppendUint16(nil, uint16(attributeHeader+len(value)))
		mark = binary.NativeEndian.AppendUint16(mark, unix.NFTA_DATA_VALUE)
		marks = append(marks, string(append(mark, value...)))
	}

	return marks
}

func (p *podNamespaces) hostWarnings() string {
	_, lines := p.rules.HostWarnings()
	return lines
}

func openMachine(path string) (*netns.NS, error) {
	if path == "" {
		return netns.Self()
	}
	ns, err := netns.Open(path)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.EINVAL) {
		reason := "must be a network namespace: " + err.Error()
		return nil, &clusterparts.FieldError{Object: "cluster.Config", Path: "PodNetwork.NetNS", Reason: reason}
	}
	return ns, err
}

func (p *podNamespaces) closeSockets() (unused bool, err error) {
	p.kernelMu.Lock()
	defer p.kernelMu.Unlock()

	p.closed = true
	if p.anchor != nil {
		err = errors.Join(removeLink(p.machine, resolverLink), p.anchor.Close())
	}
	if p.relay != nil {
		err = errors.Join(err, p.relay.Close())
	}

	return p.unused, errors.Join(err, p.rules.Close(), p.machine.Close())
}

// ensureNodeLink makes nodeLink if it is missing, and gives it the resolver's addresses unless resolverLink has them.
func (p *podNamespaces) ensureNodeLink(c *rtnetlink.Conn) (link rtnetlink.Link, created bool, err error) {
	link, err = c.Link(nodeLink)
	if isLinkMissing(err) {
		if err = c.AddVeth(rtnetlink.Veth{Name: nodeLink, PeerName: nodeLink + "-peer"}); err == nil {
			created = true
			link, err = c.Link(nodeLink)
		}
	}
	if err == nil && !link.Sends {
		err = errors.Join(raiseLink(c, nodeLink+"-peer"), raiseLink(c, nodeLink))
	}

	for _, pods := range p.network.Pods {
		if err == nil && p.anchor == nil {
			err = ignoreErrno(c.AddAddr(resolverAddr(link, pods)), unix.EEXIST)
		}
	}

	if err != nil {
		return link, created, fmt.Errorf("setting up the link %s: %w", nodeLink, err)
	}

	return link, created, nil
}

func hasLink(links []rtnetlink.Link, name string) bool {
	return slices.ContainsFunc(links, func(l rtnetlink.Link) bool { return l.Name == name })
}

func isOwnLink(name string) bool { return strings.HasPrefix(name, nodeLink) || isPodLink(name) }

// siblingAddrs returns the other addresses of the interface that has addr, if they are lasting and not link-local.
func (p *podNamespaces) siblingAddrs(addr netip.Addr) (siblings []netip.Addr) {
	var all []rtnetlink.Addr
	_ = p.machine.WithRouteSocket(func(c *rtnetlink.Conn) (err error) {
		// Without them the node is named as lacking a family.
		all, err = listAddrs(c)
		return err
	})

	uplink := findLinkOfAddr(all, addr)
	for _, a := range all {
		const unfit = unix.IFA_F_TEMPORARY | unix.IFA_F_DEPRECATED | unix.IFA_F_DADFAILED
		if other := a.Local; a.Link == uplink && other != addr && other.IsGlobalUnicast() && a.Flags&unfit == 0 {
			siblings = append(siblings, other)
		}
	}

	return siblings
}

// findLinkOfAddr returns the index of the link that has an address, or 0.
func findLinkOfAddr(all []rtnetlink.Addr, addr netip.Addr) uint32 {
	if i := slices.IndexFunc(all, func(a rtnetlink.Addr) bool { return a.Local == addr }); i >= 0 {
		return all[i].Link
	}
	return 0
}

// removePodNetwork removes the links first, so that no pod is ever connected without its rules.
func removePodNetwork(path string, tables []Table) error {
	machine, err := openMachine(path)
	if err != nil {
		return err
	}
	defer machine.Close()

	var links []rtnetlink.Link
	err = machine.WithRouteSocket(func(c *rtnetlink.Conn) error {
		routes, err := listOwnRoutes(c)
		for _, r := range routes {
			err = errors.Join(err, deleteRoute(c, r))
		}
		var linkErr error
		links, linkErr = listCompletely(c.Links)
		return errors.Join(err, linkErr)
	})

	err = errors.Join(err, machine.Do(func() error { return restoreForwarding(links) }))
	err = errors.Join(err, machine.Do(func() error { return restoreCloseWait(links) }))
	for _, l := range links {
		if name := l.Name; isOwnLink(name) {
			err = errors.Join(err, removeLink(machine, name))
		}
	}

	for _, t := range append([]Table{{path, podRulesTable}}, tables...) {
		err = errors.Join(err, removeTable(t.NetNS, t.Name))
	}

	return err
}

func removeTable(path, table string) error {
	c, err := nft.Open(nft.Config{NetNS: path, Table: table, Exclusive: true})
	if err != nil {
		return err
	}
	defer c.Close()
	return c.DeleteTable(context.Background())
}
