// Package poddisk keeps one account of each pod's bytes and inodes: the writable layers, the volumes, the logs, and the
// files that are deleted but open. Limits, evictions and metrics all read it.
//
// Nothing is counted until somebody asks, so a pod without a limit costs an idle node nothing. count.go says what
// belongs to a pod, tally.go when it is counted, and counter.go how. limits.go evicts a pod that is over a limit, once
// audit.go has confirmed that, and quotas.go makes the write fail instead where the file system can.
package poddisk

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"

	"github.com/clusterparts/clusterparts/cluster/internal/base/evictions"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podlog"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
)

// Amount is bytes and inodes.
type Amount = workload.DiskAmount

func add(sum *Amount, more Amount) {
	sum.Bytes += more.Bytes
	sum.Inodes += more.Inodes
}

// Config is what the accounts need of their node.
type Config struct {
	Dirs poddir.Root
	Logs *podlog.Logs
	// Disks returns a directory on each file system on which pods have files.
	Disks  func() []string
	Waived []string // as cluster.Config.Waive
	// Evict kills a pod that is over a limit. It does not wait.
	Evict  func(key string, placement uint64, why evictions.Reason)
	Logger *slog.Logger
}

// Accounts is safe for concurrent use.
type Accounts struct {
	cfg   Config
	life  context.Context
	end   context.CancelFunc
	turns chan struct{} // see takeTurn
	wake  chan struct{} // a pod with limits has come

	mu       sync.Mutex
	counting sync.WaitGroup // added to under mu, while life lasts
	open     map[string]*Account
	limited  map[string]*Account // those with a limit
	spare    map[uint64]Amount   // by device; see Bound
}

// Account is that of one placement of a pod, from before its first run until it has stopped for good. A pod
// that keeps its files then gets another.
type Account struct {
	all        *Accounts
	key        string
	placement  uint64
	runs       func() []*podrun.Run
	containers []container
	main       string // the name of the main container
	volumes    []volume
	limit      int64 // of the whole pod, in bytes; 0: none
	isExempt   bool  // see spareEarlierPod
	hasClaims  bool
	keepsFiles bool
	work       *project

	files, claims tally
	watch         watch

	mu          sync.Mutex
	layers      map[string]layer // by container
	podDir      string           // runner.Layer.PodDir
	leftProject bool             // one of its containers may have
}

type container struct {
	name  string
	limit int64
}

// volume is one that the node has made in the pod's directory.
type volume struct {
	name, dir string
	limit     int64
	isEmpty   bool // an emptyDir
	project   *project
}

type layer struct {
	runner.Layer
	project *project
}

// New starts nothing.
func New(cfg Config) *Accounts {
	all := &Accounts{
		cfg:     cfg,
		turns:   make(chan struct{}, 2),
		wake:    make(chan struct{}, 1),
		open:    map[string]*Account{},
		limited: map[string]*Account{},
		spare:   map[uint64]Amount{},
	}
	all.life, all.end = context.WithCancel(context.Background())
	return all
}

// Close ends the counts that are under way, and waits for them.
func (all *Accounts) Close() {
	all.mu.Lock()
	all.end()
	all.mu.Unlock()

	all.counting.Wait()
}

// Open is called before each run of a pod, once its volumes are there. isIsolated says that the runner mounts them.
// runs returns the present runs of the pod's containers. Calls for one key must not overlap, also with Forget.
func (all *Accounts) Open(r *runner.Running, isIsolated bool, runs func() []*podrun.Run) {
	key := r.Key()
	if known := all.Find(key); known != nil && known.placement == r.Status.Placement && !known.isExempt {
		return
	}

	a := &Account{all: all, key: key, placement: r.Status.Placement, runs: runs, main: r.MainName()}
	a.hasClaims = len(r.Claims) > 0
	a.keepsFiles = r.KeepFiles
	for _, c := range r.AllContainers() {
		a.containers = append(a.containers, container{name: c.Name})
	}

	for _, v := range r.Pod.Volumes {
		dir := r.VolumeDirs[v.Name]
		if isWithin(dir, all.cfg.Dirs.Volumes(key)) && (!v.Memory || !isIsolated) {
			a.volumes = append(a.volumes, volume{name: v.Name, dir: dir, isEmpty: len(v.Files) == 0})
		}
	}

	a.readLimits(r)
	a.setQuotas(r, isIsolated)

	all.mu.Lock()
	defer all.mu.Unlock()

	all.open[key] = a
	if a.hasLimits() && !r.Finished() {
		all.limited[key] = a
		chans.Signal(all.wake)
	}
}

// Forget ends the account of a pod that has stopped for good.
func (all *Accounts) Forget(key string) {
	all.mu.Lock()
	a := all.open[key]
	delete(all.open, key)
	delete(all.limited, key)
	all.mu.Unlock()

	if a != nil {
		a.files.stop()
		a.claims.stop()
	}
}

// Find returns nil for a pod without an account.
func (all *Accounts) Find(key string) *Account {
	all.mu.Lock()
	defer all.mu.Unlock()
	return all.open[key]
}

func (all *Accounts) list() []*Account {
	all.mu.Lock()
	defer all.mu.Unlock()
	return slices.Collect(maps.Values(all.open))
}

// CountLayer is behind runner.Running.CountLayer.
func (all *Accounts) CountLayer(key, container string, l runner.Layer) {
	a := all.Find(key)
	if a == nil { // the run only stops what was left running
		return
	}

	added := layer{Layer: l, project: a.limitLayer(container, l)}
	if !l.KeepsProject {
		a.distrustQuotas()
	}

	defer a.files.expire()

	a.mu.Lock()
	defer a.mu.Unlock()

	if a.layers == nil {
		a.layers = map[string]layer{}
	}
	a.layers[container] = added
	a.podDir = l.PodDir
}
