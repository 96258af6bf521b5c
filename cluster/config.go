package cluster

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/control/heartbeat"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/pressure"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/loopback"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/scheduler"
)

// Config describes a node. Name and Dir are required. With nothing else set, the node is a cluster of one on the
// loopback interface.
type Config struct {
	// Name is the node's name, which must be unique in the cluster: a DNS name in lower case, of at most 63 characters.
	// Required.
	Name string
	// Dir is the directory for the node's store, and for the logs and claims of its pods. Open creates the directory if
	// it is missing. Required.
	Dir string
	// Cluster is the cluster's name, a DNS label. Nodes with different cluster names refuse each other. Default
	// "cluster".
	Cluster string

	// Listen is the host:port for all traffic between nodes, both TCP and UDP. Default "127.0.0.1:0". Use a fixed port
	// for a node that will be restarted and that other nodes name in Join.
	//
	// A worker opens no port, and takes only its IP address from Listen. A worker's default is a wildcard, unless all
	// addresses in Join are loopback addresses.
	Listen string
	// Advertise is the address at which other nodes reach this node. Port 0 means the port of Listen. Default: Listen
	// or, if Listen is a wildcard, the local address that leads to the other nodes. If that address changes,
	// [Node.Outdated] is closed.
	Advertise netip.AddrPort
	// Join lists the host:port addresses of any servers, and may include this node. The node retries these addresses
	// indefinitely.
	Join []string
	// BootstrapExpect is the number of nodes with the same setting that must meet to form a new cluster: 1 to 9,
	// usually 3. A node that has data ignores BootstrapExpect. Default: 1 without Join, so that the first node starts a
	// cluster; with Join, the node only joins an existing cluster.
	//
	// A cluster may exist already. So the nodes also wait until a server has responded at each address in Join, and
	// unless Listen has port 0, they listen for almost 2 s for the calls of such a cluster. The error of
	// [Node.WaitReady] says what a node waits for.
	BootstrapExpect int
	// Learner keeps the node from voting in the store and from running the controllers. By default, up to five nodes
	// vote.
	Learner bool
	// Token makes all connections between nodes use mutual TLS, and signs gossip, with the cluster's own CA. The
	// traffic of pods is not covered. Give the first node [NewCluster]. Give each other node Join and a token from
	// Tables.Credentials. A worker's token makes the node a worker, and a server's token promotes a worker.
	//
	// A node that has joined keeps its credentials in Dir, and then ignores Token. If the token is refused, the node
	// stops and [Node.Err] says why.
	//
	// Default: [NewCluster] for a lone new node (no Join, no TLS, not Insecure, a new Dir) that runs pods, unless Run
	// is that of [Goroutines]. Otherwise no token.
	Token string
	// TLS secures the nodes as Token does, but with your own CA, and excludes Token: see raftstore.Config.TLS and
	// raftstore.LoadTLS. Each server needs a certificate for its Name. The workers of such servers have a token and no
	// TLS. To promote a worker, replace its token with TLS. A result of raftstore.LoadSecret serves too, and then every
	// holder of the secret can act as any server.
	TLS *tls.Config
	// Insecure lets a node without credentials (Token, TLS, or those saved in Dir) listen beyond loopback, and run
	// processes or containers. Whoever reaches Listen can then read all data and run pods. A node that has credentials
	// still uses them. Default: Open fails for such a node. If Run only calls [Processes], which Open cannot see, the
	// node stops with the same error before it starts a process.
	Insecure bool
	// Hosts lists the host names that [Node.Handler] serves over plain HTTP on a loopback address, as behind a local
	// reverse proxy: see clusterparts.AllowsHost. Default: only localhost and IP addresses.
	Hosts []string
	// Network is the network on which the node listens and dials. Default: the operating system's network.
	Network clusterparts.Network

	// Run runs one pod until the pod ends, and returns nil if the pod succeeded. An error with a method ExitCode() int
	// sets the exit code, and a panic counts as a failure. When ctx ends, Run must stop the pod and return; package
	// runner has the rules. Calls for different pods are concurrent. [Processes] and [Goroutines] are ready to use.
	// Default: the node takes no pods.
	Run func(ctx context.Context, r Running) error
	// Probe checks the pods that have no Readiness of their own, and serves the probes that name no check. Probe
	// returns nil if the pod is healthy, and must return by the end of ctx. Default: [ProbeTCP], or runner.ProbeAnyTCP
	// for the pods of an addon that runs images.
	Probe func(ctx context.Context, r Running) error
	// Waive names security settings (guards), such as "seccompProfile", that a pod may go without on this node if Run
	// does not enforce them: see workload.Security. The pod's status then lists the guards that are not enforced.
	// Default: such a pod does not start.
	//
	// With "image" (workload.GuardImage), a node without an addon that runs images still gets pods with an Image after
	// a node with such an addon has joined. [Processes] runs the Command of such a pod on the machine itself.
	//
	// With "networkPolicy" (workload.GuardNetworkPolicy), processes and containers start in the mode Loopback although
	// a policy isolates or denies them. They bypass that policy.
	//
	// With workload.LimitEphemeralStorage or workload.LimitVolumeSize, the node does not enforce that limit on disk.
	Waive []string
	// Resources is the capacity that the node offers to pods. Default: the whole machine's "cpu" and, on Linux,
	// "memory"; and the size of the disk of Dir as "ephemeral-storage", on systems where [PressureConfig] can measure
	// it.
	Resources scheduler.Resources
	// Labels and Taints describe the node to the scheduler. [Node.SetAttributes] changes Labels, Taints and Resources
	// while the node runs. The node also has the labels kubernetes.io/hostname, kubernetes.io/os, kubernetes.io/arch,
	// beta.kubernetes.io/os and beta.kubernetes.io/arch, and a server has node-role.kubernetes.io/control-plane.
	Labels clusterparts.Labels
	Taints []scheduler.Taint
	// InitialTaints go into the node's row when the node first joins, before it can get a pod. Once removed from the
	// row, they do not come back, as Taints do. A node that was forgotten gets them again. At most 64; default none.
	InitialTaints []scheduler.Taint
	// PodNetwork says how pods get their addresses. Default: [Loopback] if Listen is a loopback address and the machine
	// has all of 127.0.0.0/8, which macOS does not; otherwise [SharedAddress].
	//
	// A worker takes the fields that it leaves unset from its servers, except DNS, NetNS and Network, and takes
	// Masquerade only if Mode is unset too, or with WorkerConfig.InheritMasquerade. A worker with another Mode or
	// NodeBits than its servers, or with ranges that do not contain the servers' ranges, is refused.
	PodNetwork PodNetwork

	// Failover is the time within which the pods of a node that has died or is cut off are started elsewhere.
	// Heartbeats and leases are derived from Failover. With a short Failover, a stalled machine is mistaken for a dead
	// machine. The range is 2 s to 1 h, and all servers need the same value. A worker may have a different value, of at
	// most 5 min or the servers' Failover, whichever is longer. Default 30 s; on a worker, the servers' Failover.
	Failover time.Duration
	// ProbeInterval is how often the node tests its idle disk with a write. Checks that write nothing run every few
	// seconds. A short interval finds a failed device sooner, and wears flash memory: see
	// [raftstore.Config.ProbeInterval]. 1 s to 24 h, default 5 min.
	ProbeInterval time.Duration
	// Controllers run on the node that leads, in addition to the built-in controllers. Give the same Controllers to all
	// servers that are not learners.
	Controllers []workload.Controller
	// Addons are optional features, which Open opens in this order. Default: none.
	Addons []Addon
	// Tune is called once by Open, and may change the parts' configurations, replace parts, and leave parts out.
	Tune func(*Parts)
	// Logger receives the log of all parts. Default: no logging.
	Logger *slog.Logger
}

func defaultProbe(addons []Addon) func(context.Context, Running) error {
	hasImages := slices.ContainsFunc(addons, runsImages)
	return func(ctx context.Context, r Running) error {
		if hasImages && r.Image != "" {
			return runner.ProbeAnyTCP(ctx, r)
		}
		return runner.ProbeTCP(ctx, r)
	}
}

// defaultAndValidate checks what no part checks by itself, before anything is opened.
func (c *Config) defaultAndValidate(isWorker bool) error {
	c.setDefaults(isWorker)

	errs := validation.FieldErrors{Object: "cluster.Config"}
	c.validateIdentity(&errs)
	c.validateMembership(&errs)

	errs.Check("TLS", certs.Bad(c.TLS, c.Name))
	errs.Check("Token", c.checkToken(isWorker))
	if isWorker {
		c.validateWorker(&errs)
	}

	errs.AddErrors("PodNetwork.", c.completePodNetwork())
	validateAddons(&errs, c.Addons)

	described := scheduler.Node{Name: "node", Labels: c.Labels, Allocatable: c.Resources, Taints: c.Taints}
	errs.AddErrors("", described.Validate())

	return errors.Join(errs.Err(), heartbeat.CheckInitialTaints(c.InitialTaints),
		workload.ValidateControllers(c.Controllers))
}

func (c *Config) setDefaults(isWorker bool) {
	c.Cluster = cmp.Or(c.Cluster, "cluster")
	c.Listen = cmp.Or(c.Listen, c.defaultListen(isWorker))
	c.Failover = cmp.Or(c.Failover, 30*time.Second)
	c.ProbeInterval = cmp.Or(c.ProbeInterval, 5*time.Minute)
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))

	if c.Network == nil {
		c.Network = clusterparts.SystemNetwork{}
	}
	if c.Probe == nil {
		c.Probe = defaultProbe(c.Addons)
	}

	// An addon may be the node's only runner, so this comes before the resources.
	c.Run = combineRunners(c.Run, c.Addons)
	if c.Resources == nil && c.Run != nil {
		c.Resources = machineResources()
		if disk := pressure.Measure(c.Dir).DiskBytes; disk > 0 {
			c.Resources["ephemeral-storage"] = disk
		}
	}

	if len(c.Join) == 0 && c.BootstrapExpect == 0 && !c.Learner {
		c.BootstrapExpect = 1
	}
}

func (c *Config) validateIdentity(errs *validation.FieldErrors) {
	if c.Name == "" {
		errs.Add("Name", "is required")
	} else if len(c.Name) > 63 {
		errs.Addf("Name", "has %d characters; must have at most 63", len(c.Name))
	} else if why := manifest.DNSSubdomain(c.Name); why != "" {
		errs.Addf("Name", "is %q; %s", c.Name, why)
	}

	if c.Dir == "" {
		errs.Add("Dir", "is required")
	}

	if why := manifest.DNSLabel(c.Cluster); why != "" {
		errs.Addf("Cluster", "is %q; %s", c.Cluster, why)
	}
}

// validateMembership checks how the node finds the others, and how long they wait for it.
func (c *Config) validateMembership(errs *validation.FieldErrors) {
	errs.Check("Listen", checkHostPort(c.Listen))
	for i, addr := range c.Join {
		errs.Check("Join["+strconv.Itoa(i)+"]", checkHostPort(addr))
	}

	if c.Advertise.IsValid() && c.Advertise.Addr().IsUnspecified() {
		errs.Addf("Advertise", "is %v; must be an address that others can reach", c.Advertise)
	}
	if c.BootstrapExpect < 0 || c.BootstrapExpect > 9 || c.BootstrapExpect > 0 && c.Learner {
		errs.Addf("BootstrapExpect", "is %d; must be 0 to 9, and 0 for a learner", c.BootstrapExpect)
	}
	if !isValidFailover(c.Failover) {
		errs.Addf("Failover", "is %v; must be 2s to 1h", c.Failover)
	}
	if c.ProbeInterval < time.Second || c.ProbeInterval > 24*time.Hour {
		errs.Addf("ProbeInterval", "is %v; must be 1s to 24h", c.ProbeInterval)
	}
}

func isValidFailover(d time.Duration) bool { return d >= 2*time.Second && d <= time.Hour }

func checkHostPort(addr string) string {
	if _, port, err := net.SplitHostPort(addr); err == nil {
		if _, err := strconv.ParseUint(port, 10, 16); err == nil {
			return ""
		}
	}
	return "is " + strconv.Quote(addr) + "; must be host:port"
}

func (c *Config) completePodNetwork() (err error) {
	p := c.PodNetwork
	if p.Network == nil {
		p.Network = c.Network
	}

	if p.Mode == "" {
		p.Mode = SharedAddress
		if isLoopback(c.Listen) && !loopback.IsSingle() {
			p.Mode = Loopback
		}
	}

	// The proxy cannot listen on the virtual IPs themselves.
	if p.Mode == SharedAddress && unlessSystem(p.Network) == nil && loopback.IsSingle() {
		p.Network = &loopback.PortMap{}
	}

	c.PodNetwork, err = p.Complete()
	return err
}

func (c *Config) agreedSettings() schema.Agreed {
	return schema.Agreed{
		Version:  schema.Version,
		Mode:     string(c.PodNetwork.Mode),
		NodeBits: c.PodNetwork.NodeBits,
		Services: c.PodNetwork.Services,
		Pods:     c.PodNetwork.Pods,
		Runtime:  schema.Runtime(c.runtime()),
	}
}

func (c *Config) runtime() workload.Runtime {
	images := slices.ContainsFunc(c.Addons, runsImages)
	tokens := slices.ContainsFunc(c.Addons, func(a Addon) bool { return a.Name == schema.TokenAddon })
	return workload.Runtime{Containers: images, Namespaces: images && c.PodNetwork.Mode == Namespaces, Tokens: tokens}
}

func (c *Config) refusesImages() bool {
	return c.Run != nil && !c.runtime().Containers && !slices.Contains(c.Waive, workload.GuardImage)
}
