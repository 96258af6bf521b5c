package cluster

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"strconv"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/pressure"
	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/scheduler"
)

// Config describes a node. Name and Dir are required; with nothing else set, the node is a cluster of one on the
// loopback interface.
type Config struct {
	// Name is unique in the cluster: a DNS name in lower case, of at most 63 characters. Required.
	Name string
	// Dir holds the node's store, and the logs and claims of its pods. It is created if it is missing. Required.
	Dir string
	// Cluster is the cluster's name, a DNS label. Nodes with different names refuse each other. Default "cluster".
	Cluster string

	// Listen is the address for all traffic between nodes: one port, TCP and UDP. Default "127.0.0.1:0". Give a fixed
	// port to a node that is to be restarted, and that others name in Join. A worker opens no port, and only takes its
	// address from it; its default is a wildcard, unless all of Join is on the loopback network.
	Listen string
	// Advertise is the address at which the others reach the node; port 0 means that of Listen. Default: Listen or, for
	// a wildcard, the local address that leads to the other nodes.
	Advertise netip.AddrPort
	// Join lists host:port addresses of any servers; it may include this one. They are retried indefinitely.
	Join []string
	// BootstrapExpect forms a cluster once this many nodes with the same setting have met: 1 to 9, usually 3. A node
	// that has data ignores it. Default: 1 without Join, so that the first node starts a cluster; with Join, the node
	// only joins.
	BootstrapExpect int
	// Learner keeps the node from voting in the store and from running the controllers. By default up to five nodes
	// vote.
	Learner bool
	// Token makes all connections between nodes use mutual TLS, and signs gossip, with an authority of the cluster's
	// own. It does not cover the traffic of pods. Give the first node [NewCluster], and each other one Join and a token
	// from Tables.Credentials. A node that has joined keeps its credentials in Dir, and then ignores Token. If the
	// token is refused the node stops, and [Node.Err] says why. A token for a worker makes the node one, and a token
	// for a server promotes a worker.
	// Default: without TLS no authentication, so whoever reaches Listen can run pods.
	Token string
	// TLS does the same with an authority of yours, and excludes Token: see raftstore.Config.TLS and raftstore.LoadTLS.
	// Each server needs a certificate for its Name. The workers of such servers have a token and no TLS; TLS in the
	// place of its token promotes one.
	TLS *tls.Config
	// Network is where the node listens and dials. Default: the operating system's.
	Network clusterparts.Network

	// Run runs one pod until it ends, and returns nil if the pod succeeded. An error with a method ExitCode() int sets
	// the exit code; a panic is a failure. When ctx ends, Run stops the pod and returns; package runner has the rules.
	// Calls for different pods are concurrent. [Processes] and [Goroutines] are ready to use. Default: the node takes
	// no pods.
	Run func(ctx context.Context, r Running) error
	// Probe is the check of pods that have no Readiness of their own, and of probes that name no check. It returns nil
	// if the pod is well, and by ctx's end at the latest. Default [ProbeTCP], and runner.ProbeAnyTCP for the pods of an
	// addon that runs images.
	Probe func(ctx context.Context, r Running) error
	// Waive names guards, such as "seccompProfile", without which a pod may start on this node if Run does not enforce
	// them: see workload.Security. The pod's status then lists them. Default: such a pod does not start.
	//
	// With "image" (workload.GuardImage), a node without an addon that runs images still gets pods with an Image after
	// a node with such an addon has joined. [Processes] runs their Command on the machine itself.
	Waive []string
	// Resources is what the node offers to pods. Default: "cpu" and, on Linux, "memory" of the whole machine, and the
	// disk of Dir as "ephemeral-storage" where [PressureConfig] can measure it.
	Resources scheduler.Resources
	// Labels and Taints describe the node to the scheduler. Both, and Resources, can be changed through
	// Node.SetAttributes. The node also has the labels kubernetes.io/hostname, kubernetes.io/os and kubernetes.io/arch,
	// the last two also with "beta." before them.
	Labels clusterparts.Labels
	Taints []scheduler.Taint
	// PodNetwork says how pods get their addresses. Default: [Loopback] if Listen is a loopback address on Linux or
	// Windows, else [SharedAddress].
	PodNetwork PodNetwork

	// Failover is the time within which the pods of a node that has died or is cut off are started elsewhere.
	// Heartbeats and leases follow from it. A short one mistakes a stalled machine for a dead one. 2 s to 1 h, the same
	// on all servers. A worker may have another, of up to 5 min or theirs. Default 30 s.
	Failover time.Duration
	// Controllers run on the node that leads, besides the built-in ones. Give all nodes that are not learners the same.
	Controllers []workload.Controller
	// Addons are optional features, which are opened in this order. Default: none.
	Addons []Addon
	// Tune is called once by Open. It may change the parts' configurations, replace parts, and leave them out.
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
	c.Cluster, c.Listen, c.Failover =
		cmp.Or(c.Cluster, "cluster"), cmp.Or(c.Listen, c.defaultListen(isWorker)), cmp.Or(c.Failover, 30*time.Second)

	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	if c.Network == nil {
		c.Network = clusterparts.SystemNetwork{}
	}
	if c.Probe == nil {
		c.Probe = defaultProbe(c.Addons)
	}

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

	errs := validation.FieldErrors{Object: "cluster.Config"}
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
	if c.Failover < 2*time.Second || c.Failover > time.Hour {
		errs.Addf("Failover", "is %v; must be 2s to 1h", c.Failover)
	}

	errs.Check("TLS", certs.Bad(c.TLS, c.Name))
	errs.Check("Token", c.checkToken(isWorker))
	if isWorker {
		c.validateWorker(&errs)
	}

	errs.AddErrors("PodNetwork.", c.completePodNetwork())
	validateAddons(&errs, c.Addons)
	described := scheduler.Node{Name: "node", Labels: c.Labels, Allocatable: c.Resources, Taints: c.Taints}
	errs.AddErrors("", described.Validate())
	return errors.Join(errs.Err(), workload.ValidateControllers(c.Controllers))
}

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
		// Other systems have only the first address of the loopback network.
		p.Mode = SharedAddress
		if isLoopback(c.Listen) && (runtime.GOOS == "linux" || runtime.GOOS == "windows") {
			p.Mode = Loopback
		}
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
