package scheduler

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
)

// scaleUp adds nodes to a fork, one at a time, and binds pending pods to them.
type scaleUp struct {
	fork      *State
	shapes    []Shape
	lookAhead bool // see sizeHeldBackBySpread

	left      []PodRef         // still pending
	sizes     map[PodRef]int64 // computed up front, because new nodes change the scale
	additions []Addition       // by shape
	shapeOf   map[string]int   // by name of an added node
	offers    []domainOffer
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
	if err := u.placeOnExistingNodes(pods); err != nil {
		return err
	}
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

		if err := u.placeUnblockedPods(); err != nil {
			return err
		}
	}

	return nil
}

func (u *scaleUp) placeOnExistingNodes(pods []PodRef) error {
	plan := u.fork.Plan(pods, PlanOptions{})
	if _, err := u.fork.Commit(plan); err != nil {
		return err
	}

	u.fork.lockForWrite()
	unplaced := slices.AppendSeq([]PodRef{}, maps.Keys(plan.Unplaced))
	slices.SortFunc(unplaced, comparePodRefs)

	for _, p := range u.fork.pendingPods(unplaced) {
		u.left, u.sizes[podRefOf(p)] = append(u.left, podRefOf(p)), u.fork.eng.PodSize(p.Spec)
	}
	u.fork.mu.Unlock()

	return u.placeUnblockedPods()
}

// placeUnblockedPods tries the remaining pods on all nodes again: a pod in one zone makes room in the others under a
// spread.
func (u *scaleUp) placeUnblockedPods() error {
	for {
		plan := u.fork.Plan(u.podsThatDependOnOthers(), PlanOptions{})
		if len(plan.Bind) == 0 {
			return nil
		}
		if err := u.bindPlacements(plan.Bind); err != nil {
			return err
		}
	}
}

// podsThatDependOnOthers never returns nil, which Plan would take for all pods.
func (u *scaleUp) podsThatDependOnOthers() []PodRef {
	u.fork.lockForRead()
	defer u.fork.mu.Unlock()
	refs := []PodRef{}
	for _, ref := range u.left {
		if p := u.fork.lookupPod(ref); u.fork.eng.DependsOnOtherPods(p.Template) || gangKeyOf(p) != "" {
			refs = append(refs, ref)
		}
	}
	return refs
}

// bindPlacements bypasses Commit, which would not let a gang grow node by node.
func (u *scaleUp) bindPlacements(binds []Placement) error {
	bound := map[PodRef]bool{}
	for _, b := range binds {
		p, _ := u.fork.Pod(b.Pod)
		p.Node, p.Share.Device, bound[b.Pod] = b.Node, b.Device, true
		if err := u.fork.SetPod(p); err != nil {
			return err
		}
		if i, added := u.shapeOf[b.Node]; added {
			u.additions[i].Pods = append(u.additions[i].Pods, b.Pod)
		}
	}

	u.left = slices.DeleteFunc(u.left, func(r PodRef) bool { return bound[r] })
	return nil
}

func (u *scaleUp) addCandidate(c nodeCandidate) error {
	shape, a := &u.shapes[c.shape], &u.additions[c.shape]
	if err := u.fork.addNodeWithDaemons(c.node, shape.DaemonSets); err != nil {
		return err
	}
	a.Shape, a.Count, a.Price = shape.Node.Name, a.Count+1, a.Price+shape.Price
	u.shapeOf[c.node.Name] = c.shape
	u.withdrawOffers(func(d spreadDomain) bool { return d.containsNode(&c.node) })
	return u.bindPlacements(c.binds)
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

	node, refused, size := trial.eng.Node(c.node.Name), map[engine.Template]bool{}, int64(0)
	for _, ref := range u.left {
		p := trial.lookupPod(ref)
		if refused[p.Template] {
			continue
		}

		device, ok := trial.eng.FitsWithoutClass(p.Template, node)
		if !ok || trial.eng.ExceededQuota(p.Template) != "" {
			// With inter-pod constraints, a later replica may still fit.
			refused[p.Template] = !trial.eng.DependsOnOtherPods(p.Template)
			continue
		}

		if len(c.binds) == 0 && (p.Spec.HasPreferences || p.Spec.HasSoftSpread) {
			c.penalty, _ = trial.eng.NodePenalty(p.Template, node)
		}

		trial.assumePod(p, p.Template, node, device)
		c.binds, size = append(c.binds, Placement{ref, node.Name, device}), size+u.sizes[ref]
	}

	if u.lookAhead && len(c.binds) > 0 {
		size += u.sizeHeldBackBySpread(trial, node, c.binds)
	}

	c.worth = float64(size) / u.shapes[c.shape].Price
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

	if n.Labels == nil {
		n.Labels = clusterparts.Labels{}
	}

	n.Labels[clusterparts.LabelHostname] = n.Name
	return n
}
