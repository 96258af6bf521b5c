package loop_test

import (
	"maps"
	"math"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler"
)

// model is the contents of a cluster, with naive answers to where a pod may run. It shares only types with the
// scheduler. A pod in it is never modified, so that copies are cheap.
type model struct {
	nodes   map[string]scheduler.Node
	pods    map[string]*scheduler.Pod
	gangs   map[string]scheduler.Gang
	quotas  map[string]scheduler.Quota
	budgets map[string]scheduler.Budget
	claims  map[string]scheduler.Claim
	volumes map[string]scheduler.Volume

	hasStorage bool // the loop watches claims
}

// Volumes of the class "disk" exist beforehand. Those of "cloud" are provisioned, for one zone.
var modelClasses = []scheduler.StorageClass{{Name: "disk", Late: true}, {Name: "cloud", Late: true, Driver: "cloud"}}

const cloudAttachLimit = scheduler.AttachLimit + "cloud"

func inKeyOrder[T any](rows map[string]T) (values []T) {
	for _, key := range slices.Sorted(maps.Keys(rows)) {
		values = append(values, rows[key])
	}
	return values
}

func (m model) podsWhere(matches func(*scheduler.Pod) bool) []*scheduler.Pod {
	found := map[string]*scheduler.Pod{}
	for key, p := range m.pods {
		if matches(p) {
			found[key] = p
		}
	}
	return inKeyOrder(found)
}

func (m model) count(matches func(*scheduler.Pod) bool) (n int) {
	for _, p := range m.pods {
		if matches(p) {
			n++
		}
	}
	return n
}

// with returns a copy with these values of pods.
func (m model) with(pods ...*scheduler.Pod) model {
	m.pods = maps.Clone(m.pods)
	for _, p := range pods {
		m.pods[p.Key()] = p
	}
	return m
}

// without returns a copy that lacks these pods.
func (m model) without(pods ...*scheduler.Pod) model {
	m.pods = maps.Clone(m.pods)
	for _, p := range pods {
		delete(m.pods, p.Key())
	}
	return m
}

// withVolumes returns a copy in which the choices are carried out.
func (m model) withVolumes(choices []scheduler.VolumeChoice) model {
	m.claims, m.volumes = maps.Clone(m.claims), maps.Clone(m.volumes)
	for _, choice := range choices {
		claim, volume := m.claims[choice.Claim], m.volumes[choice.Volume]
		if claim.Name == "" || claim.Volume != "" {
			continue
		}
		if choice.Volume == "" {
			zone := m.nodes[choice.Node].Labels[clusterparts.LabelZone]
			volume = volumeAt("for-"+claim.Name, "cloud", clusterparts.LabelZone, zone)
			volume.Driver = "cloud"
		}

		claim.Volume, volume.Claim = volume.Name, claim.Key()
		m.claims[claim.Key()], m.volumes[volume.Name] = claim, volume
	}
	return m
}

func volumeAt(name, class, key, value string) scheduler.Volume {
	at := clusterparts.Requirement{Key: key, Operator: clusterparts.OpIn, Values: []string{value}}
	return scheduler.Volume{
		Name: name, Class: class, Nodes: []scheduler.NodeTerm{{Labels: []clusterparts.Requirement{at}}},
		Modes: []string{scheduler.ReadWriteOncePod},
	}
}

func reaches(n scheduler.Node, v scheduler.Volume) bool {
	at := v.Nodes[0].Labels[0]
	return n.Labels[at.Key] == at.Values[0]
}

func placedOn(p *scheduler.Pod, node string) *scheduler.Pod {
	placed := *p
	placed.Node = node
	return &placed
}

func isRunning(p *scheduler.Pod) bool     { return p.Node != "" && !p.Terminating }
func isTerminating(p *scheduler.Pod) bool { return p.Terminating }

func gangKey(p *scheduler.Pod) string { return p.Namespace + "/" + p.Gang }

func selects(owner *scheduler.Pod, selector *clusterparts.Selector, p *scheduler.Pod) bool {
	return owner.Namespace == p.Namespace && selector.Matches(p.Labels)
}

func (m model) sameDomain(key, node, other string) bool {
	domain := m.nodes[node].Labels[key]
	return domain != "" && domain == m.nodes[other].Labels[key]
}

func matchesNodeSelector(p *scheduler.Pod, n scheduler.Node) bool {
	for key, value := range p.NodeSelector {
		if n.Labels[key] != value {
			return false
		}
	}
	return true
}

// fits reports whether a pod could be bound to its Node now.
func (m model) fits(p *scheduler.Pod) bool {
	return m.findConflict(p) == "" && m.meetsAffinity(p) && keepsSpread(p, m, m)
}

// findConflict names a rule that keeps a pod from its Node, among the rules that further pods cannot help to meet.
func (m model) findConflict(p *scheduler.Pod) string {
	n, exists := m.nodes[p.Node]
	switch {
	case !exists || n.Unschedulable || !matchesNodeSelector(p, n):
		return "its choice of nodes"
	case len(n.Taints) > 0 && len(p.Tolerations) == 0:
		return "a taint"
	case !m.hasRoom(p):
		return "the node's capacity"
	case !m.passesQuota(p):
		return "its quota"
	case m.hasStorage && len(p.Claims) > 0 && !m.hasVolume(p):
		return "its claim"
	case m.hasStorage && !m.canAttach(p):
		return "the node's limit of attached volumes"
	}

	for _, o := range m.pods {
		if o.Node != "" && o.Ref() != p.Ref() && (m.repels(p, o) || m.repels(o, p)) {
			return "a port or an anti-affinity, beside " + o.Name
		}
	}
	return ""
}

func (m model) repels(p, o *scheduler.Pod) bool {
	if p.Node == o.Node && len(p.HostPorts) > 0 && len(o.HostPorts) > 0 {
		return true
	}
	return slices.ContainsFunc(p.PodAntiAffinity, func(t scheduler.PodTerm) bool {
		return selects(p, t.Selector, o) && m.sameDomain(t.TopologyKey, p.Node, o.Node)
	})
}

// hasRoom tries each device for a share that has none yet.
func (m model) hasRoom(p *scheduler.Pod) bool {
	free := maps.Clone(m.nodes[p.Node].Allocatable)
	shared := map[int32]int32{}
	for _, o := range m.pods {
		if o.Node != p.Node || o.Ref() == p.Ref() {
			continue
		}
		for resource, amount := range o.Requests {
			free[resource] -= amount
		}
		if o.Share.Milli > 0 {
			shared[o.Share.Device] += o.Share.Milli
		}
	}
	free["gpu"] -= int64(len(shared))

	for resource, amount := range p.Requests {
		if amount > free[resource] {
			return false
		}
	}
	if p.Share.Milli == 0 {
		return true
	}
	if free["gpu"] < 0 { // the node has lost devices, so a shared one may no longer exist
		return false
	}

	for device, used := range shared {
		if (p.Share.Device == 0 || p.Share.Device == device) && used+p.Share.Milli <= 1000 {
			return true
		}
	}
	return free["gpu"] > 0 && shared[p.Share.Device] == 0
}

func (m model) passesQuota(p *scheduler.Pod) bool {
	quota, exists := m.quotas[p.Namespace+"/quota"]
	used := p.Requests["cpu"]
	for _, o := range m.pods {
		if o.Node != "" && o.Namespace == p.Namespace && o.Name != p.Name {
			used += o.Requests["cpu"]
		}
	}
	return !exists || used <= quota.Hard["cpu"]
}

func (m model) canAttach(p *scheduler.Pod) bool {
	needsSlot := func(o *scheduler.Pod) bool { // no two pods share such a claim
		return len(o.Claims) > 0 && m.claims[o.Namespace+"/"+o.Claims[0]].Class == "cloud"
	}
	limit, isLimited := m.nodes[p.Node].Allocatable[cloudAttachLimit]
	attached := m.count(func(o *scheduler.Pod) bool { return o.Node == p.Node && o.Ref() != p.Ref() && needsSlot(o) })
	return !isLimited || !needsSlot(p) || int64(attached) < limit
}

func (m model) hasVolume(p *scheduler.Pod) bool {
	claim, exists := m.claims[p.Namespace+"/"+p.Claims[0]]
	users := m.count(func(o *scheduler.Pod) bool {
		return o.Node != "" && o.Namespace == p.Namespace && o.Name != p.Name && slices.Equal(o.Claims, p.Claims)
	})
	switch {
	case !exists || users > 0 && slices.Contains(claim.Modes, scheduler.ReadWriteOncePod):
		return false
	case claim.Volume != "":
		return reaches(m.nodes[p.Node], m.volumes[claim.Volume])
	case claim.Class == "cloud":
		return true
	}

	for _, v := range m.volumes {
		if v.Claim == "" && reaches(m.nodes[p.Node], v) {
			return true
		}
	}
	return false
}

// meetsAffinity lets the first pod of a group that attracts itself go anywhere, as Kubernetes does.
func (m model) meetsAffinity(p *scheduler.Pod) bool {
	for _, t := range p.PodAffinity {
		near, anywhere := 0, 0
		for _, o := range m.pods {
			if _, isPlaced := m.nodes[o.Node]; !isPlaced || o.Ref() == p.Ref() || !selects(p, t.Selector, o) {
				continue
			}
			anywhere++
			if m.sameDomain(t.TopologyKey, p.Node, o.Node) {
				near++
			}
		}
		if near == 0 && (anywhere > 0 || !selects(p, t.Selector, p)) {
			return false
		}
	}
	return true
}

// keepsSpread counts the pod's own domain in one model, and the emptiest domain in another. A successor may count the
// pod that it replaces, or not.
func keepsSpread(p *scheduler.Pod, own, others model) bool {
	if len(p.Replaces) > 0 {
		plain, old := *p, &scheduler.Pod{Namespace: p.Namespace, Name: p.Replaces[0]}
		plain.Replaces = nil
		return keepsSpread(&plain, own, others) || keepsSpread(&plain, own.without(old), others.without(old))
	}

	for _, s := range p.Spread {
		if s.Soft {
			continue
		}

		least := math.MaxInt
		for _, pods := range others.countByDomain(p, s) {
			least = min(least, pods)
		}

		pods := own.countByDomain(p, s)[own.nodes[p.Node].Labels[s.TopologyKey]]
		if selects(p, s.Selector, p) {
			pods++
		}
		if pods-least > int(s.MaxSkew) {
			return false
		}
	}
	return true
}

func (m model) countByDomain(p *scheduler.Pod, s scheduler.Spread) map[string]int {
	counts := map[string]int{}
	for _, n := range m.nodes {
		if matchesNodeSelector(p, n) {
			counts[n.Labels[s.TopologyKey]] = 0
		}
	}

	for _, o := range m.pods {
		n, exists := m.nodes[o.Node]
		if exists && matchesNodeSelector(p, n) && !o.Terminating && o.Ref() != p.Ref() && selects(p, s.Selector, o) {
			counts[n.Labels[s.TopologyKey]]++
		}
	}
	return counts
}

// penalty is how far a pod's Node misses its preference. A generated pod has at most one.
func (m model) penalty(p *scheduler.Pod) int {
	switch n := m.nodes[p.Node]; {
	case len(p.PreferNodes) > 0 && !reaches(n, scheduler.Volume{Nodes: []scheduler.NodeTerm{p.PreferNodes[0].Term}}):
		return 1
	case len(p.PreferPods) > 0:
		t := p.PreferPods[0].Term
		return m.count(func(o *scheduler.Pod) bool {
			return o.Ref() != p.Ref() && selects(p, t.Selector, o) && m.sameDomain(t.TopologyKey, p.Node, o.Node)
		})
	case len(p.Spread) > 0 && p.Spread[0].Soft:
		return m.countByDomain(p, p.Spread[0])[n.Labels[p.Spread[0].TopologyKey]]
	}
	return 0
}

func (m model) runningMembers(gang string) []*scheduler.Pod {
	return m.podsWhere(func(p *scheduler.Pod) bool { return gangKey(p) == gang && isRunning(p) })
}

// withRestOfGangs adds the members of each gang that the victims leave below its minimum.
func (m model) withRestOfGangs(victims []*scheduler.Pod) []*scheduler.Pod {
	all := slices.Clone(victims)
	for _, v := range victims {
		if v.Gang == "" {
			continue
		}
		if rest := m.without(all...).runningMembers(gangKey(v)); len(rest) < m.gangs[gangKey(v)].Min {
			all = append(all, rest...)
		}
	}
	return all
}

func covers(b scheduler.Budget, p *scheduler.Pod) bool {
	return b.Namespace == p.Namespace && b.Selector.Matches(p.Labels)
}

func (m model) exceedsBudget(victims ...*scheduler.Pod) bool {
	for _, b := range m.budgets {
		for _, v := range victims {
			if covers(b, v) {
				b.Allowed--
			}
		}
		if b.Allowed < 0 {
			return true
		}
	}
	return false
}

// findVictims tries each set of pods of a lower priority on each node, and returns one that lets a pod start.
func (m model) findVictims(p *scheduler.Pod, withinBudget bool) []*scheduler.Pod {
	if p.NoPreemption || !m.passesQuota(p) { // preemption frees nodes, not quotas
		return nil
	}

	for _, n := range inKeyOrder(m.nodes) {
		placed := placedOn(p, n.Name)
		lower := m.podsWhere(func(o *scheduler.Pod) bool { return o.Node == n.Name && o.Priority < p.Priority })

		// A node on which a pod hangs is of no use. As in Kubernetes, neither is a node on which the preemptor needs
		// the company of a pod that it could evict.
		if slices.ContainsFunc(lower, isTerminating) || !m.without(lower...).fits(placed) {
			continue
		}

		for set := 1; set < 1<<len(lower); set++ {
			var chosen []*scheduler.Pod
			for i, o := range lower {
				if set&(1<<i) != 0 {
					chosen = append(chosen, o)
				}
			}

			victims := m.withRestOfGangs(chosen)
			if withinBudget && m.exceedsBudget(victims...) {
				continue
			}

			// The preemptor must not rely on the company of a pod that is leaving, or it may come too late.
			staying := m.without(victims...).without(m.podsWhere(isTerminating)...)
			if m.without(chosen...).fits(placed) && m.without(victims...).fits(placed) &&
				staying.meetsAffinity(placed) {
				return victims
			}
		}
	}
	return nil
}
