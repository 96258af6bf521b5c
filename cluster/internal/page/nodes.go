package page

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/view"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/sorting"
	"github.com/clusterparts/clusterparts/membership"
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
	byName := map[string]*pageNode{}
	nodeNamed := func(name string) *pageNode {
		if byName[name] == nil {
			byName[name] = &pageNode{Name: name}
		}
		return byName[name]
	}

	nodeNamed(n.Node).Addr = formatNodeAddr(n.Addr)
	if v != nil {
		for _, row := range v.Nodes.All() {
			nodeNamed(row.Key).addRow(&row.Value)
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

func (s *snapshot) describeNodes(q query) pageList[pageNode] {
	if !q.mayListAll(nodeResource) {
		return forbiddenList[pageNode]()
	}

	matching := slices.Clone(s.nodes)
	for word := range strings.FieldsSeq(strings.ToLower(q.nodeFilter)) {
		matching = slices.DeleteFunc(matching, func(node *pageNode) bool { return !node.matchesWord(word) })
	}

	shown := keepUrgent(matching, maxShownNodes, func(node *pageNode) bool {
		return node.Name == s.Node || node.needsAttention()
	})

	list := newPageList(len(matching), s.fillNodes(q, shown))
	list.Total, list.Filter, list.States = len(s.nodes), q.nodeFilter, map[string]int{}
	for _, node := range s.nodes {
		if node.State != "" {
			list.States[string(node.State)]++
		}
	}

	return list
}

func (node *pageNode) matchesWord(word string) bool {
	return word == "cordoned" && node.Cordoned || strings.EqualFold(string(node.State), word) ||
		strings.Contains(node.Name, word) || strings.Contains(node.Addr, word) ||
		strings.Contains(strings.ToLower(node.Zone), word)
}

// fillNodes returns copies with their pods.
func (s *snapshot) fillNodes(q query, nodes []*pageNode) (items []pageNode) {
	podsOn, showsPods := map[string][]*listedPod{}, q.mayListAll(podResource)
	for _, node := range nodes {
		podsOn[node.Name] = nil
	}

	for i := 0; showsPods && i < len(s.pods); i++ {
		if pods, isShown := podsOn[s.pods[i].node]; isShown {
			podsOn[s.pods[i].node] = append(pods, &s.pods[i])
		}
	}

	for _, node := range nodes {
		item := *node
		item.addPods(podsOn[node.Name], min(maxTilesPerNode, maxShownTiles/len(nodes)))
		if !showsPods {
			// That names pods.
			item.Pods, item.Resources, item.Message = forbiddenList[pageTile](), forbiddenList[pageResource](), ""
		}
		if !q.mayListAll(anyResource) {
			item.Store, item.Gossip, item.Warnings = "", "", nil
		}

		items = append(items, item)
	}

	return items
}

func (node *pageNode) needsAttention() bool {
	return node.State != state.Up && node.State != "" ||
		node.Gossip != "" && node.Gossip != membership.Alive.String() ||
		node.Cordoned || node.Draining || len(node.Conditions)+len(node.Warnings) > 0
}

func (node *pageNode) addRow(i *state.NodeInfo) {
	s := &i.Status
	node.State = s.State
	node.Since = s.Since
	node.Message = clipText(s.Message)
	node.Zone = i.AllLabels()[clusterparts.LabelZone]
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
	return clipDetails(slices.Sorted(maps.Keys(conditions)), func(name string) string {
		return strings.TrimSuffix(name+": "+conditions[name], ": ")
	})
}

// addPods takes the node's pods in the order of listPods.
func (node *pageNode) addPods(pods []*listedPod, maxTiles int) {
	requested, states := map[string]float64{}, map[string]int{}
	var tiles []pageTile
	for _, p := range pods {
		states[p.state]++
		if len(tiles) < maxTiles {
			tiles = append(tiles, pageTile{p.key, p.state})
		}

		p := p.whole()
		if p.Finished() {
			continue
		}

		requested[scheduler.ResourcePods]++
		requested[p.Share.Resource] += float64(p.Share.Milli) / 1000
		for name, amount := range p.Requests {
			requested[name] += float64(amount)
		}
	}

	// A tile keeps its place as its state changes.
	sorting.Func(tiles, func(a, b pageTile) int { return compareNames(a.Key, b.Key) })
	node.Pods = newPageList(len(pods), tiles)
	node.Pods.States = states

	var resources []pageResource
	for _, name := range slices.Sorted(maps.Keys(node.offered)) {
		resources = append(resources, pageResource{name, requested[name], node.offered[name]})
	}
	node.Resources = newPageList(len(resources), keepUrgent(resources, maxShownDetails, func(r pageResource) bool {
		return r.Requested > 0
	}))
}
