// Package podrun is the node's side of one call of a runner. Package runnertest uses it too, so that a runner is tested
// against what it will meet.
package podrun

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/crilog"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podlog"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/podevents"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
)

// Node is what all runs of a node share.
type Node struct {
	Network      clusterparts.Network // where the node dials its pods
	GoneBy       func() time.Time
	ReportMetric func(ctx context.Context, p workload.Pod, metric string, value float64) error
	Logger       *slog.Logger
	Guards       Guards
	Disk         Disk // nil: nothing is counted

	// Tell takes the events of containers, and does not block. It may be nil.
	Tell func(podevents.Event)

	warned sync.Map // topics
}

// Run is a runner.Agent. It is safe for concurrent use.
type Run struct {
	runner.Agent // nil; only for its unexported method
	// OnEnforces gets what the pod starts without. It may be set before the runner is called.
	OnEnforces func(unenforced []string)
	// OnBypass is called when BypassesPolicies has become true. It may be set before the runner is called.
	OnBypass func()
	// OnWaits gets why the pod has not started, and "" once it has. It may be set before the runner is called.
	OnWaits func(message string)
	// OnlyFiles is behind WantsOnlyFiles. It may be set before the runner is called.
	OnlyFiles bool
	// RunsOnce is behind MustNotRepeat. It may be set before the runner is called.
	RunsOnce bool

	// Containers is behind runner.RunContainers. Without it that runs the main container alone. It may be set before
	// the runner is called.
	Containers func(ctx context.Context, r runner.Running, run func(context.Context, runner.Running) error) error

	node    *Node
	parent  *Run // that of the pod, for a container
	running *runner.Running
	ctx     context.Context // that of the runner
	key     string
	log     *podlog.Handle
	listens chan struct{} // a port has been opened through ListenOnPort
	held    chan struct{}
	started chan struct{}
	closing chan struct{}
	kill    <-chan struct{}
	beside  sync.WaitGroup

	accepted     connections
	repeatsInit  atomic.Bool
	ignoresImage atomic.Bool
	onlyStops    atomic.Bool
	hasPulled    atomic.Bool
	hasRun       atomic.Bool
	since        atomic.Int64 // in Unix seconds
	output       atomic.Pointer[string]
	identity     atomic.Pointer[runner.Identity]
	backend      atomic.Pointer[session.Backend]
	onTake       atomic.Pointer[func()]
	hasExited    atomic.Pointer[func() bool]
	probes       Probes
	pausing      pausing

	ignoresNetwork, bypassesPolicies atomic.Bool

	mu           sync.Mutex
	listening    map[int]bool // by index in Pod.Ports
	listeners    []*listener
	endsWithNode bool
	rotating     bool
	waiting      bool
	exec, attach runner.ExecFunc
	onHold       func()
	runContainer func(context.Context, runner.Running) error
	measure      func() runner.Usage

	resize, resizePod runner.ResizeFunc
}

// Begin sets the Agent, Logger and Log of r, for a call of the runner with ctx. The run keeps r, and takes over the
// log.
func (n *Node) Begin(ctx context.Context, r *runner.Running, log *podlog.Handle) *Run {
	run := &Run{
		node:      n,
		ctx:       ctx,
		running:   r,
		key:       r.Key(),
		log:       log,
		kill:      r.Kill,
		listening: map[int]bool{},
		listens:   make(chan struct{}, 1),
		held:      make(chan struct{}),
		started:   make(chan struct{}),
		closing:   make(chan struct{}),
	}

	run.since.Store(time.Now().Unix())
	r.Agent, r.Logger, r.Log = run, n.Logger, log
	if r.Resumed && log.HasFile() {
		run.startRotating()
	}

	return run
}

// BeginContainer is Node.Begin for one of the containers of this run's pod. Its probes are held.
func (r *Run) BeginContainer(ctx context.Context, container *runner.Running, log *podlog.Handle) *Run {
	run := r.node.Begin(ctx, container, log)
	run.parent, run.RunsOnce = r, r.RunsOnce
	run.HoldProbes()
	return run
}

// RunContainers is behind runner.RunContainers.
func (r *Run) RunContainers(
	ctx context.Context, pod runner.Running, run func(context.Context, runner.Running) error,
) error {
	r.mu.Lock()
	r.runContainer = run
	r.mu.Unlock()
	r.HoldProbes()
	if r.Containers == nil {
		return run(ctx, pod)
	}
	return r.Containers(ctx, pod, run)
}

// ContainerRunner returns what RunContainers was given, or nil.
func (r *Run) ContainerRunner() func(context.Context, runner.Running) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.runContainer
}

// HasContainerRuns reports whether each container gets a run of its own, so that this run stands for none of them.
func (r *Run) HasContainerRuns() bool { return r.ContainerRunner() != nil && r.Containers != nil }

// Since returns the second of Started, or else that of the call of the runner.
func (r *Run) Since() time.Time { return time.Unix(r.since.Load(), 0).UTC() }

// SetTerminationMessage is that of runner.Agent.
func (r *Run) SetTerminationMessage(text string) { r.output.Store(&text) }

// TerminationMessage returns workload.Exit.TerminationMessage, once the end of the run is marked in its log.
func (r *Run) TerminationMessage(failed bool) string {
	const maxBytes, maxLogBytes = 4 << 10, 2 << 10 // as in Kubernetes
	text := *cmp.Or(r.output.Load(), new(string))
	if text == "" && failed && r.Pod().TerminationMessageFromLog {
		text = r.log.EndOfLastRun(maxLogBytes)
	}
	return strings.ToValidUTF8(text[max(len(text)-maxBytes, 0):], "?")
}

// StartsNothing says that the runner is called only to stop what an earlier call may have left.
func (r *Run) StartsNothing() { r.onlyStops.Store(true) }

// IsExit reports whether the runner's result says how the pod has ended. It does not if the run was stopped before its
// start, or has found nothing to stop.
func (r *Run) IsExit(result error) bool {
	hasCode := errors.As(result, new(interface{ ExitCode() int }))
	wasFoundEnded := result == nil && r.output.Load() != nil
	needsNoStart := !chans.IsClosed(r.held) && !r.onlyStops.Load()
	return hasCode || wasFoundEnded || needsNoStart || chans.IsClosed(r.started)
}

// RepeatInit makes later calls of RunContainers begin as after a reboot. It is for a runner that has lost what the init
// containers had prepared, and has stopped the pod's containers.
func (r *Run) RepeatInit() { r.repeatsInit.Store(true) }

// RepeatsInit reports whether RepeatInit was called.
func (r *Run) RepeatsInit() bool { return r.repeatsInit.Load() }

// Running returns what the runner was given, without the run's own fields. Do not modify it.
func (r *Run) Running() *runner.Running { return r.running }

// Pod returns the pod of that.
func (r *Run) Pod() *workload.Pod { return &r.running.Pod }

// End is called once, when the runner has returned. Then the pod's ports are free for the next run, and what they have
// accepted is closed.
func (r *Run) End() {
	r.mu.Lock()
	listeners := r.listeners
	close(r.closing)
	r.mu.Unlock()

	for _, l := range listeners {
		l.Close()
	}

	r.accepted.closeAll()
	r.beside.Wait()
	r.log.Close()
}

// HoldProbes is that of runner.Agent.
func (r *Run) HoldProbes() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !chans.IsClosed(r.held) {
		close(r.held)
		if r.onHold != nil {
			r.onHold()
		}
	}
}

// OnHold sets what is called when Held is closed, unless it is already. That must not call the run.
func (r *Run) OnHold(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.onHold = f
}

// Held is closed once the runner has called HoldProbes.
func (r *Run) Held() <-chan struct{} { return r.held }

// MayYetHoldProbes reports whether the run is new, and its runner has neither held the probes nor offered any call.
func (r *Run) MayYetHoldProbes() bool {
	r.mu.Lock()
	offersCalls := r.attach != nil || r.backend.Load() != nil
	r.mu.Unlock()

	return !offersCalls && !chans.IsClosed(r.held) && !r.IsSettled()
}

// IsStarting reports whether the runner has held the probes back, and has not said since that the pod runs.
func (r *Run) IsStarting() bool { return chans.IsClosed(r.held) && !chans.IsClosed(r.started) }

// Started is that of runner.Agent.
func (r *Run) Started(exec runner.ExecFunc) {
	if r.Containers == nil { // otherwise each container has a run of its own
		r.TellStart()
	}
	r.noteBypass()

	r.mu.Lock()
	defer r.mu.Unlock()

	r.exec = exec
	if !chans.IsClosed(r.started) {
		r.since.Store(time.Now().Unix())
		close(r.started)
	}

	if r.waiting {
		r.waiting = false
		r.OnWaits("")
	}
}

// Waits is that of runner.Agent.
func (r *Run) Waits(message string) {
	r.mu.Lock() // held across the call, so that no message can follow the start
	defer r.mu.Unlock()
	if r.OnWaits != nil && !chans.IsClosed(r.started) {
		r.waiting = true
		r.OnWaits(message)
	}
}

// AttachWith is that of runner.Agent.
func (r *Run) AttachWith(attach runner.ExecFunc) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.attach = attach
}

// EndsWithNode is that of runner.Agent.
func (r *Run) EndsWithNode() {
	if r.parent != nil {
		r.parent.EndsWithNode()
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.endsWithNode = true
}

// MayDetach is false once the runner has said that the pod ends with the node.
func (r *Run) MayDetach() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return !r.endsWithNode
}

// GoneBy is that of runner.Agent.
func (r *Run) GoneBy() time.Time { return r.node.GoneBy() }

// WarnOnce is that of runner.Agent.
func (r *Run) WarnOnce(topic, msg string, args ...any) {
	if _, said := r.node.warned.LoadOrStore(topic, true); !said {
		r.node.Logger.Warn(msg, args...) //nolint:sloglint // the runner's message
	}
}

// ReportMetric is behind runner.Running.ReportMetric.
func (r *Run) ReportMetric(ctx context.Context, p workload.Pod, metric string, value float64) error {
	return r.node.ReportMetric(ctx, p, metric, value)
}

// OpenLog is that of runner.Agent.
func (r *Run) OpenLog() (*os.File, error) {
	f, err := r.log.OpenFile()
	if err == nil {
		r.startRotating()
	}
	return f, err
}

// LogTarget returns where the keeper of containers is to log this run. That is below root, unless root is empty or
// cannot be written: a container must not wait for its shipper's sake.
func (r *Run) LogTarget(root string) (crilog.Target, error) {
	if err := r.log.Publish(root, r.Pod()); err != nil {
		r.node.Logger.Warn("log shippers may not find the log of a container",
			"pod", r.key, "container", r.Pod().MainName(), "error", err)
	}
	return r.log.RecordTarget(r.Pod())
}

func (r *Run) startRotating() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.rotating && !chans.IsClosed(r.closing) {
		r.rotating = true
		r.beside.Go(r.keepRotating)
	}
}

func (r *Run) keepRotating() {
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()

	for more, failing := true, false; more; {
		select {
		case <-ticker.C:
		case <-r.closing: // once more at the end, for a process that lives less than a second
			more = false
		}

		err := r.log.Rotate()
		if err != nil && !failing {
			r.node.Logger.Warn("the log of a pod is not rotated", "pod", r.key, "error", err)
		}

		failing = err != nil
	}
}
