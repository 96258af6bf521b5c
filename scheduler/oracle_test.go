package scheduler

import (
	"maps"
	"slices"
	"sort"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts"
)

// oracle is a naive scheduler over plain maps that computes everything from scratch. It shares only types with the
// package.
type oracle struct {
	nodes  map[string]Node
	pods   map[string]Pod
	spaces map[string]clusterparts.Labels
}

// forkWithOracle is a State and its expected contents.
type forkWithOracle struct {
	w *oracle
	s *State
}

func (w *oracle) clone() *oracle {
	return &oracle{maps.Clone(w.nodes), maps.Clone(w.pods), maps.Clone(w.spaces)}
}

// podsOn returns the pods on a node.
func (w *oracle) podsOn(node string, plus []Placement) (l []Pod) {
	for _, p := range w.pods {
		at := p.Node
		for _, b := range plus {
			if b.Pod.Name == p.Name && b.Pod.Namespace == p.Namespace {
				at = b.Node
			}
		}
		if at == node && !p.Finished {
			l = append(l, p)
		}
	}

	return l
}

// freeShares returns the free capacity of each shared device.
func (w *oracle) freeShares(node string, plus []Placement) map[int32]int32 {
	left := map[int32]int32{}
	for _, p := range w.podsOn(node, plus) {
		id := p.Share.Device
		for _, b := range plus {
			if b.Pod == p.Ref() {
				id = b.Device
			}
		}

		if p.Share.Milli > 0 {
			if _, open := left[id]; !open {
				left[id] = 1000
			}
			left[id] -= p.Share.Milli
		}
	}

	return left
}

// deviceFor returns the device of a node that gets p's share, or 0 if none fits.
func (w *oracle) deviceFor(p Pod, node string, plus []Placement) (best int32) {
	left := w.freeShares(node, plus)
	if w.freeAmount(node, "gpu", plus) < p.Requests["gpu"] {
		return 0
	}

	for id, l := range left {
		if l >= p.Share.Milli && (best == 0 || l < left[best] || l == left[best] && id < best) {
			best = id
		}
	}

	if best == 0 && w.freeAmount(node, "gpu", plus) > p.Requests["gpu"] {
		for best = 1; left[best] != 0 || slices.Contains(slices.Collect(maps.Keys(left)), best); best++ {
		}
	}

	return best
}

func (w *oracle) freeAmount(node, resource string, plus []Placement) int64 {
	have, limited := w.nodes[node].Allocatable[resource]
	if resource == "pods" && !limited {
		have = 1 << 40
	}

	for _, p := range w.podsOn(node, plus) {
		if resource == "pods" {
			have--
		} else {
			have -= p.Requests[resource]
		}
	}

	if resource == "gpu" {
		have -= int64(len(w.freeShares(node, plus)))
	}

	return have
}

func oracleTolerates(p Pod, t Taint) bool {
	for _, o := range p.Tolerations {
		key := o.Key == "" || o.Key == t.Key
		effect := o.Effect == "" || o.Effect == t.Effect
		value := o.Operator == OpExists || o.Key != "" && o.Value == t.Value
		if key && effect && value {
			return true
		}
	}
	return false
}

// oracleMatchesTerm reports whether a node matches a node affinity term.
func oracleMatchesTerm(n Node, t NodeTerm) bool {
	for _, r := range slices.Concat(t.Labels, t.Names) {
		v, has := n.Labels[r.Key]
		if r.Key == "metadata.name" {
			v, has = n.Name, true
		}

		a, err := strconv.Atoi(v)
		b, _ := strconv.Atoi(strings.Join(r.Values, ""))
		ok := false
		switch r.Operator {
		case "In":
			ok = has && slices.Contains(r.Values, v)
		case "NotIn":
			ok = !slices.Contains(r.Values, v) || !has
		case "Exists":
			ok = has
		case "DoesNotExist":
			ok = !has
		case "Gt":
			ok = err == nil && a > b
		case "Lt":
			ok = err == nil && a < b
		}

		if !ok {
			return false
		}
	}

	return len(t.Labels)+len(t.Names) > 0
}

func oracleMatchesAffinity(p Pod, n Node) bool {
	ok := len(p.NodeAffinity) == 0
	for _, t := range p.NodeAffinity {
		ok = ok || oracleMatchesTerm(n, t)
	}
	return ok
}

func oracleMatchesSelector(p Pod, n Node) bool {
	for k, v := range p.NodeSelector {
		if got, ok := n.Labels[k]; !ok || got != v {
			return false
		}
	}
	return oracleMatchesAffinity(p, n)
}

// termSelects reports whether owner's term selects p.
func (w *oracle) termSelects(owner Pod, t PodTerm, p Pod) bool {
	labels := clusterparts.Labels{"kubernetes.io/metadata.name": p.Namespace}
	for k, v := range w.spaces[p.Namespace] {
		labels[k] = v
	}
	there := len(t.Namespaces) == 0 && t.NamespaceSelector == nil && p.Namespace == owner.Namespace
	there = there || slices.Contains(t.Namespaces, p.Namespace) || t.NamespaceSelector.Matches(labels)
	return there && t.Selector.Matches(p.Labels)
}

// countInDomain counts the pods that f selects in the node's topology domain. It returns 0 and false if the node lacks
// the label.
func (w *oracle) countInDomain(node, key string, plus []Placement, f func(Pod) bool) (n int, has bool) {
	v, has := w.nodes[node].Labels[key]
	for name, other := range w.nodes {
		if o, ok := other.Labels[key]; has && ok && o == v {
			for _, q := range w.podsOn(name, plus) {
				if f(q) {
					n++
				}
			}
		}
	}

	return n, has
}

func spreadMatches(p Pod, c Spread, q Pod) bool {
	return q.Namespace == p.Namespace && !q.Terminating && c.Selector.Matches(q.Labels) && !c.Selector.Empty() &&
		(q.Node == "" || !slices.Contains(p.Replaces, q.Name))
}

// withoutReplaces returns the pod as it is tried if it fits nowhere else.
func withoutReplaces(p Pod) Pod {
	p.Replaces = nil
	return p
}

// fits reports whether a node may get p, at least as a last resort.
func (w *oracle) fits(p Pod, node string) bool {
	return w.firstRefusal(p, node, nil) == "" || w.firstRefusal(withoutReplaces(p), node, nil) == ""
}

// spreadSkew returns the number of matching pods in the node's domain, minus the minimum over all domains.
func (w *oracle) spreadSkew(p Pod, c Spread, node string, plus []Placement) (n int, has bool) {
	counts := map[string]int{}
	for name, o := range w.nodes {
		ok := c.IgnoreAffinity || oracleMatchesSelector(p, o)
		for _, other := range p.Spread {
			if _, has := o.Labels[other.TopologyKey]; other.Soft == c.Soft && !has {
				ok = false
			}
		}

		for _, t := range o.Taints {
			if c.HonorTaints && t.Effect != PreferNoSchedule && !oracleTolerates(p, t) {
				ok = false
			}
		}

		if !ok {
			continue
		}

		v := o.Labels[c.TopologyKey]
		counts[v] += 0
		for _, q := range w.podsOn(name, plus) {
			if spreadMatches(p, c, q) {
				counts[v]++
			}
		}
	}

	least := 1 << 30
	for _, n := range counts {
		least = min(least, n)
	}

	if len(counts) < int(c.MinDomains) || len(counts) == 0 {
		least = 0
	}

	v, has := w.nodes[node].Labels[c.TopologyKey]
	if c.Soft {
		return counts[v], has
	}

	return counts[v] - least, has
}

// interPodRefusal returns the first inter-pod constraint that rules out a node.
func (w *oracle) interPodRefusal(p Pod, node string, plus []Placement) string {
	for _, c := range p.Spread {
		if c.Soft {
			continue
		}

		n, has := w.spreadSkew(p, c, node, plus)
		if c.Selector.Matches(p.Labels) {
			n++
		}
		if !has {
			return "without label " + c.TopologyKey + " for the pod's spread"
		}
		if n > int(c.MaxSkew) {
			return "too many in one " + c.TopologyKey
		}
	}

	all := func(q Pod) bool {
		for _, t := range p.PodAffinity {
			if !w.termSelects(p, t, q) {
				return false
			}
		}
		return true
	}

	anywhere := 0
	for _, t := range p.PodAffinity {
		for name := range w.nodes {
			n, _ := w.countInDomain(name, t.TopologyKey, plus, all)
			anywhere += n
		}
	}

	for _, t := range p.PodAffinity {
		n, has := w.countInDomain(node, t.TopologyKey, plus, all)
		if !has {
			return "without label " + t.TopologyKey + " for the pod's affinity"
		}
		if n == 0 && (anywhere > 0 || !all(p)) {
			return "no pod to be near to by " + t.TopologyKey
		}
	}

	for _, t := range p.PodAntiAffinity {
		n, _ := w.countInDomain(node, t.TopologyKey, plus, func(q Pod) bool { return w.termSelects(p, t, q) })
		if n > 0 {
			return "a pod to keep away from"
		}
	}

	for name := range w.nodes {
		for _, q := range w.podsOn(name, plus) {
			for _, t := range q.PodAntiAffinity {
				a, has := w.nodes[name].Labels[t.TopologyKey]
				b, ok := w.nodes[node].Labels[t.TopologyKey]
				if has && ok && a == b && w.termSelects(q, t, p) {
					return "a pod to keep away from"
				}
			}
		}
	}

	return ""
}

// nodePenalty returns a feasible node's penalty for unmet preferences.
func (w *oracle) nodePenalty(p Pod, node string, plus []Placement) (cost int64) {
	n := w.nodes[node]
	for _, t := range n.Taints {
		if t.Effect == PreferNoSchedule && !oracleTolerates(p, t) {
			cost += 100
		}
	}

	for _, t := range p.PreferNodes {
		if !oracleMatchesTerm(n, t.Term) {
			cost += int64(t.Weight)
		}
	}

	for _, t := range p.PreferPods {
		there, _ := w.countInDomain(node, t.Term.TopologyKey, plus, func(q Pod) bool {
			return w.termSelects(p, t.Term, q)
		})
		if t.Weight > 0 && there == 0 {
			cost += int64(t.Weight)
		}
		if t.Weight < 0 {
			cost -= int64(t.Weight) * int64(there)
		}
	}

	for _, c := range p.Spread {
		if !c.Soft {
			continue
		}
		if n, has := w.spreadSkew(p, c, node, plus); has {
			cost += 10 * int64(n)
		} else {
			cost += 1 << 20
		}
	}

	return cost
}

// firstRefusal returns the first reason why p does not fit the node, or "".
func (w *oracle) firstRefusal(p Pod, node string, plus []Placement) string {
	n := w.nodes[node]
	others := len(p.NodeAffinity) > 0 // each term names nodes, and none names this one
	for _, t := range p.NodeAffinity {
		named, other := false, false
		for _, r := range t.Names {
			named = named || r.Operator == "In"
			other = other || r.Operator == "In" && r.Values[0] != n.Name
		}
		others = others && named && other
	}

	if others {
		return "ruled out by node affinity"
	}
	if n.Unschedulable && !oracleTolerates(p, Taint{Key: "node.kubernetes.io/unschedulable", Effect: NoSchedule}) {
		return "cordoned"
	}

	for _, t := range n.Taints {
		if t.Effect != PreferNoSchedule && !oracleTolerates(p, t) {
			return "taint " + t.String()
		}
	}

	var keys []string
	for k := range p.NodeSelector {
		keys = append(keys, k)
	}

	sort.Strings(keys)
	for _, k := range keys {
		if v, ok := n.Labels[k]; !ok || v != p.NodeSelector[k] {
			return "without label " + k + "=" + p.NodeSelector[k]
		}
	}

	if !oracleMatchesAffinity(p, n) {
		return "ruled out by node affinity"
	}

	for _, h := range p.HostPorts {
		for _, q := range w.podsOn(node, plus) {
			for _, o := range q.HostPorts {
				udp := (h.Protocol == "UDP") == (o.Protocol == "UDP")
				if h.Port == o.Port && udp && (h.IP == o.IP || !h.IP.IsValid() || !o.IP.IsValid()) {
					return "host port " + h.String() + " taken"
				}
			}
		}
	}

	keys = nil
	for k, v := range p.Requests {
		if v > 0 {
			keys = append(keys, k)
		}
	}

	sort.Strings(keys)
	for _, k := range keys {
		if p.Requests[k] > n.Allocatable[k] {
			return "too small in " + k
		}
		if p.Requests[k] > w.freeAmount(node, k, plus) {
			return "too little " + k
		}
	}

	if w.freeAmount(node, "pods", plus) < 1 {
		return "too little pods"
	}
	if p.Share.Milli > 0 && w.deviceFor(p, node, plus) == 0 {
		return "too little part of gpu"
	}

	return w.interPodRefusal(p, node, plus)
}

// bestFitScore sums a node's free resources, each in units of 2^-20 of the next power of two above the largest node's
// capacity.
func (w *oracle) bestFitScore(node string, plus []Placement) (sum int64) {
	limit := map[string]int64{}
	for _, n := range w.nodes {
		for r, v := range n.Allocatable {
			limit[r] = max(limit[r], v)
		}
	}

	for r, m := range limit {
		if r == "pods" {
			continue
		}

		whole := int64(1)
		for whole <= m {
			whole *= 2
		}

		if f := w.freeAmount(node, r, plus); f > 0 {
			if whole >= 1<<20 {
				sum += f / (whole >> 20)
			} else {
				sum += f * (1 << 20 / whole)
			}
		}
	}

	return sum
}

func (w *oracle) expectedPlan(order []PodRef) (bind []Placement, unplaced map[PodRef]map[string]int) {
	unplaced = map[PodRef]map[string]int{}
	var todo []Pod
	for _, ref := range order {
		if p, ok := w.pods[ref.String()]; ok && p.Node == "" && !p.Finished && !p.Terminating && len(p.Gates) == 0 {
			todo = append(todo, p)
		}
	}

	sort.SliceStable(todo, func(i, j int) bool { return todo[i].Priority > todo[j].Priority })
	for _, p := range todo {
		best, bestScore := "", [2]int64{}
		why := map[string]int{}
		names := slices.Sorted(maps.Keys(w.nodes))
		for _, name := range names {
			why[w.firstRefusal(p, name, bind)]++
		}
		if why[""] == 0 {
			p = withoutReplaces(p)
		}

		for _, name := range names {
			if w.firstRefusal(p, name, bind) != "" {
				continue
			}
			score := [2]int64{w.nodePenalty(p, name, bind), w.bestFitScore(name, bind)}
			if best == "" || score[0] < bestScore[0] || score[0] == bestScore[0] && score[1] < bestScore[1] {
				best, bestScore = name, score
			}
		}

		if best == "" {
			unplaced[p.Ref()] = why
		} else {
			b := Placement{Pod: p.Ref(), Node: best}
			if p.Share.Milli > 0 {
				b.Device = w.deviceFor(p, best, bind)
			}
			bind = append(bind, b)
		}
	}

	return bind, unplaced
}
