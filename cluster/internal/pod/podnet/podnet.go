// Package podnet connects a node's pods, in each of the network modes: their addresses (addresses.go), their sockets
// (sockets.go), their resolver (resolver.go, resolvconf.go) and, for Namespaces, their links (links_linux.go) and the
// way to other nodes' pods (routes_linux.go, nodes_linux.go, vxlan*.go, carrier*.go). problems.go finds what keeps
// traffic from them, and gateway.go makes the connections of the node's gateway, which localhost*.go leads on to a
// pod's localhost. open_conns.go and guarded_conn.go stop the open connections that policies deny.
package podnet

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/netns"
)

const podLinkPrefix = "cpod"

// PodLinks matches the names of the machine's links to its pods.
const PodLinks = podLinkPrefix + "*"

// Config is what the pod network needs of its node.
type Config struct {
	state.PodNetwork // complete, and with its Network

	Node         string
	NodeAddr     netip.Addr
	NodePort     uint16              // that it listens on
	MachineAddrs func() []netip.Addr // for pods that share them
	Barrier      Barrier
	WriteAddrs   func() // is called when the node's row differs from FurtherAddrs; it must not block, and may be nil

	DNSListen  []string // of the node's DNS server
	Origin     string   // of the cluster's names
	Forwards   bool     // the node's DNS server resolves other names too
	ResolvConf string   // the path of the file to write for pods in namespaces, in the node's directory
	// MachineResolvConfs are the path of the machine's resolv.conf, and then those of files with the servers to which
	// a server on the machine's loopback forwards.
	MachineResolvConfs []string
	// Tables are those of other parts that outlive the node process, and go with the pod network.
	Tables []Table
	// ChecksSources is for a node whose enforcer does not drop packets with a forged source. The policies of other
	// nodes know pods by their addresses.
	ChecksSources bool
	Logger        *slog.Logger

	carrier Carrier
	report  *addrsReport
}

// Barrier knows how far the data planes of all nodes are.
type Barrier interface {
	Everywhere() uint64
	WaitEverywhere(ctx context.Context, rev uint64) error
}

// Table is a table of nftables in a network namespace.
type Table struct{ NetNS, Name string }

// Network is the pod network of one node. Its methods do what the mode needs, which may be nothing. It is safe for
// concurrent use.
type Network struct {
	cfg         Config
	namespaces  *podNamespaces // nil unless the mode is Namespaces
	resolvers   []netip.Addr
	dialService func(ctx context.Context, network, address string) (net.Conn, error)
	admit       func(ctx context.Context, from, to netip.AddrPort, protocol clusterparts.Protocol) error
	gateway     gatewayDialer
	conns       openConns // of the gateway, and of pods in the mode Loopback
	localhost   *localhostRelays

	mu      sync.Mutex
	nodes   map[string]knownNode
	reached map[netip.Prefix]reach // of the nodes that this one probes
	chosen  bool                   // those are chosen from the present nodes
	routed  bool                   // and the kernel has the ways to them
}

// knownNode is what the pod network knows of a node.
type knownNode struct {
	Prefixes []netip.Prefix
	Addrs    []netip.Addr // through which they are reached
	Port     uint16
	Up       bool
	VXLAN    state.VXLAN
	Worker   bool

	Announcement string       // of its carrier
	Gateway      []netip.Addr // the addresses of its gateway, if it is this node
}

// sameWay reports whether both are reached in the same way.
func (k knownNode) sameWay(o knownNode) bool {
	return slices.Equal(k.Prefixes, o.Prefixes) && slices.Equal(k.Addrs, o.Addrs) && k.VXLAN == o.VXLAN &&
		k.Worker == o.Worker && k.Announcement == o.Announcement && slices.Equal(k.Gateway, o.Gateway)
}

// Open prepares the machine for pods.
func Open(cfg Config) (_ *Network, err error) {
	n := &Network{cfg: cfg, nodes: map[string]knownNode{}, localhost: newLocalhostRelays(cfg.Logger)}
	n.gateway.pods, n.gateway.opened = n, time.Now()
	n.conns.isDenied = n.isDenied
	n.cfg.report = &addrsReport{
		clusterRanges: slices.Concat(cfg.Pods, cfg.Services),
		askForWrite:   cfg.WriteAddrs,
		log:           cfg.Logger,
	}

	if cfg.Mode != state.Namespaces {
		if cfg.DNS {
			n.resolvers = findLocalResolvers(cfg.DNSListen)
		}
		return n, nil
	}

	n.resolvers = findResolvers(cfg.DNSListen, cfg.Pods)
	ownResolver := !slices.ContainsFunc(cfg.Pods, func(pods netip.Prefix) bool {
		return !slices.Contains(n.resolvers, ResolverAddr(pods.Addr()))
	})

	n.namespaces, err = openPodNamespaces(&n.cfg, ownResolver)
	if err == nil {
		if err = n.writeResolvConf(); err != nil {
			err = errors.Join(fmt.Errorf("writing the pods' resolv.conf: %w", err), n.Close())
		}
	}
	if err != nil {
		return nil, fmt.Errorf("cluster: opening the network of the pods in the mode Namespaces: %w", err)
	}

	return n, nil
}

// Close leaves the kernel as it is, unless no node has ever got as far as to use it.
func (n *Network) Close() error {
	n.conns.close()
	n.localhost.close()

	if n.namespaces == nil {
		return nil
	}
	unused, err := n.namespaces.closeSockets()
	if unused {
		err = errors.Join(err, n.Remove())
	}
	return err
}

// Remove takes links, routes and rules out of the kernel, after Close. It turns forwarding off if a node has turned it
// on, unless the machine has containers or virtual machines that may have come to rely on it.
func (n *Network) Remove() error {
	if n.namespaces == nil {
		return nil
	}
	if err := errors.Join(removePodNetwork(n.cfg.NetNS, n.cfg.Tables), n.removeResolvConf()); err != nil {
		return fmt.Errorf("cluster: removing the pod network: %w", err)
	}
	return nil
}

// NewAddresses returns the pool of a node that has these prefixes.
func (n *Network) NewAddresses(prefixes []netip.Prefix) *Addresses {
	return newAddresses(&n.cfg, prefixes)
}

// Supplier is asked when a pod needs a new network namespace. It returns an empty one, which its caller closes, or nil
// if the pod network is to make one.
type Supplier func() (*os.File, error)

// Connect returns the namespace of the pod with these addresses, or nil if it has none. With mayRun, a pod from before
// a restart may still live in one. Closing it lets go of the namespace; a pod that runs on keeps it.
func (n *Network) Connect(addrs []netip.Addr, mayRun bool, supply Supplier) (*netns.NS, error) {
	if !n.hasNamespace(addrs) {
		return nil, nil
	}

	ns, err := n.namespaces.attachPod(addrs, mayRun, supply)
	n.localhost.setNamespace(addrs, ns)
	return ns, err
}

// Disconnect removes the link of a pod that has stopped.
func (n *Network) Disconnect(addrs []netip.Addr) error {
	if !n.hasNamespace(addrs) {
		return nil
	}

	n.localhost.setNamespace(addrs, nil)
	return n.namespaces.detachPod(addrs)
}

// hasNamespace is false for a pod that has the machine's addresses.
func (n *Network) hasNamespace(addrs []netip.Addr) bool {
	return n.namespaces != nil && len(addrs) > 0 && slices.ContainsFunc(n.cfg.Pods, func(pods netip.Prefix) bool {
		return pods.Contains(addrs[0])
	})
}

// SetNode notes the status of a node, which may be this one. A zero status removes it.
func (n *Network) SetNode(name string, s state.NodeStatus) {
	node := knownNode{s.Prefixes, s.Addrs, s.Addr.Port(), s.State == state.Up, s.VXLAN, s.Worker, s.Tunnel, nil}
	if name == n.cfg.Node {
		node.Gateway = s.GatewayAddrs()
		n.cfg.report.seeRow(s)
	}

	isOtherWorker := s.Worker && name != n.cfg.Node
	if isOtherWorker && n.namespaces != nil {
		node.Addrs = n.plausibleAddrs(s.Addrs)
	}

	n.mu.Lock()
	defer n.mu.Unlock()

	old := n.nodes[name]
	n.nodes[name] = node
	if s.State == "" {
		delete(n.nodes, name)
	}

	sameWay, sameState := old.sameWay(node), old.Up == node.Up
	n.routed = n.routed && sameWay
	n.chosen = n.chosen && sameWay && sameState
	if n.namespaces != nil && (!sameWay || !sameState && !isOtherWorker) {
		node.Up = node.Up && !isOtherWorker
		n.namespaces.setNodeRoutes(name, node)
	}
}

// plausibleAddrs returns, of those that a worker claims, the first of each family that a machine can have.
func (n *Network) plausibleAddrs(claimed []netip.Addr) (addrs []netip.Addr) {
	for _, addr := range claimed {
		covers := func(p netip.Prefix) bool { return p.Contains(addr) }
		isInside := slices.ContainsFunc(n.cfg.Pods, covers) || slices.ContainsFunc(n.cfg.Services, covers) ||
			addr == ResolverAddr(addr)
		if addr.IsGlobalUnicast() && addr == addr.Unmap().WithZone("") && !isInside &&
			!addrInFamily(addrs, addr.Is4()).IsValid() {
			addrs = append(addrs, addr)
		}
	}

	return addrs
}

// Sync says that all nodes have been noted. When it returns, their pods can be reached.
func (n *Network) Sync() {
	if n.namespaces != nil {
		n.namespaces.syncRoutes()
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.routed = true
}

// Maintain repairs what others change in the kernel, until ctx ends.
func (n *Network) Maintain(ctx context.Context) error {
	if n.namespaces != nil {
		return n.namespaces.maintainRoutes(ctx)
	}
	<-ctx.Done()
	return nil
}

// SiblingAddrs returns the other addresses of the interface that has addr, if the pod network routes through them.
func (n *Network) SiblingAddrs(addr netip.Addr) []netip.Addr {
	if n.namespaces == nil {
		return nil
	}
	return n.cfg.report.putPublishedFirst(n.namespaces.siblingAddrs(addr))
}
