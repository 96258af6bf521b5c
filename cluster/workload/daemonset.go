package workload

import (
	"cmp"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/tidwall/btree"
)

// daemonIndex sorts the nodes of a DaemonSet, so that a plan looks only at those where something is to be done.
type daemonIndex struct {
	hash     string
	template scheduler.Pod
	hasImage bool
	filter   *scheduler.State // holds one node at a time, to ask whether the template fits it

	nodes     map[string]*daemonNode
	wanted    int               // nodes that are to have a pod
	outdated  btree.Set[string] // wanted nodes that have just one active pod, available but of an earlier template
	unsettled btree.Set[string] // nodes that are not as they should be, other than by being outdated

	refusals map[string]scheduler.Refusal // why the other nodes are not wanted
	refused  map[scheduler.Refusal]int    // how many nodes, by reason
}

type daemonNode struct {
	wanted    bool // it is to have a pod
	tolerated bool // a pod that it has may stay: only a NoSchedule taint or its image can be against it
	pods      []*indexedPod
}

func newDaemonIndex(template Pod, hash string) *daemonIndex {
	filter, _ := scheduler.New(scheduler.Config{}) // the zero Config is valid
	return &daemonIndex{
		hash:     hash,
		template: template.ForScheduler(),
		hasImage: template.Image != "",
		filter:   filter,
		nodes:    map[string]*daemonNode{},
		refusals: map[string]scheduler.Refusal{},
		refused:  map[scheduler.Refusal]int{},
	}
}

// refusesImage reports whether a node gets no new pod of the template because of its image.
func (x *daemonIndex) refusesImage(n scheduler.Node) bool {
	_, refuses := n.Labels[schema.LabelNoImages]
	return refuses && x.hasImage
}

func (x *daemonIndex) templateFits(n scheduler.Node) bool {
	n.Allocatable = nil // a pod that lacks room is created all the same, and waits
	if x.filter.SetNode(n) != nil {
		return false
	}
	defer func() { _ = x.filter.DeleteNode(n.Name) }() // it never fails
	return len(x.filter.DaemonSetPods(x.template)) > 0
}

// findRefusal returns why the template does not fit a node.
func (x *daemonIndex) findRefusal(n scheduler.Node) scheduler.Refusal {
	if x.refusesImage(n) {
		return scheduler.Refusal{Filter: scheduler.FilterCustom, Detail: "node(s) ran no images"}
	}

	p := x.template
	p.Namespace, p.Name = "default", "pod"
	p = scheduler.DaemonSetPod(p, n.Name)
	p.Name = "pod"
	defer func() { // neither call ever fails
		_ = x.filter.DeletePod(p.Key())
		_ = x.filter.DeleteNode(n.Name)
	}()

	if x.filter.SetNode(n) == nil && x.filter.SetPod(p) == nil {
		if all := x.filter.ExplainNode(p.Ref(), n.Name); len(all) > 0 {
			return all[0].Refusal
		}
	}

	return scheduler.Refusal{Filter: scheduler.FilterSelector}
}

func (x *daemonIndex) setDaemonNode(name string, n *scheduler.Node) {
	if why, ok := x.refusals[name]; ok {
		delete(x.refusals, name)
		x.refused[why]--
		if x.refused[why] == 0 {
			delete(x.refused, why)
		}
	}

	x.changeDaemonNode(name, func(d *daemonNode) {
		d.wanted = n != nil && !x.refusesImage(*n) && x.templateFits(*n)
		d.tolerated = d.wanted
		if n != nil && !d.wanted {
			x.refusals[name] = x.findRefusal(*n)
			x.refused[x.refusals[name]]++
			lenient := *n
			lenient.Taints = slices.DeleteFunc(slices.Clone(n.Taints), func(t scheduler.Taint) bool {
				return t.Effect != scheduler.NoExecute
			})
			d.tolerated = x.templateFits(lenient)
		}
	})
}

func (x *daemonIndex) describeRefusals() string {
	if len(x.refusals) == 0 {
		return "no node runs pods"
	}
	return "it fits " + scheduler.Diagnosis{Nodes: len(x.refusals), Refused: x.refused}.String()
}

func (x *daemonIndex) tallyDaemonPod(p *indexedPod, added bool) {
	// Only a finalizer keeps the row of such a pod, for however long, and the pod's node needs another pod.
	if p.Finished() && p.Status.Stop == Delete && p.Status.Held {
		return
	}

	x.changeDaemonNode(p.Origin.Node, func(d *daemonNode) {
		if added {
			d.pods = append(d.pods, p)
		} else {
			d.pods = slices.DeleteFunc(d.pods, func(other *indexedPod) bool { return other == p })
		}
	})
}

// changeDaemonNode sorts a node again after a change.
func (x *daemonIndex) changeDaemonNode(name string, change func(*daemonNode)) {
	d := x.nodes[name]
	if d == nil {
		d = &daemonNode{}
		x.nodes[name] = d
	}

	wasWanted := d.wanted
	change(d)
	if d.wanted != wasWanted {
		x.wanted += signOf(d.wanted)
	}

	x.outdated.Delete(name)
	x.unsettled.Delete(name)
	switch {
	case !d.wanted && len(d.pods) == 0:
		if !d.tolerated {
			delete(x.nodes, name)
		}
	case !d.wanted || len(d.pods) != 1 || !d.pods[0].available:
		x.unsettled.Insert(name)
	}

	if p := d.onlyActivePod(); d.wanted && p != nil && p.available && p.Origin.Template != x.hash {
		x.outdated.Insert(name)
	}
}

// onlyActivePod returns nil unless the node has exactly one.
func (d *daemonNode) onlyActivePod() (only *indexedPod) {
	for _, p := range d.pods {
		if p.isActive() && only != nil {
			return nil
		}
		if p.isActive() {
			only = p
		}
	}
	return only
}

func (r *plan) planDaemonSet() {
	x, s := r.daemons, r.status
	s.Replicas = x.wanted
	r.promoteTemplate()
	r.removeDiscardedPods()
	surge := r.set.MaxSurge.resolve(x.wanted, true)
	allowed := cmp.Or(surge, r.set.MaxUnavailable.resolve(x.wanted, true), 1)

	settled := true
	var young []*indexedPod // outdated, and alone on their nodes
	x.unsettled.Scan(func(name string) bool {
		d := x.nodes[name]
		deleted := len(r.out.Delete)
		if r.settleDaemonNode(name, d, surge > 0) || surge > 0 && d.wanted && len(r.out.Delete) > deleted {
			// Until the next plan.
			allowed--
		}

		if p := d.onlyActivePod(); surge == 0 && d.wanted && p != nil && p.isYoung() && p.Origin.Template != r.hash {
			young = append(young, p)
		}

		settled = settled && !d.wanted && d.tolerated && !r.mayHaveBrokenNode(d)
		return r.room > 0
	})

	if r.set.Strategy != OnDelete {
		// They are not available, but they serve: they go only as far as the other unavailable nodes leave room.
		for _, p := range young[:min(max(allowed+len(young), 0), len(young))] {
			r.replacePod(p)
		}

		settled = settled && x.outdated.Len() == 0
		x.outdated.Scan(func(name string) bool {
			allowed--
			if surge > 0 {
				return allowed >= 0 && r.createDaemonPod(name)
			}
			return allowed >= 0 && r.replacePod(x.nodes[name].onlyActivePod())
		})
	}

	if x.wanted == 0 {
		s.addMessage(x.describeRefusals())
		settled = settled && s.Available == s.Active
	}

	if settled && !r.changesPods() {
		s.State = Complete
	}

	r.watchProgress()
}

// mayHaveBrokenNode reports whether a node has ceased to be wanted, as by going down, with a current pod that was never
// available.
func (r *plan) mayHaveBrokenNode(d *daemonNode) bool {
	p := d.onlyActivePod()
	return !d.wanted && d.tolerated && p != nil && p.Origin.Template == r.hash && p.Status.Node != "" &&
		(p.isYoung() || r.pods.isUnproven(p))
}

// settleDaemonNode does what a node needs, and reports whether it counts against the limit of the update: as one that
// surges, or as one that is unavailable.
func (r *plan) settleDaemonNode(name string, d *daemonNode, surging bool) (counts bool) {
	current, old := r.deleteExtraDaemonPods(d, surging)
	updating := r.set.Strategy != OnDelete
	switch {
	case current != nil && old != nil: // only when surging
		if !old.isHealthy() || current.available {
			r.replacePod(old)
		}
		return !current.available
	case r.mayHaveBrokenNode(d):
		r.status.Message = "waits for node " + name + ", which has become unusable before its new pod was available"
		return true
	case !d.wanted: // a node that is down for another reason must not hold up the update of the others
		return false
	case len(d.pods) == 0, surging && current == nil && old == nil: // a surge need not wait for a pod to stop
		r.createDaemonPod(name)
	case old != nil && !old.available && updating && surging:
		r.createDaemonPod(name)
	case old != nil && !old.isHealthy() && updating:
		r.replacePod(old)
	case old != nil && old.available, current != nil && current.available:
		return false // another pod is still stopping there
	}

	return !surging
}

// deleteExtraDaemonPods leaves a node its oldest pod or, when surging, the oldest current and the oldest outdated one.
func (r *plan) deleteExtraDaemonPods(d *daemonNode, surging bool) (current, old *indexedPod) {
	byAge := func(a, b *indexedPod) int {
		if a.AwaitsAdmission() != b.AwaitsAdmission() { // such a pod has yet to be born
			return signOf(a.AwaitsAdmission())
		}
		return cmp.Or(a.Status.Created.Compare(b.Status.Created), a.Origin.Number-b.Origin.Number)
	}

	for _, p := range slices.SortedFunc(slices.Values(d.pods), byAge) {
		keep := &old
		if p.Origin.Template == r.hash {
			keep = &current
		}

		switch {
		case !p.isActive():
		case !d.tolerated || *keep != nil || !surging && (current != nil || old != nil):
			r.deletePod(p)
		default:
			*keep = p
		}
	}

	return current, old
}

func (r *plan) createDaemonPod(node string) bool {
	p := r.createPod(r.hash)
	if p != nil {
		p.Origin.Node = node
	}
	return p != nil
}
