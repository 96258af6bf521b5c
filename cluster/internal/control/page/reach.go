package page

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// pageReach says who may reach whom.
type pageReach struct {
	Policies    int    `json:"policies"`
	Enforced    string `json:"enforced,omitempty"`    // on this node: kernel, userspace or no
	Enforcement string `json:"enforcement,omitempty"` // the same for people
	Warnings    string `json:"warnings,omitempty"`    // what the host lacks for the rules to work
	Unavailable string `json:"unavailable,omitempty"` // why there is no table
	Forbidden   bool   `json:"forbidden,omitempty"`

	// When the table was computed, if policies or pods have changed since.
	Outdated time.Time    `json:"outdated,omitzero"`
	Groups   []pageGroup  `json:"groups,omitempty"`
	Omitted  int          `json:"omitted"`           // groups
	Cells    [][]pageCell `json:"cells,omitempty"`   // by source and destination, as indexes of Groups
	Denials  []string     `json:"denials,omitempty"` // each names a direction, and the policies that deny
}

// pageGroup is the pods and other addresses that the policies treat alike.
type pageGroup struct {
	Names []string `json:"names"` // of sets, single pods and address ranges
	Pods  int      `json:"pods"`

	samples []sampleEnd // its members are treated alike, but each may have policies of its own
}

type pageCell struct {
	Allows   string   `json:"allows"` // all, some or none of the ports; empty where policies have no say
	Ports    []string `json:"ports,omitempty"`
	DeniedBy []int    `json:"deniedBy,omitempty"` // why the other ports are denied, as indexes of Denials
}

// maxMatrixEnds bounds the cost of a matrix, which is quadratic in the ends that the policies can tell apart.
const maxMatrixEnds = 1000

// maxMatrixPods bounds the memory of a matrix, which names each of its pods several times.
const maxMatrixPods = 10_000

// reachCache keeps the table for as long as the policies and their pods stay the same. With many pods it costs more
// than the rest of a state, so it is renewed less often.
type reachCache struct {
	policies *netpolicy.Policies
	computed time.Time
	expires  time.Time
	table    pageReach
}

func (c *reachCache) describeReach(n *sources, v *view.View) (r pageReach) {
	if v == nil {
		return pageReach{Unavailable: n.explainMissingView()}
	}

	switch _, synced := n.Loaded(); {
	case n.Network.Mode == state.SharedAddress:
		r.Unavailable = "Every pod may reach every pod."
	case n.Policy == nil:
		r.Unavailable = "This node does not track the policies."
	case !synced:
		r.Unavailable = "This node has not loaded the policies."
	default:
		r = c.refreshTable(n, v)
	}

	r.Policies = v.Policies.Len() + v.ClusterPolicies.Len()
	r.Enforced, r.Enforcement = n.describeEnforcement()
	if n.Enforcer != nil {
		r.Warnings = clipText(n.Enforcer.Stats().HostWarnings)
	}

	return r
}

func (c *reachCache) refreshTable(n *sources, v *view.View) pageReach {
	switch p, began := n.Policy.Policies(), time.Now(); {
	case p == c.policies:
	case began.Before(c.expires):
		old := c.table
		old.Outdated = c.computed.UTC()
		return old
	default:
		c.policies, c.computed, c.table = p, began, n.tabulatePolicies(v, p)
		c.expires = time.Now().Add(2 * pausePerWork * time.Since(began))
	}

	return c.table
}

func (n *sources) describeEnforcement() (how, text string) {
	var checked []string // in user space
	if n.Network.Mode == state.Loopback {
		checked = append(checked, "through Running.Network")
	}
	if n.ProxyChecks {
		checked = append(checked, "to a service's address")
	}

	switch {
	case n.Network.Mode == state.SharedAddress:
		return "no", "Pods share their node's address, so policies cannot tell them apart, and are refused."
	case n.Enforcer != nil && n.DryRun:
		return "no", "A dry run: this node's kernel counts the packets that the policies deny, and lets them pass."
	case n.Enforcer != nil && n.Network.Mode == state.Namespaces:
		return "kernel",
			"nftables rules on this node filter the packets of its pods. A node always reaches its own pods."
	case n.Policy == nil || len(checked) == 0:
		return "no", "This node does not enforce the policies."
	}

	return "userspace", "This node checks connections " + strings.Join(checked, " and ") +
		". A process that dials a pod's address by itself gets around that."
}

func (n *sources) tabulatePolicies(v *view.View, p *netpolicy.Policies) (r pageReach) {
	stats := n.Policy.Stats()
	if max(stats.Identities, min(stats.Pods, stats.Identities*stats.Classes)) > maxMatrixEnds {
		return pageReach{
			Unavailable: "The policies tell too many kinds of pods apart for a table.",
		}
	}

	if stats.Pods > maxMatrixPods {
		return pageReach{Unavailable: "The cluster has too many pods for a table."}
	}

	matrix := p.Matrix()
	var indexed struct { // only the JSON form says which groups a flow joins
		Flows []struct {
			From, To []int
			Ports    []string
			Family   int
		}
	}

	data, err := matrix.MarshalJSON()
	if err == nil {
		err = json.Unmarshal(data, &indexed)
	}
	if err != nil {
		return pageReach{Unavailable: clipText(err.Error())}
	}

	groups, place := n.nameGroups(v, matrix.Groups)
	if !slices.ContainsFunc(groups, func(g pageGroup) bool { return g.Pods > 0 }) {
		return pageReach{Unavailable: "No pod has an address."}
	}

	r.Groups, r.Omitted = groups[:min(len(groups), maxShownGroups)], max(len(groups)-maxShownGroups, 0)
	allowed := map[[2]int][]string{}
	for _, flows := range indexed.Flows {
		ports := formatFlowPorts(flows.Ports, flows.Family)
		isHidden := func(group int) bool { return place[group] < 0 || place[group] >= len(r.Groups) }
		destinations := slices.DeleteFunc(flows.To, isHidden)
		for _, from := range slices.DeleteFunc(flows.From, isHidden) {
			for _, to := range destinations {
				pair := [2]int{place[from], place[to]}
				allowed[pair] = append(allowed[pair], ports...)
			}
		}
	}

	for i, from := range r.Groups {
		row := make([]pageCell, len(r.Groups))
		for k, to := range r.Groups {
			switch ports := allowed[[2]int{i, k}]; {
			case from.Pods+to.Pods == 0 || i == k && to.Pods == 1 && len(to.Names) == 1: // no pod, or one and itself
			case len(ports) == 0:
				row[k] = pageCell{Allows: "none", DeniedBy: r.noteDenials(findDenials(p, from, to, nil))}
			case slices.Contains(ports, everyPort):
				row[k].Allows = "all"
			default:
				row[k] = pageCell{Allows: "some", Ports: clipDetails(ports, clipText)}
				row[k].DeniedBy = r.noteDenials(findDenials(p, from, to, ports))
			}
		}

		r.Cells = append(r.Cells, row)
	}

	return r
}

const everyPort = "every port"

func formatFlowPorts(ports []string, family int) []string {
	if slices.Equal(ports, []string{"TCP", "UDP", "SCTP", "other"}) {
		ports = []string{everyPort}
	}
	for i := 0; family != 0 && i < len(ports); i++ {
		ports[i] += fmt.Sprintf(" (IPv%d)", family)
	}
	return ports
}

// nameGroups names pods by their sets. place has the index in groups for each of all, or -1 for addresses of a family
// that no pod has.
func (n *sources) nameGroups(v *view.View, all []netpolicy.Ends) (groups []pageGroup, place []int) {
	setOf := findSetsOfPods(v, all)
	members, setSizes := make([]map[string][]string, len(all)), map[string]int{}
	for i, ends := range all {
		members[i] = map[string][]string{}
		for _, key := range ends.Pods() {
			set := cmp.Or(setOf[key], key)
			members[i][set] = append(members[i][set], key)
			setSizes[set]++
		}
	}

	for i, ends := range all {
		var names []string
		var samples []sampleEnd
		pods := 0
		for _, set := range slices.Sorted(maps.Keys(members[i])) {
			keys := members[i][set]
			pods += len(keys)
			if len(samples) < maxShownDetails && len(groups) < maxShownGroups {
				samples = append(samples, samplePods(v, keys))
			}

			switch len(keys) {
			case setSizes[set]:
				names = append(names, set)
			case 1:
				names = append(names, keys[0])
			default:
				names = append(names, fmt.Sprintf("%s (%d of %d)", set, len(keys), setSizes[set]))
			}
		}

		names = append(names, n.nameAddresses(ends.Addresses())...)
		if len(names) == 0 {
			place = append(place, -1)
			continue
		}

		samples = append(samples, sampleRanges(ends.Addresses())...)
		place = append(place, len(groups))
		groups = append(groups, pageGroup{clipList(names, maxShownInView, clipText), pods, samples})
	}

	return groups, place
}

// findSetsOfPods returns the names by the keys of the pods. One pass costs less than to unpack each pod.
func findSetsOfPods(v *view.View, all []netpolicy.Ends) map[string]string {
	setOf := map[string]string{}
	for _, ends := range all {
		for _, key := range ends.Pods() {
			setOf[key] = ""
		}
	}

	for key, pod := range table.Scan(v.Pods) {
		if _, isWanted := setOf[key]; isWanted {
			setOf[key] = setNameOfPod(pod)
		}
	}

	return setOf
}

// nameAddresses leaves out the families that pods do not have. Ranges that reach both ends of a family are what no rule
// singles out.
func (n *sources) nameAddresses(all []netpolicy.Range) (names []string) {
	families := n.Network.Pods
	for _, family := range families {
		is4 := family.Addr().Is4()
		ranges := slices.DeleteFunc(slices.Clone(all), func(r netpolicy.Range) bool { return r.First.Is4() != is4 })
		switch isRest := len(ranges) > 0 && ranges[0].First.IsUnspecified() &&
			!ranges[len(ranges)-1].Last.Next().IsValid(); {
		case !isRest:
			for _, r := range ranges {
				names = append(names, r.String())
			}
		case len(families) == 1:
			names = append(names, "other addresses")
		case is4:
			names = append(names, "other IPv4 addresses")
		default:
			names = append(names, "other IPv6 addresses")
		}
	}

	return names
}
