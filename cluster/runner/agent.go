package runner

import (
	"context"
	"io"
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// Agent is the node as one run sees it. Only package cluster and package runnertest implement Agent, so the interface
// may gain methods. The methods are safe for concurrent use, and are to be called before Run returns.
type Agent interface {
	// HoldProbes keeps the pod from being probed until Started. A runner that takes time to start a pod, or can fail
	// to, calls it first of all: otherwise a pod without ports is ready while its image is pulled or its program is
	// missing. After the first millisecond of a run, or 3 s for an addon that runs images, the pod may have been ready
	// until the call. Exec and sessions then wait for Started, for up to 30 s.
	HoldProbes()
	// Started says that the pod runs, also one that was found again, and how to run the Command of a probe in it. With
	// nil, such probes fail. A later call replaces the function.
	Started(exec ExecFunc)
	// Waits says why a pod whose probes are held has not started yet, such as how far its image is pulled. The status
	// has the message until Started. Each new message is a write to the store, so give at most about one a second.
	Waits(message string)
	// AttachWith says how to connect to the input and output of the pod's own process. The Exec has no Command, and the
	// function returns when that process or ctx ends. A later call replaces the function. Default: nobody can attach.
	AttachWith(attach ExecFunc)
	// SetTerminationMessage gives the termination message of a run that has ended, for
	// workload.Exit.TerminationMessage. The last 4 KiB of text are kept.
	SetTerminationMessage(text string)

	// EndsWithNode says that the pod cannot survive the node process. Shutdown then takes the pod out of its services
	// and moves the pod, before it closes the node. [Running.Listen] says so too.
	EndsWithNode()

	// Enforces declares which guards of workload.Security and which of the pod's Limits will hold, by their names. A
	// runner calls it before it starts a pod. If the pod asks for another guard that the node does not waive, the error
	// is a [*GuardError]: start nothing, and return it. Otherwise the pod's status names what it runs without, until
	// the next call. One of the pod's SharedLimits has a name such as "sharedLimits.memory". The node enforces the
	// limits on disk itself.
	Enforces(guards, limits []string) error

	// IgnoresImage says that the runner does not use the pod's Image. A runner calls it before Enforces. The status of
	// a pod that has an Image then names workload.GuardImage among what the pod runs without.
	IgnoresImage()

	// IgnoresNetwork says that the pod opens sockets of its own, not those of Running.Network. A runner calls it before
	// Enforces and Started. In the network mode Loopback no policy holds for such a pod, so the pod asks for the guard
	// workload.GuardNetworkPolicy while a policy isolates or denies it.
	IgnoresNetwork()

	// GoneBy returns when a pod with AtMostOne has to be dead, or the zero time if it must not run now. While the node
	// has its lease, that is usually more than Running.Lease ahead. The node closes Running.Kill in time; but its
	// process may be stalled, so a runner whose pods live outside it hands each new time to a watchdog that does too.
	GoneBy() time.Time

	// OpenLog returns a descriptor that appends to the pod's log, for the output of a process. Unlike Running.Log it
	// works while the node process is away. The caller closes it. The node rotates the file about once a second, for
	// the rest of this run and during a Resumed one.
	OpenLog() (*os.File, error)
	// WarnOnce logs a warning as slog.Logger.Warn does, unless this node has logged one on that topic since it was
	// opened. Use WarnOnce for a warning that would apply to every pod. The node remembers each topic, so do not make a
	// topic for each pod.
	WarnOnce(topic, msg string, args ...any)

	madeByNode()
}

// ExecFunc runs a command beside a running pod, in its environment, and returns nil if the command has exited with 0.
// The error of a command that has failed has a method ExitCode() int and, if the Exec has no Stdout or Stderr, should
// have the beginning of its output. When ctx ends, the function kills the command and returns. The function writes
// nothing after it has returned, but need not wait for a Read of Stdin. Calls are concurrent.
type ExecFunc = func(ctx context.Context, e Exec) error

// Exec is a command to run beside a pod.
type Exec struct {
	Command []string // the program and its arguments, as written in the pod

	Stdin          io.Reader // nil: none
	Stdout, Stderr io.Writer // nil: dropped
	// TTY runs the command in a terminal, whose output all goes to Stdout. Resize has its sizes, and may be nil.
	TTY    bool
	Resize <-chan TerminalSize
}

// TerminalSize is in characters.
type TerminalSize = workload.TerminalSize

// nodeAgent is what the functions of this package need of an Agent, and runners do not.
type nodeAgent interface {
	// ListenOnPort listens for the port with that index in Pod.Ports, until the run ends.
	ListenOnPort(network clusterparts.Network, index int, address string) (net.Listener, error)
	// UnlessListening calls check unless ListenOnPort has that port open.
	UnlessListening(index int, check func() error) error
	// DialAsNode connects by TCP as the node, which policy always lets through to its own pods.
	DialAsNode(ctx context.Context, addr netip.AddrPort) (net.Conn, error)
	// TranslateAddr returns where any program finds a port of a pod or a service. That is addr, unless a port of
	// 127.0.0.1 stands in for an address that the machine lacks.
	TranslateAddr(protocol clusterparts.Protocol, addr netip.AddrPort) netip.AddrPort
	ReportMetric(ctx context.Context, p workload.Pod, metric string, value float64) error
}
