package page

import (
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/usage"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/state"
)

// snapshot has the whole lists at one time. Each query gets its part of them. The pods are too many for that, so each
// query takes its own census.
type snapshot struct {
	*sources
	common   pageState  // without lists
	view     *view.View // may be nil
	unloaded string     // why there is no View, or ""

	nodes    []*pageNode
	largest  map[string]int64 // see largestOffers
	sets     pageList[pageSet]
	services []pageService
	routes   pageList[pageRoute]
	traffic  map[string]usage.Traffic
	volumes  []pageVolume
	events   []state.Event
	reach    pageReach
}

// takeSnapshot leaves out who may reach whom. v may be nil.
func (n *sources) takeSnapshot(v *view.View) *snapshot {
	health := n.Health()
	s := &snapshot{sources: n, view: v, events: n.Events(), common: pageState{
		Time: time.Now().UTC(), Cluster: n.Cluster, Node: n.Node, Network: n.Network.Mode, Leader: n.Leader(),
		Ready: health.Unready == "", Waiting: clipText(health.Unready), CaughtUp: health.Waiting == "",
	}}

	var peers []pagePeer
	if n.Store != nil {
		s.common.Store, peers = describeStore(n.Store)
	}

	s.nodes = n.listNodes(v, peers)
	s.largest = largestOffers(s.nodes)
	if !s.common.CaughtUp {
		s.doubtLeases()
	}
	if health.Stopped == "" {
		s.common.NoQuorum = s.explainLostQuorum()
	}

	if v == nil {
		s.unloaded = n.explainMissingView()
		s.sets, s.routes = unavailableList[pageSet](s.unloaded), unavailableList[pageRoute](s.unloaded)
		return s
	}

	s.sets = n.listSets()
	s.services = n.listServices(v)
	s.routes = n.listRoutes()
	s.volumes = listVolumes(v)

	if len(s.routes.Items) > 0 {
		s.traffic = n.Traffic()
	}

	return s
}

func (s *snapshot) describeState(q query) pageState {
	p := s.common
	if !q.mayListAll(anyResource) {
		p.Store, p.Restricted = nil, true
		p.Leader, p.Waiting, p.NoQuorum = "", "", ""
	}

	if q.kind == "set" {
		q.name = s.resolveSetName(q)
	}

	nodes, matchingNodes := s.chooseNodes(q)
	pods := s.takeCensus(q, nodes)

	p.Pods, p.Load = s.describePods(q, pods)
	p.Events = s.describeEvents(q, pods)
	if q.kind != "" {
		p.Detail = s.describeDetail(q, nodes, pods)
		return p
	}

	p.Nodes = s.describeNodes(q, nodes, matchingNodes, pods)
	p.Sets = s.describeSets(q, pods)
	p.Services = s.describeServices(q)
	p.Volumes = s.describeVolumes(q)
	p.Images = describeImages(q, pods)
	p.Routes, p.Traffic = s.describeRoutes(q)

	p.Reach = s.reach
	if slices.ContainsFunc(reachResources, func(resource string) bool { return !q.mayListAll(resource) }) {
		p.Reach = pageReach{Unavailable: notPermitted, Forbidden: true}
	}

	return p
}
