package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/credentials"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/loopback"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/rmtree"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// LocalConfig configures [Local]. The zero value is three nodes that take no pods.
type LocalConfig struct {
	// Nodes is the number of servers, 1 to 1,000. The servers are named n1, n2 and so on; the first three vote. Default
	// 3.
	Nodes int
	// Workers is the number of workers, up to 10,000. The workers are named w1, w2 and so on. With workers, Node.Token
	// defaults to [NewCluster]. Default: none.
	Workers int
	// Node is the Config of every node. Local sets its Name, Dir, Listen, Join, BootstrapExpect, Learner and Network.
	// Failover defaults to 5 s here. With the Token [NewCluster], all nodes start with the same CA.
	Node Config
	// Configure may change the Config of one node, each time before that node is opened.
	Configure func(*Config)
	// Dir gets a directory for each node. Default: a temporary directory, which Close removes.
	Dir string
	// InMemory also keeps the stores' disks and the pods' sockets in memory, so that the cluster can run in a
	// testing/synctest bubble, in virtual time. Pods must then use Running.Listen or Running.Network. There is no
	// Proxy, so services are reached through Running.Network and Node.Dialer. Default: pods have real addresses of the
	// loopback network, and may be processes.
	//
	// If the machine has only 127.0.0.1, as with macOS, ports of that address stand in for the addresses of pods and
	// services. Node.Dialer and Running.Network still reach all those addresses. Running.Addr, Pod.HostAddr and the
	// variables of a process, such as $POD_IP and $PORT, name the stand-ins.
	InMemory bool
}

// LocalCluster is several nodes in one process. The nodes talk over a network in memory, which can be partitioned. All
// methods are safe for concurrent use.
type LocalCluster struct {
	cfg         LocalConfig
	names       []string
	temporary   bool
	workerToken string
	network     *memnet.Net
	ports       *memoryPorts         // for pods, with InMemory
	podNetwork  clusterparts.Network // for pods, without InMemory

	mu    sync.Mutex
	nodes map[string]*Node
	disks map[string]*disk.Disk
}

const localPort = 7000

// Local opens a cluster in this process, for tests and demonstrations. Local returns when all nodes are ready and the
// servers know their [Node.Leader]; ctx limits only that wait.
//
// Errors: the errors of [Open] and [Node.WaitReady]. After an error nothing stays open.
func Local(ctx context.Context, cfg LocalConfig) (_ *LocalCluster, err error) {
	errs := validation.FieldErrors{Object: "cluster.LocalConfig"}
	cfg.Nodes = cmp.Or(cfg.Nodes, 3)
	if cfg.Nodes < 1 || cfg.Nodes > 1000 {
		errs.Addf("Nodes", "is %d; must be 1 to 1000", cfg.Nodes)
	}

	if cfg.Workers < 0 || cfg.Workers > 10_000 {
		errs.Addf("Workers", "is %d; must be 0 to 10000", cfg.Workers)
	} else if cfg.Workers > 0 {
		cfg.Node.Token = cmp.Or(cfg.Node.Token, NewCluster)
	}

	if cfg.Node.PodNetwork.Mode == SharedAddress && !cfg.InMemory {
		errs.Add("Node.PodNetwork.Mode",
			"can be SharedAddress only with InMemory, since the nodes have no real addresses")
	}

	errs.MakeAbsolute("Dir", &cfg.Dir)
	if err := errs.Err(); err != nil {
		return nil, err
	}

	c := &LocalCluster{cfg: cfg, temporary: cfg.Dir == "", nodes: map[string]*Node{}, disks: map[string]*disk.Disk{}}
	if c.temporary {
		c.cfg.Dir, err = os.MkdirTemp("", "cluster")
		if err != nil {
			return nil, fmt.Errorf("cluster: creating a directory for the nodes: %w", err)
		}
	}

	c.network = memnet.New(memnet.Config{Backlog: 1024})
	c.ports = &memoryPorts{real: map[string]string{}}
	c.podNetwork = clusterparts.SystemNetwork{}
	if !cfg.InMemory && loopback.IsSingle() {
		c.podNetwork = &loopback.PortMap{}
	}

	if err := c.openNodes(ctx); err != nil {
		return nil, errors.Join(err, c.Close())
	}

	return c, nil
}

func (c *LocalCluster) openNodes(ctx context.Context) error {
	servers := c.addHosts("n", c.cfg.Nodes)
	err := c.foundAuthority()
	if err == nil {
		err = c.startAndAwait(ctx, servers)
	}
	if err != nil || c.cfg.Workers == 0 {
		return err
	}

	c.workerToken, err = c.Node("n1").Credentials.CreateToken(ctx, TokenOptions{Role: WorkerRole})
	if err != nil {
		return fmt.Errorf("cluster: creating a token for the workers: %w", err)
	}

	return c.startAndAwait(ctx, c.addHosts("w", c.cfg.Workers))
}

func (c *LocalCluster) addHosts(prefix string, n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint(prefix, i+1))
		c.network.Host(names[i]) // in this order, so that each has the same address in every run
	}
	c.names = append(c.names, names...)
	return names
}

// foundAuthority lets the voters start together, which they could not if they had to wait for a token.
func (c *LocalCluster) foundAuthority() error {
	var dirs []string
	for _, name := range c.names {
		dirs = append(dirs, credentialsDir(filepath.Join(c.cfg.Dir, name)))
	}
	if c.cfg.Node.Token != NewCluster || slices.ContainsFunc(dirs, credentials.Exist) {
		return nil
	}
	_, err := credentials.Found(dirs...)
	return err
}

func (c *LocalCluster) startAndAwait(ctx context.Context, names []string) error {
	for _, name := range names {
		if _, err := c.Start(name); err != nil {
			return err
		}
	}

	nodes := c.Nodes()
	willHaveLeader := slices.ContainsFunc(nodes, func(n *Node) bool { return n.server.mayLead() })
	for _, n := range nodes {
		if err := awaitNode(ctx, n, willHaveLeader && n.Store != nil); err != nil {
			return err
		}
	}

	return nil
}

// awaitNode waits until a node is ready and, with needsLeader, knows its leader.
func awaitNode(ctx context.Context, n *Node, needsLeader bool) error {
	for {
		if err := n.WaitReady(ctx); err != nil {
			return err
		}
		if !needsLeader || n.Leader() != "" {
			return nil
		}

		if !retry.Sleep(ctx, time.Millisecond) {
			return fmt.Errorf("cluster: %s knows no leader: %w", n.Name(), ctx.Err())
		}
	}
}

// Start opens a closed node again from its directory, and does not wait for the node to be ready.
//
// Errors: a *clusterparts.FieldError if there is no such node or the node is running, and the errors of [Open].
func (c *LocalCluster) Start(name string) (*Node, error) {
	c.mu.Lock() // held across Open, so that a node is not opened twice
	defer c.mu.Unlock()

	i := slices.Index(c.names, name)
	if n := c.nodes[name]; i < 0 || n != nil && !chans.IsClosed(n.done) {
		return nil, &clusterparts.FieldError{
			Object: "cluster.LocalCluster",
			Path:   "name",
			Reason: fmt.Sprintf("is %q; must be a node that is closed", name),
		}
	}

	n, err := Open(c.configureNode(name, i))
	if err == nil {
		c.nodes[name] = n
	}

	return n, err
}

func (c *LocalCluster) configureNode(name string, i int) Config {
	host := c.network.Host(name)
	voters := min(c.cfg.Nodes, 3)
	addrOf := func(name string) string { return netip.AddrPortFrom(c.network.Host(name).Addr(), localPort).String() }

	cfg := c.cfg.Node
	cfg.Name = name
	cfg.Dir = filepath.Join(c.cfg.Dir, name)
	cfg.Listen = addrOf(name)
	cfg.Network = host
	cfg.Learner = i >= voters
	cfg.Failover = cmp.Or(cfg.Failover, 5*time.Second)

	cfg.Join = nil
	for _, other := range c.names[:voters] {
		if other != name {
			cfg.Join = append(cfg.Join, addrOf(other))
		}
	}

	cfg.BootstrapExpect = 0
	if i >= c.cfg.Nodes {
		cfg.Token = c.workerToken
	} else if !cfg.Learner {
		cfg.BootstrapExpect = voters
	}

	cfg.PodNetwork.Mode = cmp.Or(cfg.PodNetwork.Mode, Loopback)
	if !c.cfg.InMemory {
		cfg.PodNetwork.Network = c.podNetwork
	} else if cfg.PodNetwork.Mode == Loopback {
		cfg.PodNetwork.Network = memoryPodNetwork{host, c.ports}
	}

	if c.cfg.Configure != nil {
		c.cfg.Configure(&cfg)
	}

	// Configure may wrap the network, as to inject failures. The port is still in memory then.
	if _, isHost := cfg.Network.(*memnet.Host); !isHost && unlessSystem(cfg.Network) != nil {
		cfg.Insecure = cfg.Insecure || cfg.Listen == addrOf(name)
	}

	if _, isMapped := cfg.PodNetwork.Network.(*loopback.PortMap); isMapped && cfg.Run != nil {
		cfg.Run = explainMissingAddress(cfg.Run)
	}

	own, isFirstStart := cfg.Tune, c.nodes[name] == nil
	cfg.Tune = func(p *Parts) {
		p.Pressure = nil
		if p.Store != nil { // a worker has none
			p.Store.SkipSurvivorWait = isFirstStart
		}
		if own != nil {
			own(p)
		}
	}

	if c.cfg.InMemory {
		if c.disks[name] == nil {
			c.disks[name] = disk.New()
		}

		tune, storeDisk := cfg.Tune, c.disks[name]
		cfg.Tune = func(p *Parts) {
			p.Store.FS = storeDisk
			p.Gossip.Dir = ""
			p.Proxy = nil
			p.DNS.Listen = []string{netip.AddrPortFrom(host.Addr(), 53).String()}
			if tune != nil {
				tune(p)
			}
		}
	}

	return cfg
}

// Nodes returns the nodes that have not been closed, in the order of their numbers, the servers first.
func (c *LocalCluster) Nodes() (open []*Node) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, name := range c.names {
		if n := c.nodes[name]; n != nil && !chans.IsClosed(n.done) {
			open = append(open, n)
		}
	}
	return open
}

// Node returns the named node as it was last started, or nil. Close the node to simulate a crash of its program.
func (c *LocalCluster) Node(name string) *Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.nodes[name]
}

// Partition cuts the named nodes off from all other nodes, until the next Partition or Heal. The named nodes still
// reach each other. Unless the cluster is InMemory, their pods stay reachable, and a virtual IP may stay with a node
// that is cut off and has old endpoints. Unknown names are ignored.
func (c *LocalCluster) Partition(names ...string) { c.network.Partition(names) }

// Heal ends the partition.
func (c *LocalCluster) Heal() { c.network.Heal() }

// SetLatency sets the latency of all traffic to the named node. The default latency is 0.
func (c *LocalCluster) SetLatency(name string, d time.Duration) {
	for _, from := range c.names {
		c.network.SetLink(from, name, memnet.Link{Latency: d})
	}
}

// Close closes all nodes, kills the pods that would survive them, and then undoes the addons' steps. If undoing a step
// fails, Close removes no directory. Close may be called any number of times.
func (c *LocalCluster) Close() error {
	errs, uncleared := make([]error, len(c.names)), make([]error, len(c.names))
	var wg sync.WaitGroup
	for i, name := range c.names {
		if n := c.Node(name); n != nil {
			wg.Go(func() {
				errs[i] = n.Close()
				uncleared[i] = n.wiring.clearPods()
			})
		}
	}

	wg.Wait()
	left := errors.Join(uncleared...)

	errs = append(errs, left, c.network.Close())
	if c.temporary && left == nil {
		errs = append(errs, rmtree.Remove(c.cfg.Dir))
	}

	return errors.Join(errs...)
}
