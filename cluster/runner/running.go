package runner

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

var (
	// ErrNodeClosed is the cause of a Run's context when only the node process ends. A pod that can live without the
	// node process may run on. ErrNodeClosed is never the cause for a pod with AtMostOne.
	ErrNodeClosed = errors.New("cluster: the node's program ends")
	// ErrDetached is what Run returns after ErrNodeClosed to say that the pod runs on.
	ErrDetached = errors.New("cluster: the pod runs on without the node's program")
)

// Running is one run of a pod on this node, as a runner, a probe and a [Step] get it. When Run is called, the pod has
// its addresses, and all nodes know what it may do.
//
// Run's context ends when the pod is to stop. By then no node sends new connections to it, unless it has failed a probe
// or the node is closed or cut off. The pod should finish its work and stop; once Kill is closed it must stop at once.
type Running struct {
	// Pod is the row as it was when the run began. Do not modify what it points to.
	workload.Pod
	// Resumed means that the pod may be running already, because the node process was restarted under it: attach to it
	// if so, and start it otherwise. If the pod was deleted or moved meanwhile, or has AtMostOne and the node has no
	// lease yet, the context has ended already: stop it, and start nothing. A pod with AtMostOne gets that call only if
	// the node process died during its run.
	Resumed bool
	// Kill is closed when the grace period is over, when the node is closed, and when a pod with AtMostOne may be
	// replaced any moment: a quarter of Failover later it can run elsewhere. A Run that detaches ignores it.
	Kill <-chan struct{}

	// KV is the cluster's store, as cluster.Node.KV. Write with raftstore.If(r.Fence): that fails once this copy of the
	// pod has been replaced, even if it has not noticed. LocalKV reads what the node holds itself, and Store is its
	// replica, which a worker lacks.
	KV, LocalKV table.Store
	Store       *raftstore.Store
	Fence       raftstore.Cond

	// Dir is a directory for the pod. Dir stays across restarts, and is removed when the pod leaves the node.
	Dir string
	// StateDir is for what the runner keeps about the pod, such as the id that finds the pod again. StateDir contains
	// Dir, and lives as long. Names that begin with "pod.", "log" or "work" are the node's. Under [RunContainers] each
	// container has its own.
	StateDir string
	// PodStateDir is the StateDir of the whole pod, for what its containers share.
	PodStateDir string
	// Target is the workload.Container.Target of a debug container, and TargetStateDir is the StateDir of that target.
	// Both are empty for other containers.
	Target, TargetStateDir string
	// Volumes has the directory of each of the pod's claims that is not shared, by the claim's name.
	Volumes map[string]string
	// KeepPermissions names the Volumes whose files are not the pod's alone, as with a PersistentVolume that has a
	// Path. Leave their owners and modes as they are, whatever Security.FSGroup says.
	KeepPermissions []string
	// VolumeDirs has the directory of each of Pod.Volumes that is no claim, by its name. See [Running.VolumeDir].
	VolumeDirs map[string]string
	// Sourced has the variables from EnvFrom, as they were when this run began. See [Running.Environ].
	Sourced Variables
	// PullConfigs has the content of the pod's PullSecrets, each in the format of Docker's config.json.
	PullConfigs Credentials
	// Log is the pod's log, which cluster.Node.Logs reads. Log is safe for concurrent use.
	Log io.Writer

	// Network listens and dials as the pod: in its namespace, from its address, under its policies. Network also dials
	// services by name, as cluster.Node.Dialer does. In the mode Loopback, a connection that it has dialled carries
	// no data while the policies deny it, and TCP is reset after 5 s of that.
	Network clusterparts.Network
	// NetNS is the path of the pod's network namespace until Run returns. NetNS is empty unless the mode is Namespaces.
	NetNS string
	// DNS says how the pod resolves names. DNS is zero if the pod is to use the machine's resolver.
	DNS DNS

	// Lease is how long the node's lease lasts. The node renews it six times in that span, and [Agent.GoneBy] moves on
	// each time.
	Lease time.Duration
	// RejectPrograms is nil unless the node lacks credentials, so that other users of its machine can put pods, and
	// cluster.Config.Insecure is not set. A runner of processes or containers then touches nothing, and returns the
	// result of RejectPrograms with Run's context. The call stops the node, with an error that names the setting.
	RejectPrograms func(context.Context) error
	// Logger is the node's log, for what its operator should know.
	Logger *slog.Logger
	// Agent is what the runner and the node tell each other during this run. Pass it on as it is. Like Logger, it is
	// nil in a Running that no node has made.
	Agent Agent
}

// Variables may come from Secrets, so package fmt does not print them.
type Variables map[string]string

// Format prints their number, whatever the verb.
func (v Variables) Format(f fmt.State, _ rune) { fmt.Fprintf(f, "(%d variables)", len(v)) }

// Credentials come from Secrets, so package fmt does not print them.
type Credentials [][]byte

// Format prints their number, whatever the verb.
func (c Credentials) Format(f fmt.State, _ rune) { fmt.Fprintf(f, "(%d credentials)", len(c)) }

// DNS is the content of a pod's resolv.conf. Do not modify its slices.
type DNS struct {
	Servers []netip.Addr // on port 53
	Search  []string     // domains; that of the pod's namespace is first if the pod uses the cluster's DNS
	Options []string     // such as "ndots:5"
	// Domain is the domain of the services in the pod's namespace, which ends the pod's full name in /etc/hosts. Domain
	// is not written to resolv.conf. Default: the first of Search.
	Domain string
}

// ResolvConf returns d in the format of resolv.conf(5), or nil if it has no Servers.
func (d DNS) ResolvConf() (text []byte) {
	if len(d.Servers) == 0 {
		return nil
	}

	for _, server := range d.Servers {
		text = fmt.Appendln(text, "nameserver", server)
	}

	if len(d.Search) > 0 {
		text = fmt.Appendln(text, "search", strings.Join(d.Search, " "))
	}
	if len(d.Options) > 0 {
		text = fmt.Appendln(text, "options", strings.Join(d.Options, " "))
	}

	return text
}

// VolumeDir returns the path on this machine of the volume that a workload.Mount names, or "" if the node has none for
// it. The files of a volume with Files are links through "..data", which is replaced when they change.
func (r Running) VolumeDir(name string) string {
	if v, _ := r.Volume(name); v.Claim != "" {
		return r.Volumes[v.Claim]
	}
	return r.VolumeDirs[name]
}

// Addr returns where the pod has to listen for one of its Ports, given by name or number; "" is the first TCP port.
// With SharedAddress, and on a machine whose only loopback address is 127.0.0.1, the port differs from the declared
// port. The result is the zero value if the pod has no such port.
func (r Running) Addr(port string) netip.AddrPort {
	return r.addrOfPort(workload.FindPort(r.Ports, port))
}

func (r Running) addrOfPort(i int) netip.AddrPort {
	switch {
	case i < 0 || len(r.Status.Addrs) == 0:
		return netip.AddrPort{}
	case i < len(r.Status.Ports):
		return netip.AddrPortFrom(r.Status.Addrs[0], r.Status.Ports[i])
	}
	return r.translateAddr(r.Ports[i].Protocol, r.Status.Addrs[0], r.Ports[i].Port)
}

// translateAddr returns where any program finds a port of a pod or a service.
func (r Running) translateAddr(protocol clusterparts.Protocol, addr netip.Addr, port uint16) netip.AddrPort {
	if agent, fromNode := r.Agent.(nodeAgent); fromNode {
		return agent.TranslateAddr(protocol, netip.AddrPortFrom(addr, port))
	}
	return netip.AddrPortFrom(addr, port)
}

// Listen listens on one of the pod's TCP ports, named as for [Running.Addr], in all its address families. The listener
// is closed when Run's context ends or Run returns. The connections that it has accepted are closed when Run returns or
// Kill is closed, so finish their requests first, as http.Server.Shutdown does. [ProbeTCP] counts such a port as open
// without connecting to it.
func (r Running) Listen(port string) (net.Listener, error) {
	i := workload.FindPort(r.Ports, port)
	agent, fromNode := r.Agent.(nodeAgent)
	if i < 0 || !fromNode {
		return nil, &clusterparts.FieldError{
			Object: "Pod " + r.Key(),
			Path:   "ports",
			Reason: fmt.Sprintf("has no port %q", port),
		}
	}

	addr := r.addrOfPort(i).String()
	if len(r.Status.Addrs) > 1 && (r.NetNS != "" || len(r.Status.Ports) > 0) { // the port is the pod's at any address
		addr = fmt.Sprint(":", r.addrOfPort(i).Port())
	}

	return agent.ListenOnPort(r.Network, i, addr)
}

// ReportMetric reports one of the pod's numbers for the autoscaling of its set: see workload.Pods.ReportMetric.
func (r Running) ReportMetric(ctx context.Context, metric string, value float64) error {
	agent, fromNode := r.Agent.(nodeAgent)
	if !fromNode {
		return schema.ErrNoStore
	}
	return agent.ReportMetric(ctx, r.Pod, metric, value)
}
