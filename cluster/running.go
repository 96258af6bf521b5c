package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

var (
	// ErrNodeClosed is the cause of a Run's context when only the node's program ends. A pod that can live without it may run on.
	// It is never the cause for a pod with AtMostOne.
	ErrNodeClosed = errors.New("cluster: the node's program ends")
	// ErrDetached is what Run returns after ErrNodeClosed to say that the pod runs on.
	ErrDetached = errors.New("cluster: the pod runs on without the node's program")
)

// Running is one run of a pod on this node, as Config.Run and Config.Probe get it. When Run is called, the pod has its addresses,
// and all nodes know what it may do.
//
// Run's context ends when the pod is to stop. By then no node sends new connections to it, unless it has failed a probe or the
// node is closed or cut off. The pod should finish its work and stop; once Kill is closed it must stop at once.
type Running struct {
	// Pod is the row as it was when the run began. Do not modify what it points to.
	workload.Pod
	// Resumed means that the pod may be running already, because the node's program was restarted under it: attach to it if so, and
	// start it otherwise. If the pod was deleted or moved meanwhile, the context has ended already: stop it.
	Resumed bool
	// Kill is closed when the grace period is over, when the node is closed, and when a pod with AtMostOne may be replaced any
	// moment: a quarter of Failover later it can run elsewhere. A Run that detaches ignores it.
	Kill <-chan struct{}

	// Store is the node's store. Write with raftstore.If(r.Fence): that fails once this copy of the pod has been replaced, even
	// if it has not noticed.
	Store *raftstore.Store
	Fence raftstore.Cond

	// Dir is a directory for the pod. It stays across restarts, and is removed when the pod leaves the node.
	Dir string
	// Volumes has the directory of each of the pod's claims that is not shared, by the claim's name.
	Volumes map[string]string
	// Log is the pod's log, which [Node.Logs] reads. It is safe for concurrent use.
	Log io.Writer

	// Network listens and dials as the pod: in its namespace, from its address, under its policies. It also dials services by
	// name, as Node.Dialer does.
	Network clusterparts.Network
	// NetNS is the path of the pod's network namespace until Run returns. It is empty unless the mode is Namespaces.
	NetNS string

	run *podRun
}

// podRun is what the ready-made Run functions and the node tell each other about one run.
type podRun struct {
	node    *Node
	ctx     context.Context // that of Run
	dir     string          // the node's directory for the pod, around Running.Dir
	listens chan struct{}   // a port has been opened through Listen
	started chan struct{}   // closed by setExecProbe

	mu        sync.Mutex
	listening map[int]bool // by index in Pod.Ports
	listeners []*podListener
	inProcess bool // the pod cannot outlive the node's program
	starting  bool // Run has said that it will call setExecProbe
	execProbe func(ctx context.Context, command []string) error
}

// holdProbes keeps the pod from being probed until setExecProbe, so that one whose program is missing is not ready for a moment.
func (r *podRun) holdProbes() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.starting = true
}

// markInProcess records that the pod ends with the node's program, so that Shutdown takes it out of its services first.
func (r *podRun) markInProcess() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.inProcess = true
}

// setExecProbe says how the Command of a probe is run for this pod.
func (r *podRun) setExecProbe(f func(ctx context.Context, command []string) error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.execProbe = f; !isClosed(r.started) {
		close(r.started)
	}
}

// mustBeGoneBy returns when a pod with AtMostOne has to be dead unless the node renews its lease, or the zero time if that is now.
// It is for a watchdog outside the node's program, which may itself be stalled.
func (r *podRun) mustBeGoneBy() time.Time {
	end := r.node.heartbeat.leaseEnd()
	if end.IsZero() {
		return end
	}
	return end.Add(r.node.timings.lost / 2)
}

// Addr returns where the pod has to listen for one of its Ports, given by name or number; "" is the first TCP port. With
// SharedAddress that is another port than the declared one. It is the zero value if the pod has no such port.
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
	return netip.AddrPortFrom(r.Status.Addrs[0], r.Ports[i].Port)
}

// Listen listens on one of the pod's TCP ports, named as for [Running.Addr], in all its address families. The listener is closed
// when Run's context ends or Run returns. [ProbeTCP] counts such a port as open without connecting to it.
func (r Running) Listen(port string) (net.Listener, error) {
	i := workload.FindPort(r.Ports, port)
	if i < 0 || r.run == nil {
		return nil, &clusterparts.FieldError{Object: "Pod " + r.Key(), Path: "ports", Reason: fmt.Sprintf("has no port %q", port)}
	}
	addr := r.addrOfPort(i).String()
	if len(r.Status.Addrs) > 1 && (r.NetNS != "" || len(r.Status.Ports) > 0) { // the port is the pod's at any address
		addr = fmt.Sprint(":", r.addrOfPort(i).Port())
	}
	r.run.mu.Lock() // held across the call, so that no probe connects between the two steps
	defer r.run.mu.Unlock()
	l, err := r.Network.Listen(r.run.ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	r.run.listening[i], r.run.inProcess = true, true
	signalChange(r.run.listens)
	own := &podListener{Listener: l, run: r.run, port: i}
	context.AfterFunc(r.run.ctx, func() { own.Close() })
	r.run.listeners = append(r.run.listeners, own)
	return own, nil
}

type podListener struct {
	net.Listener
	run  *podRun
	port int
	once sync.Once
	err  error
}

func (l *podListener) Close() error {
	l.once.Do(func() {
		l.run.mu.Lock()
		delete(l.run.listening, l.port)
		l.run.mu.Unlock()
		l.err = l.Listener.Close()
	})
	return l.err
}

// closeListeners returns when the ports are free for the next run.
func (r *podRun) closeListeners() {
	r.mu.Lock()
	listeners := r.listeners
	r.mu.Unlock()
	for _, l := range listeners {
		l.Close()
	}
}

// ReportMetric reports one of the pod's numbers for the autoscaling of its set: see workload.Pods.ReportMetric.
func (r Running) ReportMetric(ctx context.Context, metric string, value float64) error {
	if r.run == nil {
		return ErrNoStore
	}
	return r.run.node.Pods.ReportMetric(ctx, r.Pod, metric, value)
}

// Goroutines is a Config.Run for pods that are functions of this program, chosen by the first word of their Command:
//
//	Run: cluster.Goroutines{"web": serveWeb, "worker": work}.Run
//
// Such a pod ends with the node's program, so Shutdown takes it out of its services first. It must return when its context ends,
// since nothing can kill it.
type Goroutines map[string]func(context.Context, Running) error

// Run calls the function that the pod names. A pod without a Command names "".
func (g Goroutines) Run(ctx context.Context, r Running) error {
	name := ""
	if len(r.Command) > 0 {
		name = r.Command[0]
	}
	switch {
	case ctx.Err() != nil: // it ended with the previous program
		return nil
	case g[name] == nil:
		return fmt.Errorf("cluster: this program has no function %q", name)
	case r.run != nil:
		r.run.markInProcess()
	}
	return g[name](ctx, r)
}
