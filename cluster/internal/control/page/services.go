package page

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

type pageService struct {
	Key          string                   `json:"key"`
	Type         clusterparts.ServiceType `json:"type"`
	Headless     bool                     `json:"headless,omitempty"`
	ExternalName string                   `json:"externalName,omitempty"`
	Addrs        []string                 `json:"addrs,omitempty"`
	Ports        []string                 `json:"ports,omitempty"`
	// nil: this node does not know them, or it is an alias.
	Endpoints *pageEndpoints `json:"endpoints,omitempty"`
	// Why this node does not serve it, or not all of its connections.
	Problem string `json:"problem,omitempty"`
}

// pageEndpoints counts those of the family that has more, so that a pod with two addresses counts once.
type pageEndpoints struct {
	Total int      `json:"total"`
	Ready int      `json:"ready"`
	Addrs []string `json:"addrs,omitempty"` // of the ready ones
	// Unready has the addresses of the others, with their pods.
	Unready []string `json:"unready,omitempty"`

	slices []*clusterparts.EndpointSlice
	ipv6   bool
}

func (n *sources) listServices(v *view.View) []pageService {
	tracked := map[string][]*clusterparts.EndpointSlice{}
	if synced, _ := n.Loaded(); synced && n.Endpoints != nil { // otherwise the watch would wait
		for ev, err := range n.Endpoints.Watch(n.ctx) {
			if err != nil || ev.Op == clusterparts.Synced {
				break
			}
			if ev.Op == clusterparts.Put {
				tracked[ev.Key] = ev.Value.Slices
			}
		}
	}

	var unserved map[string]string
	var unreachable []string
	if n.Endpoints != nil {
		unserved, unreachable = n.UnservedServices(), n.UnreachableNodes()
	}

	all := make([]pageService, 0, v.Services.Len())
	for key, s := range table.Scan(v.Services) {
		item := pageService{
			Key:          key,
			Type:         s.EffectiveType(),
			Headless:     s.Headless,
			ExternalName: s.ExternalName,
			Ports:        clipDetails(s.Ports, formatServicePort),
			Addrs:        clipDetails(slices.Concat(s.VIPs, s.LoadBalancerIPs, s.ExternalIPs), netip.Addr.String),
		}
		if endpoints, ok := tracked[key]; ok && s.ExternalName == "" {
			item.Endpoints = countEndpoints(endpoints)
		}

		item.Problem = clipText(cmp.Or(unserved[key], describeUnreachable(tracked[key], unreachable)))
		all = append(all, item)
	}

	slices.SortFunc(all, func(a, b pageService) int { return strings.Compare(a.Key, b.Key) })
	return all
}

func (s *snapshot) describeServices(q query) pageList[pageService] {
	if !q.mayList(serviceResource) {
		return forbiddenList[pageService]()
	} else if s.unloaded != "" {
		return unavailableList[pageService](s.unloaded)
	}

	all, states := keepIf(s.services, func(item *pageService) bool { return q.covers(item.Key) }), map[string]int{}
	for i := range all {
		item := &all[i]
		if !q.mayList(endpointResource) {
			item.Endpoints = nil
		}
		if !q.mayListAll(anyResource) { // it may name nodes, and other services
			item.Problem = ""
		}

		if item.isUnserved() {
			states["Unserved"]++
		} else if item.Endpoints != nil {
			states["Served"]++
		}
	}

	list := newPageList(len(all), keepUrgent(all, maxShownServices, pageService.isUnserved))
	list.States = states
	for i := range list.Items {
		if item := &list.Items[i]; item.Endpoints != nil {
			item.Endpoints = item.Endpoints.withAddrs(maxShownAddrs / len(list.Items))
		}
	}

	return list
}

func (s pageService) isUnserved() bool {
	return s.Problem != "" || s.Endpoints != nil && s.Endpoints.Ready == 0
}

// describeUnreachable names the first of the nodes that has a ready endpoint, or returns "".
func describeUnreachable(all []*clusterparts.EndpointSlice, nodes []string) string {
	for _, node := range nodes {
		for _, slice := range all {
			if slices.ContainsFunc(slice.Endpoints, func(e clusterparts.Endpoint) bool {
				return e.Ready && e.Node == node
			}) {
				return "its endpoints on " + node + " cannot be reached from this node"
			}
		}
	}

	return ""
}

func formatServicePort(p clusterparts.ServicePort) string {
	text := fmt.Sprintf("%d/%s", p.Port, cmp.Or(p.Protocol, clusterparts.TCP))
	if p.Name != "" {
		text = p.Name + " " + text
	}
	if p.NodePort != 0 {
		text += fmt.Sprintf(" (node port %d)", p.NodePort)
	}
	return text
}

func countEndpoints(all []*clusterparts.EndpointSlice) *pageEndpoints {
	most, ofIPv6 := countFamily(all, false), countFamily(all, true)
	if ofIPv6.Total > most.Total {
		most = ofIPv6
	}
	return &most
}

func countFamily(all []*clusterparts.EndpointSlice, ipv6 bool) pageEndpoints {
	count := pageEndpoints{slices: all, ipv6: ipv6}
	for e := range count.eachEndpoint {
		count.Total++
		if e.Ready {
			count.Ready++
		}
	}
	return count
}

func (p *pageEndpoints) eachEndpoint(yield func(*clusterparts.Endpoint) bool) {
	for _, slice := range p.slices {
		for i := 0; i < len(slice.Endpoints) && slice.IPv6 == p.ipv6; i++ {
			if !yield(&slice.Endpoints[i]) {
				return
			}
		}
	}
}

// withAddrs returns a copy that lists at most limit addresses, and counts the rest.
func (p *pageEndpoints) withAddrs(limit int) *pageEndpoints {
	listed := *p
	unreadyLimit := min(p.Total-p.Ready, maxShownDetails, limit/2)
	for e := range p.eachEndpoint {
		switch {
		case e.Ready && len(listed.Addrs) < limit-unreadyLimit:
			listed.Addrs = append(listed.Addrs, e.Addr.String())
		case !e.Ready && len(listed.Unready) < unreadyLimit:
			listed.Unready = append(listed.Unready, describeEndpoint(e))
		}
	}

	if rest := p.Total - p.Ready - len(listed.Unready); rest > 0 {
		listed.Unready = append(listed.Unready, fmt.Sprintf("and %d more", rest))
	}

	if rest := p.Ready - len(listed.Addrs); rest > 0 {
		listed.Addrs = append(listed.Addrs, fmt.Sprintf("and %d more", rest))
	}

	return &listed
}

func describeEndpoint(e *clusterparts.Endpoint) string {
	if e.Pod == "" {
		return e.Addr.String()
	}
	return fmt.Sprintf("%v (%s)", e.Addr, clipText(e.Pod))
}
