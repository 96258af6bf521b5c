// Package agent runs the pods that are placed on a node, as a kubelet does. Each pod's key has a reconciler while there
// is something to do. steps.go lists what is done for a pod before it runs.
//
// The agent knows the cluster only through its Config: a watch of its pods, and the few writes of [Reports].
package agent

import (
	"context"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/evictions"
	"github.com/clusterparts/clusterparts/cluster/internal/base/mirror"
	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddisk"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podfiles"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podlog"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podnet"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/podevents"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// Config is what the agent needs of its node.
type Config struct {
	Node    string
	Timings timing.Timings
	// Run and Probe are those of cluster.Config. Describe sets what they get and the agent does not have.
	Run, Probe func(context.Context, runner.Running) error
	Describe   func(*runner.Running)
	Guards     podrun.Guards
	RunsImages bool // the pods with an Image go to a runner of images
	Pretends   bool // cluster.Parts.PretendChecks

	Pods    mirror.Source[*workload.Pod] // those placed on this node
	Reports Reports
	Tell    func(podevents.Event) // does not block; may be nil
	// LeaseEnd returns until when the node is sure that its pods are its own, or the zero time if it is not sure now.
	LeaseEnd func() time.Time
	// WaitSettled waits until the data planes that the start or the stop of a pod concerns have reached a revision.
	WaitSettled func(ctx context.Context, rev uint64, podKey string, stops bool) error

	Network *podnet.Network
	Dial    clusterparts.Network // where probes connect
	Dirs    poddir.Root
	Logs    *podlog.Logs
	Files   *podfiles.Files
	Volumes func(*workload.Pod) map[string]string // as Running.Volumes
	Disks   func() []string                       // as in poddisk.Config
	Logger  *slog.Logger

	// NewNetNS returns the network namespace that an addon makes for a pod, or nil.
	NewNetNS func(context.Context, runner.Running) (*os.File, error)
	// Provision makes the directories of Volumes, or says which has been lost.
	Provision func(*workload.Pod) (lost string, err error)
	// SharedAddrs returns the machine's addresses. It is nil unless pods share them.
	SharedAddrs func() []netip.Addr
	// WriteConditions returns nil once the node's row has the conditions that the node has now.
	WriteConditions func(context.Context) error
	// DiskHasFailed reports whether the node has the condition DiskFailure.
	DiskHasFailed func() bool
	// OthersRunPods reports whether a pod has another node to go to.
	OthersRunPods func() bool
	// Allocatable returns what the node offers to pods, as a scheduler sees it.
	Allocatable func() map[string]int64
	// IsBareManifest is that of package podorigin, on the node's own copy of the store.
	IsBareManifest func(context.Context, *workload.Pod) (bool, error)
}

// Reports are all that the agent writes. Each concerns one placement, and is as the method of workload.Pods with its
// name.
type Reports interface {
	Report(ctx context.Context, p *workload.Pod, change func(*workload.PodStatus)) error
	Release(ctx context.Context, p *workload.Pod, why string) (rev uint64, err error)
	// Evict does nothing if the placement has ended.
	Evict(ctx context.Context, p *workload.Pod, why string) error
	ReportMetric(ctx context.Context, p workload.Pod, metric string, value float64) error
}

// Agent is safe for concurrent use.
type Agent struct {
	cfg       Config
	pods      *mirror.Mirror[*workload.Pod]
	runs      *podrun.Node
	disk      *poddisk.Accounts
	steps     []step
	added     []runner.Step     // the last of those
	addresses *podnet.Addresses // set by Start
	ctx       context.Context   // ends, with ErrNodeClosed, when pods are to detach
	detach    context.CancelCauseFunc
	open      context.Context // ends at Close
	close     context.CancelFunc
	heard     context.Context // ends at GiveUpOnCluster
	giveUp    context.CancelFunc
	wg        sync.WaitGroup // the reconcilers, with what they start

	restarts  atomic.Uint64
	evictions evictions.Counts
	mayBeCopy atomic.Bool            // see StartAsPossibleCopy
	cluster   atomic.Pointer[string] // see SetCluster

	knowsPolicies atomic.Bool // FollowPolicies has been called
	hasBypass     atomic.Bool // a pod has run outside the policies

	unready, halted podChoice // see Halt

	mu          sync.Mutex
	started     bool
	reconcilers map[string]*reconciler
	records     map[string]*workload.Pod // of the pods without a reconciler that have finished or may be running
}

// New reads what an earlier node process has started. The agent does nothing before Start.
func New(cfg Config) (*Agent, error) {
	if err := cfg.Dirs.CheckProcesses(cfg.Logger); err != nil {
		return nil, err
	}

	records, err := cfg.Dirs.Load(cfg.Logger)
	if err != nil {
		return nil, err
	}

	a := &Agent{
		cfg:         cfg,
		pods:        mirror.New(cfg.Pods),
		steps:       ownSteps(),
		reconcilers: map[string]*reconciler{},
		records:     records,
	}

	a.disk = a.newAccounts()
	a.runs = &podrun.Node{
		Tell:         cfg.Tell,
		Disk:         a.disk,
		Network:      cfg.Dial,
		GoneBy:       a.goneBy,
		ReportMetric: cfg.Reports.ReportMetric,
		Logger:       cfg.Logger,
		Guards:       cfg.Guards,
	}

	a.ctx, a.detach = context.WithCancelCause(context.Background())
	a.open, a.close = context.WithCancel(context.Background())
	a.heard, a.giveUp = context.WithCancel(context.Background())
	return a, nil
}

// goneBy leaves half of the time before the pod's replacement as a margin.
func (a *Agent) goneBy() time.Time {
	end := a.cfg.LeaseEnd()
	if end.IsZero() {
		return end
	}
	return end.Add(a.cfg.Timings.Lost / 2)
}

// Follow follows the node's pods until ctx or their watch ends.
func (a *Agent) Follow(ctx context.Context) error { return a.pods.Follow(ctx, a.reconsiderPod) }

// WaitRevision waits until the agent knows its pods up to a revision.
func (a *Agent) WaitRevision(ctx context.Context, rev uint64) error {
	return a.pods.WaitRevision(ctx, rev)
}

// Start is called when the agent has caught up with the cluster. The prefixes of the first call count.
func (a *Agent) Start(prefixes []netip.Prefix) {
	a.startOnce(prefixes, false)
	if a.mayBeCopy.Swap(false) {
		a.ReconsiderAll()
	}
}

// StartAsPossibleCopy is Start for a node that reaches no server, and may have the directory of another machine. The
// pods with workload.Pod.WaitsForNode are neither started nor stopped until Start is called.
func (a *Agent) StartAsPossibleCopy(prefixes []netip.Prefix) { a.startOnce(prefixes, true) }

func (a *Agent) startOnce(prefixes []netip.Prefix, mayBeCopy bool) {
	a.mu.Lock()
	if a.started {
		a.mu.Unlock()
		return
	}

	a.mayBeCopy.Store(mayBeCopy)
	a.started, a.addresses = true, a.cfg.Network.NewAddresses(prefixes)
	a.addresses.IsFixed = a.isFixedHostPort

	keys := slices.Collect(maps.Keys(a.records))
	for key, p := range a.records { // before any new pod can take an address
		if !p.Finished() {
			a.addresses.Reserve(key, p.Status)
			a.addresses.ReserveHostPorts(p)
		}
	}

	for key, row := range a.pods.All() {
		keys = append(keys, key)
		if !row.Value.Finished() {
			a.addresses.Reserve(key, row.Value.Status)
			a.addresses.ReserveHostPorts(row.Value)
		}
	}
	a.mu.Unlock()

	slices.Sort(keys)
	for _, key := range keys {
		a.reconsiderPod(key)
	}
}

// UsesClaim reports whether a pod that is placed here, or may still run here, has a claim. So it does while the agent
// cannot tell.
func (a *Agent) UsesClaim(ctx context.Context, c workload.Claim) bool {
	if a.pods.CatchUp(ctx, 0) != nil {
		return true
	}

	var pods []*workload.Pod
	for _, row := range a.pods.All() {
		pods = append(pods, row.Value)
	}

	a.mu.Lock()
	knows := a.started && a.ctx.Err() == nil
	pods = slices.AppendSeq(pods, maps.Values(a.records))
	reconcilers := slices.Collect(maps.Values(a.reconcilers))
	a.mu.Unlock()

	for _, rc := range reconcilers {
		pods = append(pods, rc.currentPod())
	}

	return !knows || slices.ContainsFunc(pods, func(p *workload.Pod) bool {
		return p != nil && p.Namespace == c.Namespace && slices.Contains(p.Claims, c.Name) && !p.Finished()
	})
}

// reconsiderPod tells a pod's reconciler that its row has changed, and starts one if there is none.
func (a *Agent) reconsiderPod(key string) {
	a.mu.Lock()
	rc := a.reconcilers[key]
	if rc == nil && a.started && a.ctx.Err() == nil {
		rc = newReconciler(a, key, a.records[key])
		a.reconcilers[key] = rc
		delete(a.records, key)
		a.wg.Add(1)
		go rc.begin()
	}
	a.mu.Unlock()

	if row, here := a.pods.Get(key); here && len(row.Value.Volumes) > 0 {
		a.cfg.Files.Relabel(row.Value)
	}

	if rc != nil {
		rc.reconsider()
	}
}

// ReconsiderAll is called when the node has lost or regained its lease.
func (a *Agent) ReconsiderAll() {
	for _, rc := range a.listReconcilers() {
		rc.reconsider()
	}
}

func (a *Agent) listReconcilers() []*reconciler {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Collect(maps.Values(a.reconcilers))
}

// retireReconciler ends a reconciler unless it has work again, and reports whether it did.
func (a *Agent) retireReconciler(rc *reconciler) bool {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.ctx.Err() == nil && rc.hasWork() {
		return false
	}

	delete(a.reconcilers, rc.key)
	if rc.record != nil && (rc.mayRun || rc.record.Finished()) {
		a.records[rc.key] = rc.record
	}

	return true
}
