package cluster

import (
	"context"
	"encoding/json"
	"iter"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/service"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// Stats is a snapshot of a node's state and of the counters of all its parts. The field of a part that is left out is
// nil. The struct tags are for package prom: they keep free text out of the labels, where each new text would begin a
// new series.
type Stats struct {
	Name    string
	Leader  string // as Node.Leader returns it
	Leading bool
	Ready   bool   // the node has caught up and has its lease
	Waiting string `prom:"-"` // why the node is not ready

	Draining     bool // this node is drained, or being drained
	ShuttingDown bool // Shutdown has begun, or Leave is past its drain

	Nodes     map[state.NodeState]int `prom:"label=state"` // in the cluster
	Braked    int                     // nodes that are down and keep their pods, because most nodes are down
	Lagging   int                     // on the leader: nodes that are up, but too slow for pods to wait for them
	Pods      int                     // in the cluster
	LocalPods int                     // placed on this node and not finished
	ReadyPods int                     // local pods that are ready
	Events    uint64
	Warnings  uint64 // events that are warnings

	Restarts  uint64 // restarts of pods on this node
	Evictions uint64 // evictions of pods from this node, for lack of room or for a limit on disk
	Room      *Room  // as last measured; nil without Parts.Pressure

	Workers        int          // workers that are connected to this server
	LaggingWorkers int          // workers of this server that are too slow for pods to wait for them
	Worker         *WorkerStats // nil on a server. A worker counts only the nodes and pods in its share, and no sets

	// Sets has all sets except Jobs and CronJobs, by their keys in the tables Sets and Manifests. The sets of the
	// application's own controllers appear under their keys in the store.
	Sets map[string]SetStats `prom:"label=set"`
	// Troubles says, for each node condition that a node can detect, whether this node has the condition.
	Troubles map[string]bool `prom:"label=trouble"`
	// TroubleReasons has the reason for each of the Troubles that the node has, also while its row cannot be written.
	TroubleReasons map[string]string `prom:"-"`
	// CertificateExpiry is when the node's certificate or the certificate of its CA expires, whichever is first.
	// CertificateExpiry is nil without Config.TLS.
	CertificateExpiry *time.Time

	Store     *raftstore.Stats `prom:"omit=Waiting"`
	Members   *membership.Stats
	Scheduler *scheduler.Stats // only while the node leads
	Endpoints *service.TrackerStats
	Dialer    *proxy.DialerStats
	Proxy     *proxy.Stats
	Zone      *dns.ZoneStats
	DNS       *dns.Stats
	Policy    *netpolicy.TrackerStats
	Enforcer  *netpolicy.Stats `prom:"omit=HostWarnings"`

	Addons map[string]any `prom:"-"` // what each Attachment.Stats returns, by the addon's name
}

// Stats returns the node's state. The call takes time in proportion to the number of nodes, of sets, and of this node's
// pods.
func (n *Node) Stats() Stats { return n.wiring.stats() }

func (w *wiring) stats() Stats {
	s := Stats{
		Name:         w.cfg.Name,
		Leader:       w.Leader(),
		Waiting:      w.describeWait(),
		Draining:     w.isDraining(),
		ShuttingDown: w.shuttingDown.Load(),
		Nodes:        map[state.NodeState]int{},
		Troubles:     w.conditions.Present(),

		Store:     statsOf(w.Store, (*raftstore.Store).Stats),
		Members:   statsOf(w.Members, (*membership.Members).Stats),
		Endpoints: statsOf(w.Endpoints, (*service.Tracker).Stats),
		Dialer:    statsOf(w.Dialer, (*proxy.Dialer).Stats),
		Proxy:     statsOf(w.Proxy, (*proxy.Proxy).Stats),
		Zone:      statsOf(w.Zone, (*dns.Zone).Stats),
		DNS:       statsOf(w.DNS, (*dns.Server).Stats),
		Policy:    statsOf(w.Policy, (*netpolicy.Tracker).Stats),
		Enforcer:  statsOf(w.Enforcer, (*netpolicy.Enforcer).Stats),
	}

	s.Leading = s.Leader == s.Name
	s.Ready = s.Waiting == ""
	s.TroubleReasons = w.conditions.Reasons()
	s.Events, s.Warnings = w.events.Counts()

	if w.agent != nil {
		s.Restarts, s.Evictions = w.agent.Counts()
	}
	if w.pressure != nil {
		s.Room = new(Room(w.pressure.Room()))
	}

	if v := w.caches.Load(); v != nil {
		s.Pods = v.Pods.Len()
		countNodesAndPods(&s, v)
	}

	w.role.addStats(&s)

	for _, a := range w.attachedAddons() {
		if a.Stats == nil {
			continue
		}
		if s.Addons == nil {
			s.Addons = map[string]any{}
		}
		s.Addons[a.name] = a.Stats()
	}

	return s
}

// isDraining also asks gossip, which knows of the node's own wish before its row does, and without a store.
func (w *wiring) isDraining() bool {
	if v := w.caches.Load(); v != nil {
		if row, _ := v.Nodes.Get(w.cfg.Name); row.Value.IsDraining() {
			return true
		}
	}
	return w.ownAttributes().Draining
}

// countNodesAndPods is no method, since each importer would compile the view's caches for its signature.
func countNodesAndPods(s *Stats, v *view.View) {
	for _, state := range []state.NodeState{Starting, Up, Away, Down, Lost} {
		s.Nodes[state] = 0
	}

	for _, row := range v.Nodes.All() {
		if state := row.Value.Status.State; state != "" {
			s.Nodes[state]++
		}
		if row.Value.Status.Braked {
			s.Braked++
		}
	}

	for _, row := range v.Pods.By(workload.ByNode, s.Name) {
		if !row.Value.Finished() {
			s.LocalPods++
		}
		if row.Value.Status.Ready {
			s.ReadyPods++
		}
	}
}

func statsOf[Part, S any](part *Part, stats func(*Part) S) *S {
	if part == nil {
		return nil
	}
	return new(stats(part))
}

// Events returns the latest events since Open, at most 1,000, the oldest first.
func (n *Node) Events() []Event { return n.wiring.latestEvents() }

// WatchEvents yields the events that [Node.Events] returns, and then each later event. A receiver that is more than
// 1,000 events behind misses some, and does not delay the node. The last pair has an error: ctx's error, or the reason
// why the node stopped.
func (n *Node) WatchEvents(ctx context.Context) iter.Seq2[Event, error] {
	return func(yield func(Event, error) bool) {
		if err := n.wiring.followEvents(ctx, func(e Event) bool { return yield(e, nil) }); err != nil {
			yield(Event{}, err)
		}
	}
}

func (w *wiring) followEvents(ctx context.Context, yield func(Event) bool) error {
	ctx, cancel := w.untilStopped(ctx)
	defer cancel()
	return w.events.Follow(ctx, yield)
}

func (w *wiring) latestEvents() []Event { return w.events.Latest() }

// SetStats counts the pods of one set.
type SetStats struct {
	Wanted   int // in the cluster, as workload.Status.Replicas
	Ready    int // in the cluster
	Restarts int // the sum of PodStatus.Restarts over its pods on this node
	Taken    int // in the cluster, as workload.Status.Taken
}

// statusCounts is what Stats needs of one version of a workload.Status.
type statusCounts struct {
	Kind                   workload.Kind
	Replicas, Ready, Taken int

	revision raftstore.Revision
}

// setCounter decodes a status again only when it has changed. It is safe for concurrent use.
type setCounter struct {
	mu   sync.Mutex
	last map[string]statusCounts // by the store's key
}

// countSets reads the local replica, since only the node that leads has a cache of the statuses. Jobs are left out:
// they want no number of ready pods, and each would begin new series.
func (c *setCounter) countSets(
	ctx context.Context, store *raftstore.Store, v *view.View, node string,
) map[string]SetStats {
	restarts := map[string]int{}
	for _, row := range v.Pods.By(workload.ByNode, node) {
		restarts[row.Value.Owner] += row.Value.Status.Restarts
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	sets, before := map[string]SetStats{}, c.last
	c.last = make(map[string]statusCounts, len(before))
	for kv, err := range store.Range(ctx, raftstore.Range{Prefix: schema.Statuses}, raftstore.Local()) {
		s := before[kv.Key]
		if err == nil && s.revision != kv.Mod {
			s = statusCounts{revision: kv.Mod}
			err = json.Unmarshal(kv.Value, &s)
		}

		if err != nil {
			continue
		}

		c.last[kv.Key] = s
		if s.Kind == workload.Job || s.Kind == workload.CronJob {
			continue
		}

		owner := kv.Key[len(schema.Statuses):]
		name := strings.TrimPrefix(strings.TrimPrefix(owner, workload.Prefix+"sets/"), workload.Prefix+"manifests/")
		sets[strings.ToValidUTF8(name, "?")] = SetStats{
			Wanted:   s.Replicas,
			Ready:    s.Ready,
			Taken:    s.Taken,
			Restarts: restarts[owner],
		}
	}

	return sets
}
