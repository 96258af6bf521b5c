package page

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
)

type pageNode struct {
	Name     string          `json:"name"`
	State    state.NodeState `json:"state,omitempty"` // empty: it is not among the Nodes, or has never joined
	Since    time.Time       `json:"since,omitzero"`
	Message  string          `json:"message,omitempty"`
	Addr     string          `json:"addr,omitempty"`
	Zone     string          `json:"zone,omitempty"`
	Store    string          `json:"store,omitempty"`  // its role
	Gossip   string          `json:"gossip,omitempty"` // its state, as this node sees it
	Cordoned bool            `json:"cordoned,omitempty"`
	Draining bool            `json:"draining,omitempty"`
	Braked   bool            `json:"braked,omitempty"`
	Worker   bool            `json:"worker,omitempty"`
	RunsPods bool            `json:"runsPods"`

	Taints     []string               `json:"taints,omitempty"`
	Conditions []string               `json:"conditions,omitempty"`
	Warnings   []string               `json:"warnings,omitempty"`
	Resources  pageList[pageResource] `json:"resources"`
	Pods       pageList[pageTile]     `json:"pods"`

	offered map[string]int64
}

// pageResource has the units of scheduler.Resources. A share of a device counts as a fraction.
type pageResource struct {
	Name      string  `json:"name"`
	Requested float64 `json:"requested"`
	Offered   int64   `json:"offered"`
}

type pageTile struct {
	Key   string `json:"key"`
	State string `json:"state"`
}

// listNodes lists whoever the Nodes, the store or gossip know. v may be nil.
func (n *sources) listNodes(v *view.View, peers []pagePeer) []*pageNode {
	size := 0
	if v != nil {
		size = v.Nodes.Len()
	}

	byName := make(map[string]*pageNode, size)
	nodeNamed := func(name string) *pageNode {
		if byName[name] == nil {
			byName[name] = &pageNode{Name: name}
		}
		return byName[name]
	}

	nodeNamed(n.Node).Addr = formatNodeAddr(n.Addr)
	if v != nil {
		for name, info := range table.Scan(v.Nodes) {
			nodeNamed(name).addRow(&info)
		}
	}

	for _, p := range peers {
		node := nodeNamed(p.Name)
		node.Store, node.Addr = p.Role, cmp.Or(node.Addr, p.Addr)
	}

	if n.Members != nil {
		for _, m := range n.Members.All() {
			if m.State != membership.Left || byName[m.Name] != nil {
				nodeNamed(m.Name).addMember(&m)
			}
		}
	}

	return slices.SortedFunc(maps.Values(byName), func(a, b *pageNode) int { return compareNames(a.Name, b.Name) })
}

// chooseNodes returns the nodes that a query shows, and how many pass its filter.
func (s *snapshot) chooseNodes(q query) (shown []*pageNode, matches int) {
	if !q.mayListAll(nodeResource) || q.kind != "" && q.kind != "node" {
		return nil, 0
	}

	words := splitFilter(q.nodeFilter)
	matching := keepIf(s.nodes, func(node **pageNode) bool {
		if q.kind == "node" {
			return (*node).Name == q.name
		}
		return s.matchesNode(q, *node, words)
	})

	isUrgent := func(node *pageNode) bool { return node.Name == s.Node || node.needsAttention() }
	return keepUrgent(matching, maxShownNodes, isUrgent), len(matching)
}

// describeNodes takes the results of chooseNodes.
func (s *snapshot) describeNodes(q query, shown []*pageNode, matches int, c *census) pageList[pageNode] {
	if !q.mayListAll(nodeResource) {
		return forbiddenList[pageNode]()
	}

	list := newPageList(matches, fillNodes(q, shown, c))
	list.Total, list.Filter = len(s.nodes), q.nodeFilter
	list.States, list.Troubled = map[string]int{}, map[string]int{}
	for _, node := range s.nodes {
		if node.State != "" {
			list.States[string(node.State)]++
		}
		if visible := node.visibleTo(q); visible.isTroubled() {
			list.Troubled[string(cmp.Or(node.State, nodeUnknown))]++ // one that only gossip knows has no state
		}
	}

	return list
}

// fillNodes returns copies with their pods.
func fillNodes(q query, nodes []*pageNode, c *census) (items []pageNode) {
	for _, node := range nodes {
		item := node.visibleTo(q)
		if q.mayListAll(podResource) {
			item.addPods(c.nodes[node.Name])
		} else {
			item.Pods, item.Resources = forbiddenList[pageTile](), forbiddenList[pageResource]()
		}

		items = append(items, item)
	}

	return items
}

// visibleTo returns a copy without what the viewer's roles hide.
func (node *pageNode) visibleTo(q query) pageNode {
	visible := *node
	if !q.mayListAll(podResource) {
		visible.Message, visible.offered = "", nil // the message names pods
	}
	if !q.mayListAll(anyResource) {
		visible.Store, visible.Gossip, visible.Warnings = "", "", nil
	}
	return visible
}

func (node *pageNode) needsAttention() bool {
	return node.State != state.Up && node.State != "" || node.Cordoned || node.Draining || node.isTroubled()
}

// isTroubled reports whether something is wrong that the node's state does not tell.
func (node *pageNode) isTroubled() bool {
	return node.Gossip != "" && node.Gossip != membership.Alive.String() || len(node.Conditions)+len(node.Warnings) > 0
}

func (node *pageNode) addRow(i *state.NodeInfo) {
	s := &i.Status
	node.State = s.State
	node.Since = s.Since
	node.Message = clipText(s.Message)
	node.Zone = cmp.Or(i.Labels[clusterparts.LabelZone], s.Labels[clusterparts.LabelZone])
	node.Cordoned = i.Cordoned || s.Cordoned
	node.Draining = i.IsDraining()
	node.Braked = s.Braked
	node.RunsPods = s.RunsPods
	node.Taints = clipDetails(slices.Concat(i.Taints, s.Taints), scheduler.Taint.String)
	node.Conditions = formatConditions(s.Conditions)
	node.Warnings, node.Worker = formatConditions(s.Warnings), s.Worker

	node.offered = s.Resources
	if s.Addr.IsValid() {
		node.Addr = formatNodeAddr(s.Addr)
	}
}

// formatNodeAddr leaves out the port of a worker, which has none.
func formatNodeAddr(addr netip.AddrPort) string {
	switch {
	case !addr.IsValid():
		return ""
	case addr.Port() == 0:
		return addr.Addr().String()
	}
	return addr.String()
}

// addMember takes a node's attributes from gossip only if it has written no row.
func (node *pageNode) addMember(m *membership.Member) {
	node.Gossip = m.State.String()
	if node.Addr == "" && m.Addr.IsValid() {
		node.Addr = m.Addr.String()
	}
	if a := &m.Attributes; node.State == "" {
		node.Zone, node.Conditions = cmp.Or(node.Zone, a.Labels[clusterparts.LabelZone]), formatConditions(a.Conditions)
		node.Cordoned, node.Draining = node.Cordoned || a.Cordoned, node.Draining || a.Draining
	}
}

func formatConditions(conditions map[string]string) []string {
	if len(conditions) == 0 { // as for most nodes, which then cost no allocation
		return nil
	}

	return clipDetails(slices.Sorted(maps.Keys(conditions)), func(name string) string {
		return strings.TrimSuffix(name+": "+conditions[name], ": ")
	})
}

// nodePods is what a census counts for one node.
type nodePods struct {
	states    stateCounts
	tiles     firstPods
	requested map[string]float64
}

func newNodePods(maxTiles int) *nodePods {
	return &nodePods{tiles: firstPods{limit: maxTiles}, requested: map[string]float64{}}
}

func (n *nodePods) addPod(p *listedPod) {
	n.states[p.state]++
	n.tiles.offer(p.podRef)
	if (p.state == podFailed || p.state == podSucceeded) && !p.pod.HoldsFiles() {
		return
	}

	n.requested[scheduler.ResourcePods]++
	if p.pod.Status.Room != "" {
		n.requested["ephemeral-storage"] += float64(p.pod.Requests["ephemeral-storage"])
		return
	}

	n.requested[p.pod.Share.Resource] += float64(p.pod.Share.Milli) / 1000
	for name, amount := range p.pod.Requests {
		n.requested[name] += float64(amount)
	}
}

func (node *pageNode) addPods(pods *nodePods) {
	var tiles []pageTile
	for _, p := range pods.tiles.sorted() {
		tiles = append(tiles, pageTile{p.key, p.state.String()})
	}

	// A tile keeps its place as its state changes.
	slices.SortFunc(tiles, func(a, b pageTile) int { return compareNames(a.Key, b.Key) })
	total, states := pods.states.summarize()
	node.Pods = newPageList(total, tiles)
	node.Pods.States = states

	var resources []pageResource
	for _, name := range slices.Sorted(maps.Keys(node.offered)) {
		resources = append(resources, pageResource{name, pods.requested[name], node.offered[name]})
	}
	node.Resources = newPageList(len(resources), keepUrgent(resources, maxShownDetails, func(r pageResource) bool {
		return r.Requested > 0
	}))
}
