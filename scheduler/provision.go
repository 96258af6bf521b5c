package scheduler

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/clusterparts/clusterparts"
)

// Shape is a type of node that can be added, like a node group of the cluster autoscaler.
type Shape struct {
	Node  Node    // the template; its Name names the shape
	Price float64 // per node; must be positive
	Most  int     // maximum number of nodes to add; 0: unlimited

	// DaemonSets are pod templates as for [State.DaemonSetPods]. The templates that select a new node take their
	// requests and ports first. The DaemonSets that have pods in the State (Pod.DaemonSet) count without being listed;
	// a template of the same namespace and name takes precedence. List the DaemonSets that select nodes by affinity:
	// Kubernetes replaces the affinity in their pods, so these DaemonSets would count on every shape.
	DaemonSets []Pod
}

// Addition proposes adding Count nodes of a shape.
type Addition struct {
	Shape string
	Count int
	Pods  []PodRef // the pods that the new nodes would run
	Price float64  // total
}

// ProvisionPlan is the result of [State.PlanProvision].
type ProvisionPlan struct {
	Additions []Addition // in the order of the shapes
	Unplaced  []PodRef   // the pods that would stay pending all the same, sorted
}

func (p ProvisionPlan) totalPrice() (sum float64) {
	for _, a := range p.Additions {
		sum += a.Price
	}
	return sum
}

// Provision returns the Additions of [State.PlanProvision].
func (s *State) Provision(shapes []Shape, pods []PodRef) ([]Addition, error) {
	plan, err := s.PlanProvision(shapes, pods)
	return plan.Additions, err
}

// PlanProvision proposes nodes to add for the given pending pods (nil: all) that fit on no existing node. PlanProvision
// repeatedly picks the shape that fits the most requests for its price, beside the DaemonSet pods. Required spreads
// also count the domains that only a shape has. No node is added for a gang that could not start. Each simulated node
// gets a unique name, which is also its clusterparts.LabelHostname. The error joins a [*clusterparts.FieldError] for
// each invalid shape.
func (s *State) PlanProvision(shapes []Shape, pods []PodRef) (ProvisionPlan, error) {
	if err := validateShapes(shapes); err != nil {
		return ProvisionPlan{}, err
	}

	snapshot := s.Fork() // s may change meanwhile
	shapes = snapshot.withKnownDaemonSets(shapes)
	todo, spread := snapshot.pendingRefs(pods)

	plan, err := snapshot.simulateScaleUp(shapes, todo, false)
	if err != nil || !spread {
		return plan, err
	}

	ahead, err := snapshot.simulateScaleUp(shapes, todo, true)
	if cmp.Or(cmp.Compare(len(ahead.Unplaced), len(plan.Unplaced)),
		cmp.Compare(ahead.totalPrice(), plan.totalPrice())) < 0 {
		plan = ahead
	}

	return plan, err
}

func validateShapes(shapes []Shape) error {
	var errs []error
	for i, shape := range shapes {
		errs = append(errs, shape.Node.Validate())
		for _, template := range shape.DaemonSets {
			errs = append(errs, template.Validate())
		}
		if !(shape.Price > 0) || shape.Most < 0 {
			errs = append(errs, &clusterparts.FieldError{Object: "Provision", Path: fmt.Sprintf("shapes[%d]", i),
				Reason: "Price must be positive and Most must not be negative"})
		}
	}

	return errors.Join(errs...)
}

// pendingRefs returns those of the pods that are pending, never nil, and whether one has a spread that spans node
// groups.
func (s *State) pendingRefs(pods []PodRef) (pending []PodRef, spread bool) {
	s.lockForRead()
	defer s.mu.Unlock()
	pending = []PodRef{}
	for _, p := range s.pendingPods(pods) {
		pending = append(pending, podRefOf(p))
		spread = spread || slices.ContainsFunc(compiledSpecOf(p.Spec).pod.Spread, Spread.spansNodeGroups)
	}
	return pending, spread
}

// simulateScaleUp starts over without the gangs that stay incomplete, until there are none.
func (s *State) simulateScaleUp(shapes []Shape, pods []PodRef, lookAhead bool) (ProvisionPlan, error) {
	todo := pods
	for {
		u := scaleUp{fork: s.Fork(), shapes: shapes, lookAhead: lookAhead,
			runOf: map[PodRef]*replicaRun{}, least: Resources{},
			additions: make([]Addition, len(shapes)), shapeOf: map[string]int{}}
		if err := u.addNodesFor(todo); err != nil {
			return ProvisionPlan{}, err
		}

		rest, short := u.fork.withoutIncompleteGangs(todo, u.additions)
		if !short {
			unplaced, _ := u.fork.pendingRefs(pods)
			slices.SortFunc(unplaced, comparePodRefs)
			return ProvisionPlan{slices.DeleteFunc(u.additions, func(a Addition) bool {
				return a.Count == 0
			}), unplaced}, nil
		}

		todo = rest
	}
}

// withoutIncompleteGangs removes from pods the gangs that got new nodes but stay below their minimum. short reports
// whether there were any.
func (s *State) withoutIncompleteGangs(pods []PodRef, additions []Addition) (rest []PodRef, short bool) {
	s.lockForRead()
	defer s.mu.Unlock()

	incomplete := map[string]bool{}
	for _, a := range additions {
		for _, ref := range a.Pods {
			if key := gangKeyOf(s.lookupPod(ref)); s.isIncomplete(key) {
				incomplete[key] = true
			}
		}
	}

	return slices.DeleteFunc(slices.Clone(pods), func(r PodRef) bool {
		return incomplete[gangKeyOf(s.lookupPod(r))]
	}), len(incomplete) > 0
}
