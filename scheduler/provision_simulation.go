package scheduler

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
)

// scaleUp adds nodes to a fork, one at a time, and binds pending pods to them.
type scaleUp struct {
	fork      *State
	shapes    []Shape
	lookAhead bool // see sizeHeldBackBySpread

	left      []*replicaRun // the pods that are still pending, in the order of Plan
	runOf     map[PodRef]*replicaRun
	least     Resources      // each of those pods requests at least this
	additions []Addition     // by shape
	shapeOf   map[string]int // by name of an added node
	offers    []domainOffer
}

// replicaRun holds consecutive pending pods of one template. If one does not fit, the next does not either.
type replicaRun struct {
	pods   []PodRef
	size   int64 // of each; computed up front, because new nodes change the scale
	ofSpec *int  // the pending pods with this spec, in all runs
}

// remove takes constant time for the first pod, which is usually the one that is bound.
func (r *replicaRun) remove(pod PodRef) {
	i := slices.Index(r.pods, pod)
	copy(r.pods[1:], r.pods[:i])
	r.pods = r.pods[1:]
	*r.ofSpec--
}

// nodeCandidate is a node that could be added next.
type nodeCandidate struct {
	shape   int
	node    Node
	binds   []Placement
	worth   float64 // size of its pods, by price
	penalty int64   // for the preferences of its first pod
}

func (u *scaleUp) addNodesFor(pods []PodRef) error {
	u.placeOnExistingNodes(pods)
	if err := u.offerMissingDomains(); err != nil {
		return err
	}

	for len(u.left) > 0 {
		best, err := u.bestCandidate()
		switch {
		case err != nil:
		case len(best.binds) > 0:
			err = u.addCandidate(best)
		case len(u.offers) > 0: // no pod can use these domains, so they will not exist
			u.withdrawOffers(func(spreadDomain) bool { return true })
		default:
			return nil
		}

		if err != nil {
			return err
		}
		u.placeUnblockedPods()
	}

	return nil
}

func (u *scaleUp) placeOnExistingNodes(pods []PodRef) {
	plan := u.fork.Plan(pods, PlanOptions{})
	_, _ = u.fork.Commit(plan) // the plan comes from this State, which has not changed

	u.fork.lockForWrite()
	unplaced := append([]PodRef{}, sortKeys(plan.Unplaced, comparePodRefs)...) // nil would stand for all pods
	u.groupIntoRuns(u.fork.pendingPods(unplaced))
	u.fork.mu.Unlock()

	u.placeUnblockedPods()
}

// groupIntoRuns sets left, runOf and least. The fork must be locked.
func (u *scaleUp) groupIntoRuns(pods []*engine.Pod) {
	ofSpec := map[*engine.Spec]*int{}
	for i, p := range pods {
		if ofSpec[p.Spec] == nil {
			ofSpec[p.Spec] = new(int)
		}
		if i == 0 || p.Template != pods[i-1].Template {
			u.left = append(u.left, &replicaRun{size: u.fork.eng.PodSize(p.Spec), ofSpec: ofSpec[p.Spec]})
		}

		run := u.left[len(u.left)-1]
		run.pods, u.runOf[podRefOf(p)] = append(run.pods, podRefOf(p)), run
		*run.ofSpec++

		requests := compiledSpecOf(p.Spec).pod.Requests
		if i == 0 {
			maps.Copy(u.least, requests)
		}
		for name, amount := range u.least {
			u.least[name] = min(amount, requests[name])
		}
	}

	maps.DeleteFunc(u.least, func(_ string, amount int64) bool { return amount == 0 })
	u.least[ResourcePods] = 1
}

// isFull reports whether a node has too little left for any of the pending pods.
func (u *scaleUp) isFull(n *engine.Node) bool {
	for name, amount := range u.least {
		if u.fork.eng.FreeByName(n, name) < amount {
			return true
		}
	}
	return false
}

// placeUnblockedPods tries the remaining pods on all nodes again: a pod in one zone makes room in the others under a
// spread.
func (u *scaleUp) placeUnblockedPods() {
	for {
		plan := u.fork.Plan(u.podsWorthAnotherPlan(), PlanOptions{})
		if len(plan.Bind) == 0 {
			return
		}
		u.bindPlacements(plan.Bind)
	}
}

// podsWorthAnotherPlan never returns nil, which Plan would take for all pods. It leaves out pods that fit nowhere, for
// each of which Plan would explain every node's refusal.
func (u *scaleUp) podsWorthAnotherPlan() []PodRef {
	u.fork.lockForSimulation()
	defer u.fork.endSimulation()

	refs, eng := []PodRef{}, u.fork.eng
	hasReservations := len(eng.NominatedPods) > 0 // only Plan knows who may use that room
	for _, run := range u.left {
		p := u.fork.lookupPod(run.pods[0])
		if gangKeyOf(p) != "" ||
			eng.DependsOnOtherPods(p.Template) && (hasReservations || eng.FitsSomewhere(p.Template)) {
			refs = append(refs, run.pods...)
		}
	}
	return refs
}

// bindPlacements bypasses Commit, which would not let a gang grow node by node.
func (u *scaleUp) bindPlacements(binds []Placement) {
	u.fork.lockForWrite()
	defer u.fork.mu.Unlock()

	for _, b := range binds {
		u.fork.rebindPod(u.fork.lookupPod(b.Pod), b)
		if i, added := u.shapeOf[b.Node]; added {
			u.additions[i].Pods = append(u.additions[i].Pods, b.Pod)
		}
		u.runOf[b.Pod].remove(b.Pod)
	}

	u.left = slices.DeleteFunc(u.left, func(run *replicaRun) bool { return len(run.pods) == 0 })
}

func (u *scaleUp) addCandidate(c nodeCandidate) error {
	shape, a := &u.shapes[c.shape], &u.additions[c.shape]
	if err := u.fork.addNodeWithDaemons(c.node, shape.DaemonSets); err != nil {
		return err
	}
	a.Shape, a.Count, a.Price = shape.Node.Name, a.Count+1, a.Price+shape.Price
	u.shapeOf[c.node.Name] = c.shape
	u.withdrawOffers(func(d spreadDomain) bool { return d.containsNode(&c.node) })
	u.bindPlacements(c.binds)
	return nil
}

// bestCandidate returns a candidate without binds if no shape helps.
func (u *scaleUp) bestCandidate() (best nodeCandidate, err error) {
	for i, shape := range u.shapes {
		if shape.Most > 0 && u.additions[i].Count >= shape.Most {
			continue
		}

		c := nodeCandidate{shape: i, node: u.fork.newNodeOfShape(shape.Node, u.additions[i].Count)}
		trial := u.fork.Fork()
		if err := trial.addNodeWithDaemons(c.node, shape.DaemonSets); err != nil {
			return best, err
		}

		u.fillCandidate(trial, &c)
		if len(c.binds) > 0 && (best.binds == nil ||
			cmp.Or(cmp.Compare(best.worth, c.worth), cmp.Compare(c.penalty, best.penalty)) < 0) {
			best = c
		}
	}

	return best, nil
}

// fillCandidate finds the pods that fit on the candidate's node, which trial has, and rates it.
func (u *scaleUp) fillCandidate(trial *State, c *nodeCandidate) {
	trial.lockForSimulation()
	defer trial.endSimulation()

	node, size := trial.eng.Node(c.node.Name), int64(0)
	for _, run := range u.left {
		taken := u.assumeRun(trial, run, node, c)
		size += int64(taken) * run.size
		if taken > 0 && u.isFull(node) {
			break
		}
	}

	if u.lookAhead && len(c.binds) > 0 {
		size += u.sizeHeldBackBySpread(trial, node, c.binds)
	}

	c.worth = float64(size) / u.shapes[c.shape].Price
}

// assumeRun adds as many pods of a run to the candidate as fit on its node, and returns their number.
func (u *scaleUp) assumeRun(trial *State, run *replicaRun, node *engine.Node, c *nodeCandidate) int {
	for i, ref := range run.pods {
		p := trial.lookupPod(ref)
		if trial.eng.FilterNode(p.Template, node) != (engine.Refusal{}) || trial.eng.ExceededQuota(p.Template) != "" {
			return i
		}

		if len(c.binds) == 0 && p.Spec.HasPreferences {
			c.penalty, _ = trial.eng.NodePenalty(p.Template, node)
		}

		device := node.DeviceFor(p.Spec)
		trial.assumePod(p, p.Template, node, device)
		c.binds = append(c.binds, Placement{ref, node.Name, device})
	}

	return len(run.pods)
}

// newNodeOfShape returns a node named after the shape and the first unused number from index on.
func (s *State) newNodeOfShape(shape Node, index int) Node {
	s.lockForRead()
	defer s.mu.Unlock()

	n := shape.clone()
	for ; ; index++ {
		n.Name = fmt.Sprintf("%s-%d", shape.Name, index)
		if s.eng.Node(n.Name) == nil {
			break
		}
	}

	delete(n.Labels, clusterparts.LabelHostname)
	n.Labels = validation.DefaultHostname(n.Name, n.Labels)
	return n
}
