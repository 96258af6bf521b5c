package workload

import (
	"math"
	"slices"

	"github.com/clusterparts/clusterparts/scheduler"
)

// maxRankings is for how many pods one search ranks the nodes, which delays the scheduler.
const maxRankings = 64

// moveSearch asks a copy of the scheduler's state which pods of one set would be placed better today.
type moveSearch struct {
	state      *scheduler.State // is not modified
	pods       *podIndex
	mayMove    func(p *Pod) bool
	mayReceive func(node string) bool
	// stuck has what was tried in vain, so that the next search of a large set goes on where this one has ended.
	stuck map[stuckPods]bool
}

// stuckPods stands for all the set's pods on a node, or for one pod that has claims.
type stuckPods struct{ node, name string }

// findMoves returns up to limit pods, each of which has a better node once those before it have moved.
func (s *moveSearch) findMoves(limit int) (moving []*Pod) {
	trial := s.state.Fork()
	rankings := 0
	for _, p := range s.listByCrowding() {
		if len(moving) == limit || rankings == maxRankings {
			return moving
		}

		alike := stuckPods{node: p.Status.Node}
		if len(p.Claims) > 0 {
			alike.name = p.Name
		}
		if s.stuck[alike] || !s.mayMove(p.Pod) {
			continue
		}

		rankings++
		if s.tryMove(trial, p.Pod) {
			moving = append(moving, p.Pod)
		} else {
			s.stuck[alike] = true
		}
	}

	clear(s.stuck)
	return moving
}

// listByCrowding begins with the cheapest pod of the node that has the most.
func (s *moveSearch) listByCrowding() (all []crowdedPod) {
	onNode := map[string]int{}
	for _, hash := range s.pods.listTemplates() {
		s.pods.templates[hash].byValue.Reverse(func(p *indexedPod) bool {
			all = append(all, crowdedPod{p, onNode[p.Status.Node]})
			onNode[p.Status.Node]++
			return true
		})
	}

	slices.SortStableFunc(all, func(a, b crowdedPod) int { return b.neighbours - a.neighbours })
	return all
}

// tryMove moves a pod within trial, if the scheduler's first choice is strictly better than the pod's node.
func (s *moveSearch) tryMove(trial *scheduler.State, p *Pod) bool {
	ref := scheduler.ParseRef(p.Key())
	ranking := trial.Rank(ref, math.MaxInt)
	if len(ranking) == 0 || !s.mayReceive(ranking[0].Node) {
		return false
	}

	here := slices.IndexFunc(ranking, func(r scheduler.Rating) bool { return r.Node == p.Status.Node })
	if here >= 0 && ranking[here].Against <= ranking[0].Against {
		return false
	}
	if here < 0 && !isOnlySkewed(trial.ExplainNode(ref, p.Status.Node)) {
		return false
	}

	moved, _ := trial.Pod(ref)
	moved.Node, moved.Share.Device = ranking[0].Node, 0
	return trial.SetPod(moved) == nil
}

// isOnlySkewed reports whether a required Spread is all that speaks against a node. A cordon or a taint is no request
// to move the pods that are there.
func isOnlySkewed(objections []scheduler.Objection) bool {
	isOther := func(o scheduler.Objection) bool { return o.Filter != scheduler.FilterSpread }
	return len(objections) > 0 && !slices.ContainsFunc(objections, isOther)
}

// isCurrent reports whether the scheduler has all the set's pods where they are.
func (s *moveSearch) isCurrent() bool {
	for _, p := range s.pods.byName {
		known, _ := s.state.Pod(scheduler.ParseRef(p.Key()))
		if p.isActive() && (known.Node != p.Status.Node || known.Terminating) {
			return false
		}
	}
	return true
}

// confirmMoves returns as many of the first pods as the scheduler's own plan would take to other nodes. Unlike a
// ranking, a plan knows quotas, and sees the pods leave together. With surge, the pods stay while successors are
// placed.
func (s *moveSearch) confirmMoves(moving []*Pod, surge bool) []*Pod {
	for len(moving) > 0 && !s.wouldPlaceElsewhere(moving, surge) {
		moving = moving[:len(moving)/2]
	}
	return moving
}

func (s *moveSearch) wouldPlaceElsewhere(moving []*Pod, surge bool) bool {
	trial := s.state.Fork()
	isSource := map[string]bool{}
	var names []string
	for _, p := range moving {
		names = append(names, p.Name)
	}

	var pending []scheduler.PodRef
	for _, p := range moving {
		next, _ := trial.Pod(scheduler.ParseRef(p.Key()))
		next.Node, next.Share.Device = "", 0
		if surge {
			next.Name = p.UID() // any name that is free
		}
		if surge && len(p.Spread) > 0 { // as the leader's scheduler will see the successor
			next.Replaces = names
		}
		if trial.SetPod(next) != nil {
			return false
		}

		isSource[p.Status.Node] = true
		pending = append(pending, next.Ref())
	}

	placements := trial.Plan(pending, scheduler.PlanOptions{}).Bind
	isFutile := func(to scheduler.Placement) bool { return isSource[to.Node] || !s.mayReceive(to.Node) }
	return len(placements) == len(moving) && !slices.ContainsFunc(placements, isFutile)
}
