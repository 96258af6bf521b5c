// Package leader has the election of the node that schedules and runs the controllers, and what that node does beside
// package workload's controllers: it places pods (scheduler.go), and looks after nodes that are down or drained
// (nodecontroller.go) or away (away.go). recovery.go says when a worker without a lease counts as down. keeping.go
// and saver.go are for the pods that keep their files.
package leader

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/netip"
	"slices"
	"sync"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/scheduler/loop"
)

// Candidate is a node's value in the election.
type Candidate struct {
	Name string         `json:"name"`
	Addr netip.AddrPort `json:"addr"`
}

// Config is what the election needs of its node.
type Config struct {
	Store       *raftstore.Store
	Self        Candidate
	Timings     timing.Timings
	Controllers []workload.Controller
	Scheduler   *loop.Config // nil: the application places the pods
	Quotas      clusterparts.Watch[scheduler.Quota]
	Gangs       clusterparts.Watch[scheduler.Gang]
	Services    *table.Table[clusterparts.Service]
	Usage       func(context.Context, []*workload.Pod) []workload.Usage
	Session     func(podKey string) *session.Session
	// Network reaches the nodes, and PodNetwork the pods.
	Network, PodNetwork clusterparts.Network
	// KeepsWorkersWaiting reports whether this server is too busy to take all workers that ask. It may be nil.
	KeepsWorkersWaiting func(context.Context) bool
	// LastConditions returns the node conditions that a server has last gossiped. It may be nil.
	LastConditions func(server string) map[string]string
	// Repeat runs a loop again and again until ctx ends, and reports its failures.
	Repeat func(ctx context.Context, name string, loop func(context.Context) error)
	Logger *slog.Logger
}

// Election is a node's part in it. It is safe for concurrent use.
type Election struct {
	cfg Config

	mu       sync.Mutex
	leader   string
	withdraw context.CancelFunc // nil unless the node campaigns
	gone     chan struct{}
	resigned bool
	state    *scheduler.State // nil unless the node schedules
	// awaitPods waits until state has the pods of a revision.
	awaitPods awaitInput
}

// NewElection does no I/O.
func NewElection(cfg Config) *Election { return &Election{cfg: cfg} }

// AddController must precede Campaign.
func (e *Election) AddController(c workload.Controller) {
	e.cfg.Controllers = append(slices.Clip(e.cfg.Controllers), c)
}

// Leader returns the name that Observe has last seen, or "".
func (e *Election) Leader() string {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.leader
}

// SchedulerState returns nil unless the node schedules.
func (e *Election) SchedulerState() *scheduler.State {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.state
}

func (e *Election) forkScheduler() *scheduler.State {
	if s := e.SchedulerState(); s != nil {
		return s.Fork()
	}
	return nil
}

func (e *Election) setSchedulerState(s *scheduler.State) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.state, e.awaitPods = s, nil
}

// Observe follows the election until ctx ends. It calls during for each leader, with a context that ends with its term.
func (e *Election) Observe(ctx context.Context, during func(term context.Context, leader Candidate)) error {
	var wg sync.WaitGroup
	leave := func() {}
	defer func() { leave(); wg.Wait() }()

	for elected, err := range e.cfg.Store.Observe(ctx, schema.Leader) {
		leave()
		wg.Wait()
		if err != nil {
			return err
		}

		var c Candidate
		_ = json.Unmarshal(elected.Value, &c) // without a leader there is no value
		e.mu.Lock()
		e.leader = c.Name
		e.mu.Unlock()

		if c.Name != "" {
			term, cancel := context.WithCancel(ctx)
			leave = cancel
			wg.Go(func() { during(term, c) })
		}
	}

	return nil
}

// Campaign stands for election, and leads when elected, until ctx ends or Resign is called. It is called once.
func (e *Election) Campaign(ctx context.Context, v *view.View) {
	ctx, withdraw := context.WithCancel(ctx)
	defer withdraw()

	gone := make(chan struct{})
	defer close(gone)

	e.mu.Lock()
	resigned := e.resigned
	e.withdraw, e.gone = withdraw, gone
	e.mu.Unlock()

	if resigned {
		return
	}

	self, _ := json.Marshal(e.cfg.Self) // plain fields
	controllers := append([]workload.Controller{
		&nodeController{e.cfg.Timings.Failover, v, e.cfg.KeepsWorkersWaiting, e.cfg.LastConditions},
		&awayController{&e.cfg, v, newProber()},
		resizeController{e, v},
		saver{e.cfg.Session, v, e.cfg.Scheduler},
	}, e.cfg.Controllers...)
	if e.cfg.Scheduler != nil {
		controllers = append(controllers, schedulerController{e, v})
	}

	nodes := labelNoImages(e.cfg.Store, v.Nodes.Watch)
	lead := func(ctx context.Context, held *raftstore.Held) error {
		return workload.Run(ctx, workload.Config{
			ForkScheduler: e.forkScheduler,

			Store:       e.cfg.Store,
			Held:        held,
			PodCache:    v.Pods,
			Controllers: controllers,
			Logger:      e.cfg.Logger,
			Services:    e.cfg.Services,
			Usage:       e.cfg.Usage,
			ExpiryGrace: e.cfg.Timings.Failover / 10,
			Draining: clusterparts.Map(v.Nodes.Watch, func(i state.NodeInfo) (scheduler.Node, bool) {
				return scheduler.Node{Name: i.Name}, i.IsDraining()
			}),
			Nodes: clusterparts.Map(nodes, func(i state.NodeInfo) (scheduler.Node, bool) {
				return i.ForScheduler(), i.Status.RunsPods
			}),
		})
	}

	e.cfg.Repeat(ctx, "leader", func(ctx context.Context) error {
		return e.cfg.Store.Lead(ctx, schema.Leader, self, lead, raftstore.HoldTTL(e.cfg.Timings.Lease))
	})
}

// Resign lets another node take over at once.
func (e *Election) Resign(ctx context.Context) {
	e.mu.Lock()
	withdraw, gone := e.withdraw, e.gone
	e.resigned = true
	e.mu.Unlock()

	if withdraw != nil {
		withdraw()
		select {
		case <-gone:
		case <-ctx.Done():
		}
	}
}
