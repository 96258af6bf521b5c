package workload

import (
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

// A Job counts a pod that ends by itself from the pod's row. A pod that somebody deletes is counted into Memory
// instead, by the plan that marks the pod as Counted. The row stays until then, as under Kubernetes' finalizer.

// markAbortedTx is called before a pod is told of its deletion. discardTx takes the mark back.
func (p *Pod) markAbortedTx(tx *raftstore.Tx) {
	if p.isAbortable() && countsAbortedTx(tx, p.Owner) {
		p.Status.Aborted = true
	}
}

func (p *Pod) isAbortable() bool {
	return p.Origin.Kind == Job && p.DeleteOnEviction && p.Status.Stop != Delete && !p.Finished() &&
		!p.AwaitsAdmission()
}

// countsAbortedTx reports whether a Job's pods have DeleteOnEviction by Kubernetes' rule, and not from their template.
func countsAbortedTx(tx *raftstore.Tx, job string) bool {
	// No manifest can ask for that field. Reading the status makes a deletion conflict with the Job's plans.
	if strings.HasPrefix(job, manifestPrefix) {
		return true
	}

	_, status := readStatusTx(tx, job)
	return status.Memory.CountsAborted
}

// keepEarlierPolicy takes from a manifest's Job the rules that had no effect when the Job began. It does not modify
// what Policy points to.
//
// stored: v0.4.0
func (s *Set) keepEarlierPolicy(status *Status) {
	isEarlierJob := s.Kind == Job && s.Manifest != nil && len(status.Templates) > 0 && !status.Memory.CountsAborted
	if !isEarlierJob || s.Policy == nil {
		return
	}

	policy := *s.Policy
	policy.ReplaceAfterStop = false
	policy.OnExit = slices.Clone(policy.OnExit)
	for i := range policy.OnExit {
		policy.OnExit[i].Conditions = nil
	}
	s.Policy = &policy
}

// awaitsCount reports whether the pod's Job has yet to learn that the pod was aborted.
func (p *Pod) awaitsCount() bool {
	return p.Origin.Kind == Job && p.Status.Aborted && !p.Status.Counted
}

// countAbortedPods has to be the first step that deletes pods, since each deletion marks its pod as Counted.
func (r *plan) countAbortedPods() {
	awaitsEnd := r.set.Policy.replacesAfterStop()
	r.pods.uncounted.Scan(func(number int) bool {
		p := r.pods.byNumber[number]
		switch {
		case awaitsEnd && !p.Finished():
		case !r.deletePod(p):
			return false
		case !r.status.Memory.CountsAborted:
		case awaitsEnd && r.status.isDecided() && r.status.Memory.Failure == "": // Kubernetes counts no later end
		case awaitsEnd && p.Status.Phase == Succeeded:
			r.rememberSuccess(p.Pod)
		default:
			r.rememberFailure(p.Pod, r.in.Now)
			if r.set.Policy.judgeFailure(p.Pod) == FailJob && !r.status.isDecided() {
				r.failByPolicy(p.Pod)
			}
		}
		return true
	})
}

// wholeJob is the key in Memory.Backoffs of a Job whose indexes share one backoff.
const wholeJob = -1

// rememberBackoff keeps the wait after a failure from going with the pod's row.
func (r *plan) rememberBackoff(p *Pod, failed time.Time) {
	m := &r.status.Memory
	key := p.Origin.Index
	if !r.set.Policy.countsByIndex() {
		key = wholeJob
		if _, lastSuccess := r.findFailuresInARow(); failed.Before(lastSuccess) {
			return
		}
	}

	before, isListed := m.Backoffs[key]
	if !m.CountsAborted || !isListed && len(m.Backoffs) >= maxListed {
		return
	}

	if m.Backoffs == nil {
		m.Backoffs = map[int]TimedCount{}
	}
	m.Backoffs[key] = TimedCount{Time: laterOf(before.Time, failed), Count: before.Count + 1}
}

// endBackoff forgets the failures that a success has followed.
func (m *Memory) endBackoff(succeeded time.Time) {
	if succeeded.After(m.Backoffs[wholeJob].Time) {
		delete(m.Backoffs, wholeJob)
	}
}
