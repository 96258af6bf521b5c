package cluster

import (
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/service"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// Stats is a snapshot of a node's state and of the counters of all its parts. A part that is left out is nil. Its tags are for
// package prom; they keep free text out of the labels, where each new text would begin a new series.
type Stats struct {
	Name    string
	Leader  string // as Node.Leader returns it
	Leading bool
	Ready   bool   // it has caught up and has its lease
	Waiting string `prom:"-"` // why it is not ready

	Draining     bool // this node is drained, or being drained
	ShuttingDown bool // Shutdown has begun, or Leave is past its drain

	Nodes     map[NodeState]int `prom:"label=state"` // in the cluster
	Braked    int               // nodes that are down and keep their pods, because most nodes are down
	Lagging   int               // on the leader: nodes that are up, but too slow for pods to wait for them
	Pods      int               // in the cluster
	LocalPods int               // placed on this node and not finished
	ReadyPods int               // of those
	Events    uint64
	Warnings  uint64 // events that are warnings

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
}

// Stats returns the node's state. It takes time in proportion to the nodes and to this node's pods.
func (n *Node) Stats() Stats {
	s := Stats{Name: n.cfg.Name, Leader: n.Leader(), Waiting: n.describeWait(), Nodes: map[NodeState]int{}}
	s.Leading, s.Ready = s.Leader == s.Name, s.Waiting == ""
	s.Draining, s.ShuttingDown = n.isDraining(), n.shuttingDown.Load()
	n.events.mu.Lock()
	s.Events, s.Warnings = n.events.total, n.events.warnings
	n.events.mu.Unlock()
	if v := n.view.Load(); v != nil {
		s.Pods, s.Lagging = v.pods.Len(), n.hub.countLagging()
		s.countNodesAndPods(v)
	}
	n.leadership.mu.Lock()
	state := n.leadership.state
	n.leadership.mu.Unlock()
	s.Store, s.Members = statsOf(n.Store, (*raftstore.Store).Stats), statsOf(n.Members, (*membership.Members).Stats)
	s.Scheduler, s.Endpoints = statsOf(state, (*scheduler.State).Stats), statsOf(n.Endpoints, (*service.Tracker).Stats)
	s.Dialer, s.Proxy = statsOf(n.Dialer, (*proxy.Dialer).Stats), statsOf(n.Proxy, (*proxy.Proxy).Stats)
	s.Zone, s.DNS = statsOf(n.Zone, (*dns.Zone).Stats), statsOf(n.DNS, (*dns.Server).Stats)
	s.Policy, s.Enforcer = statsOf(n.Policy, (*netpolicy.Tracker).Stats), statsOf(n.Enforcer, (*netpolicy.Enforcer).Stats)
	return s
}

// isDraining also asks gossip, which knows of the node's own wish before its row does, and without a store.
func (n *Node) isDraining() bool {
	if v := n.view.Load(); v != nil {
		if row, _ := v.nodes.Get(n.cfg.Name); row.Value.IsDraining() {
			return true
		}
	}
	return n.Members != nil && n.Members.Self().Attributes.Draining
}

func (s *Stats) countNodesAndPods(v *clusterView) {
	for _, state := range []NodeState{Starting, Up, Away, Down, Lost} {
		s.Nodes[state] = 0
	}
	for _, row := range v.nodes.All() {
		if state := row.Value.Status.State; state != "" {
			s.Nodes[state]++
		}
		if row.Value.Status.Braked {
			s.Braked++
		}
	}
	for _, row := range v.pods.By(workload.ByNode, s.Name) {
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
