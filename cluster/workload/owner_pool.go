package workload

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// byTakenFrom indexes the cache of pods by Taken.Set.
const byTakenFrom = "takenFrom"

func takenFromKeysOf(p *Pod) []string {
	if p.Status.Taken == nil {
		return nil
	}
	return []string{p.Status.Taken.Set}
}

// poolState is what the controller knows of a set's taken pods and of the callers that wait.
type poolState struct {
	idByPod map[string]string
	podByID map[string]string
	demands []table.Row[demand]
	recent  recentTakes

	refillAt time.Time // zero unless paceRefill holds the next plan back
}

// noteTakenPod gets each changed pod before the planner does, and from the same read, so that no plan counts a pod
// twice or not at all. p is nil for a pod that is gone.
func (m *managedSet) noteTakenPod(key string, p *Pod) {
	s := &m.pool
	if id := s.idByPod[key]; s.podByID[id] == key {
		delete(s.podByID, id)
	}
	delete(s.idByPod, key)

	if p == nil || p.Status.Taken == nil {
		return
	}

	if before := m.planner.pods.byName[p.Name]; before != nil && before.Origin.Template == m.planner.hash {
		s.recent.updated++
	} else if before != nil {
		s.recent.outdated++
	}

	if p.countsForPool(m.owner) {
		if s.idByPod == nil {
			s.idByPod, s.podByID = map[string]string{}, map[string]string{}
		}
		s.idByPod[key], s.podByID[p.Status.Taken.ID] = p.Status.Taken.ID, key
	}
}

// refillDelay lets a taker's first command run before the replacement starts, which would take its CPU.
const refillDelay = 100 * time.Millisecond

// paceRefill returns how long the plan after a take is to wait. A pool that is running low does not wait.
func (m *managedSet) paceRefill() time.Duration {
	s := &m.pool
	justTaken := len(s.idByPod) - m.status.Taken
	hasReserve := m.planner.pods.counts.Ready >= justTaken && len(s.demands) == 0

	if justTaken > 0 && hasReserve && m.status.Observed == m.row.Mod {
		if s.refillAt.IsZero() {
			s.refillAt = time.Now().Add(refillDelay)
		}
		if wait := time.Until(s.refillAt); wait > 0 {
			return wait
		}
	}

	s.refillAt = time.Time{}
	return 0
}

// readDemands comes before the pods are read. A take ends a demand and removes a pod at once, and a plan that saw only
// the former would delete a pod that another caller waits for.
func (c *ownerController) readDemands(ctx context.Context, m *managedSet) error {
	hadDemands := len(m.pool.demands) > 0
	m.pool.demands = c.demands.By(ByOwner, m.owner)
	if !hadDemands {
		return nil
	}

	rev := c.demands.Revision()
	return errors.Join(c.PodCache.WaitRevision(ctx, rev), c.podsRead.Wait(ctx, rev))
}

// gatherTakes comes after the pods are read, so it knows of each take that the plan does.
func (c *ownerController) gatherTakes(ctx context.Context, m *managedSet, in *Input) error {
	unserved := map[string]bool{}
	for _, row := range m.pool.demands {
		isPermitted := strings.HasPrefix(row.Key, m.owner+"|") // permissions go by the key
		if isPermitted && m.pool.podByID[row.Value.ID] == "" {
			unserved[row.Value.ID] = true
		}
	}

	in.Taken, in.Takers, in.recentTakes = len(m.pool.idByPod), len(unserved), m.pool.recent
	if m.status.Memory.Series > 0 {
		return nil
	}

	_, err := c.Store.Get(ctx, takenFromKey(m.owner), raftstore.Local())
	in.wasTakenFrom = err == nil
	return ignoreNotFound(err)
}
