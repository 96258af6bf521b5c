package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/netip"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/scheduler/loop"
)

// candidate is a node's value in the election of the node that schedules and runs the controllers.
type candidate struct {
	Name string         `json:"name"`
	Addr netip.AddrPort `json:"addr"`
}

// leadership is the node's part in that election.
type leadership struct {
	mu       sync.Mutex
	leader   string
	withdraw context.CancelFunc // nil unless the node campaigns
	gone     chan struct{}
	resigned bool
	state    *scheduler.State // nil unless the node schedules
}

// Leader returns the name of the node that schedules and runs the controllers, as far as this one knows, or "". It need not be
// the leader of the store.
func (n *Node) Leader() string {
	n.leadership.mu.Lock()
	defer n.leadership.mu.Unlock()
	return n.leadership.leader
}

func (n *Node) mayLead() bool { return n.Store != nil && !n.parts.WatchOnly && !n.cfg.Learner }

func (l *leadership) setLeader(name string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.leader = name
}

func (l *leadership) setSchedulerState(s *scheduler.State) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.state = s
}

// resign lets another node take over at once.
func (l *leadership) resign(ctx context.Context) {
	l.mu.Lock()
	withdraw, gone := l.withdraw, l.gone
	l.resigned = true
	l.mu.Unlock()
	if withdraw != nil {
		withdraw()
		select {
		case <-gone:
		case <-ctx.Done():
		}
	}
}

func (n *Node) startCampaign(v *clusterView) {
	l := &n.leadership
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.resigned {
		return
	}
	ctx, withdraw := context.WithCancel(n.ctx)
	l.withdraw, l.gone = withdraw, make(chan struct{})
	self, _ := json.Marshal(candidate{n.cfg.Name, n.addr}) // plain fields
	controllers := append([]workload.Controller{&nodeController{node: n, view: v}}, n.cfg.Controllers...)
	if n.parts.Scheduler != nil {
		controllers = append(controllers, schedulerController{n, v})
	}
	lead := func(ctx context.Context, held *raftstore.Held) error {
		return workload.Run(ctx, workload.Config{
			Store: n.Store, Held: held, PodCache: v.pods, Controllers: controllers, Logger: n.log,
			Nodes: clusterparts.Map(v.nodes.Watch, func(i NodeInfo) (scheduler.Node, bool) { return i.ForScheduler(), i.Status.RunsPods }),
		})
	}
	n.loops.Go(func() {
		defer close(l.gone)
		n.repeatLoop(ctx, "leader", func(ctx context.Context) error {
			return n.Store.Lead(ctx, schema.Leader, self, lead, raftstore.HoldTTL(n.timings.lease))
		})
	})
}

// schedulerController connects scheduler/loop to the tables.
type schedulerController struct {
	node *Node
	view *clusterView
}

func (c schedulerController) Run(ctx context.Context, env *workload.Env) (err error) {
	n, v, cfg := c.node, c.view, *c.node.parts.Scheduler
	cfg.Scheduler.Filter = refuseClosedNodes(cfg.Scheduler.Filter)
	if cfg.State, err = scheduler.New(cfg.Scheduler); err != nil { // each term begins with an empty one
		return err
	}
	n.leadership.setSchedulerState(cfg.State)
	defer n.leadership.setSchedulerState(nil)
	rev := n.Store.Revision()
	if err := errors.Join(v.nodes.WaitRevision(ctx, rev), v.claims.WaitRevision(ctx, rev), v.pods.WaitRevision(ctx, rev)); err != nil {
		return err
	}
	// A node that is down is left out, or it would count as an empty domain that a topology spread waits to fill. Its pods are
	// the node controller's business.
	cfg.LostAfter, cfg.ConfirmWithin = 24*time.Hour, cmp.Or(cfg.ConfirmWithin, min(n.timings.lease, 10*time.Second))
	nodes, pods := v.watchNodesBeforePods()
	if cfg.Nodes != nil { // then nobody reads those nodes
		pods = v.pods.Watch
	}
	fillWatch(&cfg.Nodes, clusterparts.Map(nodes, func(i NodeInfo) (scheduler.Node, bool) {
		return markIfClosed(i), i.Status.RunsPods && i.Status.State.HasLease()
	}))
	fillWatch(&cfg.Pods, clusterparts.Map(pods, func(p *workload.Pod) (scheduler.Pod, bool) { return p.ForScheduler(), !p.Finished() }))
	fillWatch(&cfg.Claims, clusterparts.Map(v.claims.Watch, claimForScheduler))
	fillWatch(&cfg.Volumes, clusterparts.Map(v.claims.Watch, volumeForScheduler))
	fillWatch(&cfg.Namespaces, v.namespaces.Watch)
	fillWatch(&cfg.Budgets, env.Allowances)
	fillWatch(&cfg.Quotas, n.Quotas.Watch)
	fillWatch(&cfg.Gangs, n.Gangs.Watch)
	if cfg.Bind == nil {
		cfg.Bind = func(ctx context.Context, to scheduler.Placement) error {
			_, err := env.Pods.Bind(ctx, to, env.Fenced())
			if err != nil {
				c.explainPending(ctx, env, to.Pod, err.Error())
			}
			return err
		}
	}
	if cfg.Evict == nil {
		cfg.Evict = func(ctx context.Context, pod scheduler.PodRef, why string) error {
			return c.evictFromLiveNode(ctx, env, pod.String(), why)
		}
	}
	pending := cfg.Pending
	cfg.Pending = func(pod scheduler.PodRef, why scheduler.Diagnosis) {
		if c.explainPending(ctx, env, pod, why.String()); pending != nil {
			pending(pod, why)
		}
	}
	return loop.Run(ctx, cfg)
}

// labelClosed is on the scheduler's copy of a node that takes no pods. Its taints do not keep away a pod that tolerates all, which
// would wait on a node that is not Up, or be placed and evicted without end on one that is drained.
const labelClosed = "clusterparts.github.io/closed"

func markIfClosed(i NodeInfo) scheduler.Node {
	n := i.ForScheduler()
	if i.Status.State != Up {
		n.Labels[labelClosed] = "not-up"
	} else if i.IsDraining() {
		n.Labels[labelClosed] = "draining"
	}
	return n
}

func refuseClosedNodes(next func(*scheduler.Pod, *scheduler.Node) string) func(*scheduler.Pod, *scheduler.Node) string {
	return func(p *scheduler.Pod, n *scheduler.Node) string {
		switch why := n.Labels[labelClosed]; {
		case why != "" && (why != "draining" || p.DaemonSet == ""):
			return "node(s) were " + why
		case next != nil:
			return next(p, n)
		}
		return ""
	}
}

// validateScheduler finds at Open what the loop would refuse when the node comes to lead, by running it on nothing for no time.
func validateScheduler(cfg loop.Config) error {
	ended, end := context.WithCancel(context.Background())
	end()
	cfg.Nodes, cfg.Pods = clusterparts.Of(scheduler.Node.Key), clusterparts.Of(scheduler.Pod.Key)
	cfg.Namespaces, cfg.Budgets, cfg.Quotas, cfg.Gangs, cfg.Volumes, cfg.Claims, cfg.StorageClasses = nil, nil, nil, nil, nil, nil, nil
	cfg.Provide, cfg.Bind = nil, func(context.Context, scheduler.Placement) error { return nil }
	cfg.Evict = func(context.Context, scheduler.PodRef, string) error { return nil }
	return loop.Run(ended, cfg)
}

func fillWatch[T any](field *clusterparts.Watch[T], w clusterparts.Watch[T]) {
	if *field == nil {
		*field = w
	}
}

func (c schedulerController) evictFromLiveNode(ctx context.Context, env *workload.Env, key, why string) error {
	row, ok := c.view.pods.Get(key)
	if !ok {
		return nil
	}
	if node, _ := c.view.nodes.Get(row.Value.Status.Node); !node.Value.Status.State.HasLease() {
		return nil
	}
	_, err := env.Pods.Evict(ctx, key, why, env.Fenced(), raftstore.If(row.Value.PlacementFence()))
	return err
}

// explainPending puts the reason why a pod has no node into its status. If that fails, the pod only lacks its message.
func (c schedulerController) explainPending(ctx context.Context, env *workload.Env, pod scheduler.PodRef, why string) {
	if row, ok := c.view.pods.Get(pod.String()); ok && row.Value.Status.Node == "" && row.Value.Status.Message != why {
		_, _ = env.Pods.Report(ctx, row.Value, func(s *workload.PodStatus) { s.Message = why }, env.Fenced())
	}
}

// Each claim is bound to a volume of its own, which is on the claim's node once it has one. Pods.Bind has the last word.

func claimForScheduler(c workload.Claim) (scheduler.Claim, bool) {
	return scheduler.Claim{Namespace: c.Namespace, Name: c.Name, Volume: c.Namespace + "." + c.Name}, !c.Status.Deleting
}

func volumeForScheduler(c workload.Claim) (scheduler.Volume, bool) {
	v := scheduler.Volume{Name: c.Namespace + "." + c.Name, Claim: c.Key()}
	if c.Status.Node != "" {
		v.Nodes = []scheduler.NodeTerm{{Labels: []clusterparts.Requirement{
			{Key: clusterparts.LabelHostname, Operator: clusterparts.OpIn, Values: []string{c.Status.Node}},
		}}}
	}
	return v, true
}
