package workload

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/raftstore"
)

// A set with Rebalance is evened out in rounds. A round begins only while the set is Complete, so the pods' rows are
// all that a new leader needs in order to stay within MaxUnavailable.

const (
	// searchInterval is how often a set looks for moves. Room and budgets change without any change of the set.
	searchInterval = 10 * time.Second
	// maxSearchInterval is for a set that has long found no move, since each search delays the scheduler.
	maxSearchInterval = 5 * time.Minute
	// roundInterval is the least time between the starts of two rounds.
	roundInterval = time.Second
	// futileRoundPause follows a round after which each node has as many pods as before.
	futileRoundPause = 10 * time.Minute

	movedToEvenOut = "it moves to even out its set"
)

// rebalancing is what the controller remembers of a set with Rebalance.
type rebalancing struct {
	nextSearch time.Time
	lastSearch time.Time
	calmSince  time.Time // the last move, or change of a node or of the row
	stuck      map[stuckPods]bool

	before  map[string]int // the pods by node when the round began; nil between rounds
	leaving []string       // the names of the pods that wait for their successors

	// moves counts since the nodes and the row were in these versions. It is limited, because sets whose preferences
	// contradict each other would chase each other for ever.
	moves       int
	nodeChanges int
	row         raftstore.Revision
}

// isSearchDue spaces the searches by a quarter of the time for which nothing has happened.
func (b *rebalancing) isSearchDue(now time.Time) bool {
	calm := b.lastSearch.Sub(b.calmSince)
	return now.Sub(b.lastSearch) >= min(calm/4, maxSearchInterval)
}

// isMovable reports whether a set may move the pod of its own accord. A pod that a node has turned away or evicted
// is where it is for a reason.
func (p *Pod) isMovable() bool {
	s := &p.Status
	isTied := p.StayOnNode || p.Protected || p.Paused() || p.Gang != "" || s.Resize.Pending()
	return p.isHealthy() && !isTied && len(s.Unfit) == 0 && s.Evictions == 0
}

// addRebalancedPods has a Deployment's plan replace the pods of a round as it does for a drain. A drain goes first.
func (m *managedSet) addRebalancedPods(in *Input) {
	b := m.rebalancing
	if b == nil {
		return
	}
	if len(in.Leaving) > 0 || !m.set.Rebalance || m.set.Paused {
		b.leaving = nil
		return
	}

	b.leaving = slices.DeleteFunc(b.leaving, func(name string) bool {
		p := m.planner.pods.byName[name]
		return p == nil || !p.isMovable()
	})
	in.Leaving, in.evensOut = b.leaving, true
}

// rebalanceSet follows a plan that was committed. It returns when to plan again, or 0 for a set that does not ask.
func (c *ownerController) rebalanceSet(ctx context.Context, m *managedSet, changes *Changes) (time.Duration, error) {
	if !m.set.Rebalance || c.ForkScheduler == nil {
		m.rebalancing = nil
		return 0, nil
	}
	if m.rebalancing == nil {
		m.rebalancing = &rebalancing{stuck: map[stuckPods]bool{}}
	}

	b := m.rebalancing
	if len(b.leaving) > 0 && !changes.Surges { // a successor does not get on, or a rollout has begun
		b.leaving = nil
		return time.Millisecond, nil
	}
	if len(b.leaving) > 0 || changes.changesRows() || !m.isAtRest() {
		return searchInterval, nil
	}

	if b.before != nil && maps.Equal(b.before, m.planner.pods.countByNode()) {
		b.nextSearch = time.Now().Add(futileRoundPause)
	}

	b.before = nil
	if wait := time.Until(b.nextSearch); wait > 0 {
		return wait, nil
	}

	b.nextSearch = time.Now().Add(searchInterval)
	moved, err := c.beginRound(ctx, m, changes.Surges)
	if err != nil || moved == 0 {
		return searchInterval, err
	}

	b.moves += moved
	b.calmSince = time.Now()
	b.before = m.planner.pods.countByNode()
	b.nextSearch = time.Now().Add(roundInterval)
	return time.Millisecond, nil
}

// isAtRest is false also for an update that a Partition or OnDelete holds.
func (m *managedSet) isAtRest() bool {
	s := &m.status
	isUpdated := s.Updated == s.Active || m.set.isReplicaSet()
	return s.State == Complete && s.Retirement == "" && s.Stopping == 0 && s.Available == s.Replicas && isUpdated
}

func (x *podIndex) countByNode() map[string]int {
	counts := map[string]int{}
	for _, p := range x.byName {
		counts[p.Status.Node]++
	}
	return counts
}

// beginRound returns how many pods have begun to move.
func (c *ownerController) beginRound(ctx context.Context, m *managedSet, maySurge bool) (int, error) {
	allowed := min(c.countAllowedMoves(m), max(maxBytesPerWrite/(m.podBytes+perPodOverhead), 1))
	b := m.rebalancing
	if allowed <= 0 || !b.isSearchDue(time.Now()) {
		return 0, nil
	}

	b.lastSearch = time.Now()
	search, err := c.prepareSearch(ctx, m)
	if search == nil {
		return 0, err
	}

	surge, unavailable := m.moveLimits()
	if !maySurge {
		surge = 0
	}

	moving := search.findMoves(min(max(surge, unavailable), allowed))
	if len(moving) == 0 || !search.isCurrent() {
		return 0, nil
	}

	for _, p := range search.confirmMoves(moving[:min(surge, len(moving))], true) {
		b.leaving = append(b.leaving, p.Name)
	}
	if len(b.leaving) > 0 {
		return len(b.leaving), nil
	}

	return c.evictToEvenOut(ctx, m, search.confirmMoves(moving[:min(unavailable, len(moving))], false))
}

// countAllowedMoves grants a set one move for each of its pods, and again after each change of a node or of its row.
func (c *ownerController) countAllowedMoves(m *managedSet) int {
	c.mu.Lock()
	defer c.mu.Unlock()

	b := m.rebalancing
	if b.nodeChanges != c.nodeHistory.changes || b.row != m.row.Mod {
		b.moves, b.nodeChanges, b.row = 0, c.nodeHistory.changes, m.row.Mod
		b.calmSince = time.Now()
	}
	return m.status.Replicas - b.moves
}

// moveLimits returns the limits of a rolling update. A set with another strategy moves one pod at a time.
func (m *managedSet) moveLimits() (surge, unavailable int) {
	if m.set.Kind == StatefulSet || m.set.Strategy == Recreate {
		return 0, max(m.set.MaxUnavailable.resolve(m.status.Replicas, false), 1)
	}

	update := plan{set: &m.set, status: &m.status, in: Input{Taken: m.status.Taken}}
	return update.rolloutLimits()
}

// prepareSearch returns nil while no scheduler runs.
func (c *ownerController) prepareSearch(ctx context.Context, m *managedSet) (*moveSearch, error) {
	if err := c.awaitLedger(ctx); err != nil {
		return nil, err
	}

	state := c.ForkScheduler()
	if state == nil {
		return nil, nil
	}

	isUnfit := map[string]bool{}
	for _, p := range m.planner.pods.byName {
		for _, node := range p.Status.Unfit {
			isUnfit[node] = true
		}
	}

	return &moveSearch{
		state:   state,
		pods:    m.planner.pods,
		stuck:   m.rebalancing.stuck,
		mayMove: func(p *Pod) bool { return p.isMovable() && c.ledger.pinnedBy(p) == "" },
		mayReceive: func(node string) bool {
			c.mu.Lock()
			defer c.mu.Unlock()
			return !isUnfit[node] && c.nodeHistory.isSteady(node)
		},
	}, nil
}

// evictToEvenOut evicts as many of the first pods as the disruption budgets allow, and returns how many.
func (c *ownerController) evictToEvenOut(ctx context.Context, m *managedSet, moving []*Pod) (int, error) {
	var spent disruptions
	for i, p := range moving {
		exhausted, err := c.spendInto(ctx, &spent, p, false)
		if err != nil {
			return 0, err
		}
		if exhausted != "" {
			moving = moving[:i]
			break
		}
	}

	if len(moving) == 0 {
		return 0, nil
	}

	rev, err := c.Store.Update(ctx, func(tx *raftstore.Tx) error {
		if err := c.markMovingTx(tx, m, moving); err != nil {
			return err
		}
		return spent.commitTx(tx, c.Pods)
	}, c.Fenced())

	if err != nil {
		return 0, fmt.Errorf("moving pods to even out %s: %w", m.key, err)
	}

	return len(moving), c.awaitPods(ctx, rev) // or the next plan would find the set at rest
}

// markMovingTx returns errOutdated if the set has changed, or if a pod has meanwhile been taken, paused or stopped.
func (c *ownerController) markMovingTx(tx *raftstore.Tx, m *managedSet, moving []*Pod) error {
	if kv, err := tx.Get(m.owner); err != nil || kv.Mod != m.row.Mod {
		return errOutdated
	}

	for _, p := range moving {
		err := c.Pods.raw.UpdateTx(tx, p.Key(), func(stored *Pod) error {
			if !m.ownsPod(stored) || !stored.isMovable() || stored.Status.Placement != p.Status.Placement {
				return errOutdated
			}
			stored.markEvictedTx(tx, cause.Evicted, movedToEvenOut)
			return nil
		})

		if errors.Is(err, raftstore.ErrNotFound) {
			return errOutdated
		}
		if err != nil {
			return err
		}
	}

	return nil
}
