package workload

import (
	"cmp"
	"math"
	"time"
)

// Pool says how many pods a Deployment keeps for [Table.Take]. The set has Buffer pods, and one more for each caller
// that waits, as far as Min and Max allow.
type Pool struct {
	// Buffer is how many pods are kept ready: a number, or up to 99 percent of the ready and the taken pods together,
	// rounded up. Default 0: a pod is started when a caller waits for it.
	Buffer Amount `json:"buffer,omitempty"`
	// Min and Max bound the set's pods and the taken pods together, 0 to 1,000,000. Lowering Max stops no taken pod.
	// A saved pod does not count, and can be restarted beyond Max. Default: no bounds.
	Min int `json:"min,omitempty"`
	Max int `json:"max,omitempty"`
}

// LabelTakenFrom takes the place of [LabelSet] on a taken pod, with the same value.
const LabelTakenFrom = "clusterparts.github.io/taken-from"

// Taken says where a pod was taken from.
type Taken struct {
	Set  string    `json:"set"`  // the store key of the set's row, such as "/cluster/sets/default/python"
	ID   string    `json:"id"`   // TakeOptions.ID, or a random text that no later call can use
	Time time.Time `json:"time"` // by the caller's clock
}

// isOnOffer reports whether the pod can be taken from the set with the given store key.
func (p *Pod) isOnOffer(owner string) bool {
	return p.Owner == owner && p.Origin.Kind == Deployment && p.isHealthy() && !p.Paused()
}

// isTakenFrom reports whether the pod counts as a taken pod of the set with the given store key.
func (p *Pod) isTakenFrom(owner string) bool {
	return p.Status.Taken != nil && p.Status.Taken.Set == owner && (p.isActive() || p.isKept())
}

// countsForPool is isTakenFrom without the pods that take no room.
func (p *Pod) countsForPool(owner string) bool { return p.isTakenFrom(owner) && !p.hasLeftNode() }

func (v *validator) checkPool(s *Set) {
	if s.effectiveKind() != Deployment || s.isReplicaSet() {
		v.Add("pool", "applies only to a Deployment")
	}
	if s.Replicas != 0 {
		v.Add("replicas", "must be 0 in a set with a pool; use pool.buffer")
	}
	if s.Autoscale != nil {
		v.Add("autoscale", "cannot be combined with a pool")
	}

	v.checkAmount("pool.buffer", s.Pool.Buffer, 99)
	checkRange(v, "pool.max", s.Pool.Max, 0, maxPods)
	checkRange(v, "pool.min", s.Pool.Min, 0, cmp.Or(max(s.Pool.Max, 0), maxPods))
}

// countWanted returns how many pods the set is to have beside the taken ones.
func (p *Pool) countWanted(taken, takers int) int {
	total := taken + takers
	if percent, ok := p.Buffer.asPercent(); ok {
		total = (100*total + 99 - percent) / (100 - percent)
	} else {
		total += int(p.Buffer)
	}

	total = min(max(total, p.Min), cmp.Or(p.Max, maxPods))
	return max(total-taken, 0)
}

// roomBeyond returns how many pods the set may have beyond n without exceeding Pool.Max.
func (r *plan) roomBeyond(n int) int {
	if r.set.Pool == nil || r.set.Pool.Max == 0 {
		return math.MaxInt
	}
	return max(r.set.Pool.Max-r.in.Taken-n, 0)
}

// replacementDelay is the least time from the creation of a pool's pod to its replacement, if the pod ends by itself.
// Otherwise a program that fails at once would be started again and again without a pause.
const replacementDelay = 5 * time.Second

// delaysReplacement reports whether a finished pod keeps its place in the pool for now, and counts the pod if so.
func (r *plan) delaysReplacement(p *indexedPod) bool {
	if r.set.Pool == nil || p.Origin.Template != r.hash || p.Status.Stop != "" {
		return false
	}

	age := r.in.Now.Sub(p.Status.Created)
	if age < 0 || age >= replacementDelay {
		return false
	}

	if r.delayed == 0 && p.Status.Exit != nil {
		r.status.addMessage("pod " + p.Name + " has ended before it was taken: " + p.Status.Exit.Message)
	}

	r.delayed++
	r.planAgainAt(p.Status.Created.Add(replacementDelay))
	return true
}

// recentTakes counts the pods that were taken since the last plan.
type recentTakes struct{ updated, outdated int }

// rollPastTakenPods lets each taken pod of the new template take the place of an old pod, as if it had become
// available. Takers prefer those pods, so in a busy pool no plan might ever see one of them ready.
func (r *plan) rollPastTakenPods(old []*TemplateStatus) {
	left := r.in.recentTakes.updated
	for _, t := range old {
		left -= r.shrinkTemplate(t, min(left, t.Replicas))
	}
}

// continueSeries keeps a set that is taken from, unlike others, from using a name twice: whoever has had a pod may
// still use its key. Each series has another tag in its names, and numbers that only grow.
func (r *plan) continueSeries() {
	m := &r.status.Memory
	if m.Series == 0 || m.Numbered >= maxPods {
		m.Series++
		m.Numbered = 0
	}
	r.nextNumber = m.Numbered
}
