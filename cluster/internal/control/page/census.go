package page

import (
	"cmp"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// census is all that one query needs of the pods. It is taken in one pass over the cache, and keeps only counts and the
// few pods that are shown, so its memory does not depend on the number of pods.
type census struct {
	snapshot *snapshot
	query    query
	words    []string // see splitFilter

	// These are about the pods that the query selects. The first ignores the filter.
	states            stateCounts
	matching, running int
	shown, measured   firstPods

	inView map[string]bool       // by the key of each pod that has an event; only for the view of one object
	nodes  map[string]*nodePods  // only those that are shown
	images map[string]*pageImage // nil unless they are shown

	troubled map[string]podRef // by set: the first of its pods that wait or are not ready
}

// takeCensus also counts the pods of some nodes.
func (s *snapshot) takeCensus(q query, nodes []*pageNode) *census {
	c := &census{
		snapshot: s,
		query:    q,
		words:    splitFilter(q.filter),
		shown:    firstPods{limit: maxShownPods},
		measured: firstPods{limit: maxMeasuredPods},
		inView:   s.podsWithEvents(q),
		troubled: map[string]podRef{},
		nodes:    map[string]*nodePods{},
	}
	for _, node := range nodes {
		c.nodes[node.Name] = newNodePods(min(maxTilesPerNode, maxShownTiles/len(nodes)))
	}

	if q.showsImages() {
		c.images = map[string]*pageImage{}
	}

	switch {
	case s.view == nil, !q.mayList(podResource) && !q.mayListAll(podResource):
	case q.kind == "pod":
		if row, found := s.view.Pods.Get(q.name); found {
			c.addPod(row.Key, row.Value)
		}
	case q.kind == "node":
		for _, row := range s.view.Pods.By(workload.ByNode, q.name) {
			c.addPod(row.Key, row.Value)
		}
	default:
		for key, pod := range table.Scan(s.view.Pods) {
			c.addPod(key, pod)
		}
	}

	return c
}

// addPod does not keep the pod, which may be borrowed.
func (c *census) addPod(key string, pod *workload.Pod) {
	p := listPod(key, pod)
	if node := c.nodes[pod.Status.Node]; node != nil {
		node.addPod(&p)
	}

	if !c.query.selectsPod(&p) {
		return
	}

	c.states[p.state]++
	if c.images != nil {
		countImages(c.images, &p)
	}
	if _, hasEvents := c.inView[key]; hasEvents {
		c.inView[key] = true
	}

	if p.set != "" && (p.state == podNotReady || p.state == podPending) {
		if first, found := c.troubled[p.set]; !found || comparePods(p.podRef, first) < 0 {
			c.troubled[p.set] = p.podRef
		}
	}

	for _, word := range c.words {
		if !c.matchesPod(&p, word) {
			return
		}
	}

	c.matching++
	c.shown.offer(p.podRef)
	if pod.Status.Phase == workload.Running {
		c.running++
		c.measured.offer(p.podRef)
	}
}

// stateCounts has the number of pods in each state.
type stateCounts [len(podStateNames)]int

func (counts *stateCounts) summarize() (total int, byName map[string]int) {
	byName = map[string]int{}
	for state, n := range counts {
		if n > 0 {
			total += n
			byName[podStateNames[state]] = n
		}
	}
	return total, byName
}

// firstPods finds the first pods by the urgency of their states, and then by key, whatever the order of the offers.
type firstPods struct {
	limit int
	pods  []podRef // at most twice the limit
	isCut bool     // no pod after pods[limit-1] can be among the first
}

func comparePods(a, b podRef) int {
	if a.state != b.state {
		return cmp.Compare(a.state, b.state)
	}
	return strings.Compare(a.key, b.key)
}

func (f *firstPods) offer(p podRef) {
	if f.isCut && comparePods(p, f.pods[f.limit-1]) > 0 {
		return
	}

	f.pods = append(f.pods, p)
	if len(f.pods) == 2*f.limit {
		f.pods, f.isCut = f.sorted(), true
	}
}

func (f *firstPods) sorted() []podRef {
	slices.SortFunc(f.pods, comparePods)
	return f.pods[:min(len(f.pods), f.limit)]
}
