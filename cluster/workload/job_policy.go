package workload

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
)

// JobPolicy has further rules for the end of a Job. Set.Retries and Set.Deadline apply too.
type JobPolicy struct {
	// OnExit has at most 20 rules that say what follows from a failed pod. The first rule that matches applies. OnExit
	// needs the restart policy Never. Default: the pod counts as a failure.
	OnExit []ExitRule `json:"onExit,omitempty"`
	// RetriesPerIndex is how many failed pods each index survives. Each index has a backoff of its own. When an index
	// has failed, the other indexes continue, and the Job fails when they have ended. RetriesPerIndex needs Indexed and
	// the restart policy Never. Default: no limit.
	RetriesPerIndex *int `json:"retriesPerIndex,omitempty"`
	// MaxFailedIndexes is how many indexes may fail before the Job fails at once. MaxFailedIndexes needs
	// RetriesPerIndex. Default: no limit.
	MaxFailedIndexes *int `json:"maxFailedIndexes,omitempty"`
	// Success completes an indexed Job, and stops its pods, as soon as one of at most 20 rules is met. Default: all
	// indexes must succeed.
	Success []SuccessRule `json:"success,omitempty"`
	// ReplaceAfterStop replaces a deleted pod only once the pod has stopped, so that no two pods do the same work.
	// Manifests say "podReplacementPolicy: Failed". Default: the new pod may start while the old pod stops.
	ReplaceAfterStop bool `json:"replaceAfterStop,omitempty"`
}

// ExitRule matches a failed pod by the exit code of a container, or by a condition. The code 0 never matches.
type ExitRule struct {
	Action    ExitAction `json:"action"`              // required
	Codes     []int      `json:"codes"`               // at most 255; required without Conditions
	Except    bool       `json:"except,omitempty"`    // all other codes match instead
	Container string     `json:"container,omitempty"` // default: any
	// Conditions match a pod that has one of them, by Type and True. The types are those of Kubernetes' API, such as
	// "DisruptionTarget" for a pod that was evicted. A rule has at most 20 conditions. Default: none.
	Conditions []PodCondition `json:"conditions,omitempty"`
}

// ExitAction is what follows from a failed pod.
type ExitAction string

// The actions.
const (
	CountFailure  ExitAction = "Count"     // it uses up a retry
	IgnoreFailure ExitAction = "Ignore"    // it does not
	FailIndex     ExitAction = "FailIndex" // its index is not tried again; needs RetriesPerIndex
	FailJob       ExitAction = "FailJob"
)

// SuccessRule is met when Count of the Indexes have succeeded. At least one of the two is required.
type SuccessRule struct {
	Indexes string `json:"indexes,omitempty"` // rising, as in "0,2-4"; default: all
	Count   int    `json:"count,omitempty"`   // default: all of Indexes
}

const (
	reasonSuccessPolicy = "SuccessPolicy"
	maxJobRules         = 20
)

func (p *JobPolicy) countsByIndex() bool { return p != nil && p.RetriesPerIndex != nil }

func (p *JobPolicy) replacesAfterStop() bool { return p != nil && p.ReplaceAfterStop }

func (v *validator) checkJobPolicy(s *Set) {
	p, restarts := s.Policy, s.Pod.Restart == OnFailure
	if len(p.OnExit) > maxJobRules || len(p.OnExit) > 0 && restarts {
		v.Addf("policy.onExit", "must have at most %d rules, and needs the restart policy Never", maxJobRules)
	}

	for i, rule := range p.OnExit {
		path := fmt.Sprintf("policy.onExit[%d]", i)
		checkOneOf(v, path+".action", rule.Action, CountFailure, IgnoreFailure, FailIndex, FailJob)
		_, hasUnnamed := findCondition(rule.Conditions, "")
		switch {
		case rule.Action == "" || len(rule.Codes)+len(rule.Conditions) == 0 || len(rule.Codes) > 255:
			v.Add(path, "must have an action, and 1 to 255 exit codes or a condition")
		case len(rule.Conditions) > maxJobRules || hasUnnamed:
			v.Addf(path, "must have at most %d conditions, each with a type", maxJobRules)
		case rule.Action == FailIndex && !p.countsByIndex():
			v.Add(path+".action", "needs a limit of retries for each index")
		}
	}

	if p.countsByIndex() {
		checkRange(v, "policy.retriesPerIndex", *p.RetriesPerIndex, 0, math.MaxInt32)
		if !s.Indexed || restarts {
			v.Add("policy.retriesPerIndex", "needs an indexed Job with the restart policy Never")
		}
	}

	if n := p.MaxFailedIndexes; n != nil && (*n < 0 || !p.countsByIndex()) {
		v.Add("policy.maxFailedIndexes", "must not be negative, and needs a limit of retries for each index")
	}

	if len(p.Success) > maxJobRules || len(p.Success) > 0 && !s.Indexed {
		v.Addf("policy.success", "must have at most %d rules, and needs an indexed Job", maxJobRules)
	}

	for i, rule := range p.Success {
		path := fmt.Sprintf("policy.success[%d]", i)
		if runs := parseRuns(rule.Indexes, s.Completions); runs == nil || rule == (SuccessRule{}) {
			v.Add(path, `must have a count, or rising indexes below the completions, such as "0,2-4"`)
		} else {
			checkRange(v, path+".count", rule.Count, 0, countInRuns(runs))
		}
	}
}

func (p *JobPolicy) judgeFailure(pod *Pod) ExitAction {
	if p == nil {
		return CountFailure
	}

	containers := pod.Status.Containers
	if len(containers) == 0 {
		containers = []ContainerStatus{{Name: pod.mainContainer().Name, Exit: pod.Status.Exit}}
	}

	for _, rule := range p.OnExit {
		if slices.ContainsFunc(rule.Conditions, pod.hasEndedWith) {
			return rule.Action
		}

		for _, c := range containers {
			hasFailed := c.Exit != nil && c.Exit.Code != 0 && !pod.hasMadeUpCode(c.Exit)
			isMeant := rule.Container == "" || rule.Container == c.Name
			if hasFailed && isMeant && slices.Contains(rule.Codes, c.Exit.Code) != rule.Except {
				return rule.Action
			}
		}
	}

	return CountFailure
}

// hasMadeUpCode reports whether no container has exited with the code: the node has rejected the pod, or has not told
// how the aborted pod ended.
func (p *Pod) hasMadeUpCode(exit *Exit) bool {
	return exit.Cause == cause.Rejected || p.Status.Aborted && exit.Cause == cause.Deleted
}

// retriesUsed is what a failure costs its index.
var retriesUsed = map[ExitAction]int64{CountFailure: 1, FailJob: 1, FailIndex: math.MaxInt32 + 1}

// jobFailures sorts the failed pods of a Job by its policy.
type jobFailures struct {
	policy  *JobPolicy
	ignored int
	fatal   intSet                     // the numbers of those that fail the Job
	byIndex multiMap[int, *indexedPod] // only with RetriesPerIndex
}

func (x *jobFailures) tallyFailedPod(p *indexedPod, added bool) {
	switch x.policy.judgeFailure(p.Pod) {
	case IgnoreFailure:
		x.ignored += signOf(added)
	case FailJob:
		x.fatal.setMember(p.Origin.Number, added)
	}
	if x.policy.countsByIndex() {
		x.byIndex.setEntry(p.Origin.Index, p, added)
	}
}

// rememberFailure counts a failed pod whose row counts no longer.
func (r *plan) rememberFailure(p *Pod, failed time.Time) {
	r.rememberBackoff(p, failed)

	m := &r.status.Memory
	action := r.set.Policy.judgeFailure(p)
	if action == IgnoreFailure {
		return
	}

	m.Failed++
	if r.set.Policy.countsByIndex() && !r.status.isDecided() && r.status.Finished.IsZero() {
		if m.IndexFailures == nil {
			m.IndexFailures = map[int]int64{}
		}
		m.IndexFailures[p.Origin.Index] += retriesUsed[action]
	}
}

// applyJobPolicy lists the indexes, and fails the Job if its policy says so. The pods that this plan removes must not
// be in Memory yet.
func (r *plan) applyJobPolicy() {
	s, x := r.status, r.failures
	if r.indexes != nil {
		succeeded := r.listSucceeded()
		s.SucceededIndexes = formatRuns(succeeded)
		if r.set.Manifest != nil { // it may have shrunk
			s.Succeeded = countInRuns(succeeded)
		}
	}
	if x == nil {
		return
	}

	s.Failed -= x.ignored
	if s.isDecided() || !s.Finished.IsZero() {
		return
	}

	switch failed, limit := r.barFailedIndexes(), x.policy.MaxFailedIndexes; {
	case x.fatal.Len() > 0:
		r.failByPolicy(r.pods.byNumber[x.fatal.memberAt(0)].Pod)
	case s.Memory.CountsAborted && s.Failed > r.set.Retries: // in Kubernetes that reason comes first
	case limit != nil && failed > *limit:
		s.Reason = "MaxFailedIndexesExceeded"
		s.Memory.Failure = fmt.Sprintf("more than %d of its indexes failed%s", *limit, r.describeLastFailure())
	case failed > 0 && failed+s.Succeeded >= s.Replicas:
		s.Reason = "FailedIndexes"
		s.Memory.Failure = fmt.Sprintf("%d of its indexes failed%s", failed, r.describeLastFailure())
	}
}

func (r *plan) failByPolicy(p *Pod) {
	r.status.Reason = "PodFailurePolicy"
	r.status.Memory.Failure = "the end of pod " + p.Name + " matches a rule with the action FailJob"
}

// indexFailures are the failures of one index of a Job with RetriesPerIndex.
type indexFailures struct {
	TimedCount       // all of them, and when the latest was
	used       int64 // the retries that they cost
	isBarred   bool  // the index has failed for good, or waits
}

// sumIndexFailures visits all failed pods.
func (r *plan) sumIndexFailures() map[int]indexFailures {
	m := &r.status.Memory
	all := map[int]indexFailures{}
	for index, used := range m.IndexFailures {
		all[index] = indexFailures{used: used}
	}
	for index, removed := range m.Backoffs {
		all[index] = indexFailures{TimedCount: removed, used: m.IndexFailures[index]}
	}

	for index, pods := range r.failures.byIndex {
		sum := all[index]
		for p := range pods {
			sum.Count++
			sum.Time = laterOf(sum.Time, p.exitTime())
			sum.used += retriesUsed[r.set.Policy.judgeFailure(p.Pod)]
		}
		all[index] = sum
	}

	return all
}

// barFailedIndexes returns how many have failed for good.
func (r *plan) barFailedIndexes() int {
	if !r.set.Policy.countsByIndex() {
		return 0
	}

	var failed [][2]int
	succeeded := r.listSucceeded()
	r.failedAt = r.sumIndexFailures()
	for _, index := range slices.Sorted(maps.Keys(r.failedAt)) {
		sum := r.failedAt[index]
		switch end := r.set.endOfBackoff(sum.TimedCount); {
		case isInRuns(succeeded, index) || index >= r.status.Replicas:
			delete(r.status.Memory.Backoffs, index)
		case sum.used > int64(*r.set.Policy.RetriesPerIndex):
			delete(r.status.Memory.Backoffs, index)
			sum.isBarred = true
			failed = addToRuns(failed, index)
		case r.in.Now.Before(end):
			sum.isBarred = true
			r.planAgainAt(end)
		}
		r.failedAt[index] = sum
	}

	r.status.FailedIndexes = formatRuns(failed)
	return countInRuns(failed)
}

func (r *plan) listSucceeded() [][2]int {
	return cutRuns(joinRuns(r.indexes.succeeded, r.status.Memory.Indexes), r.status.Replicas)
}

func (r *plan) meetsSuccessRule() bool {
	return r.set.Policy != nil && slices.ContainsFunc(r.set.Policy.Success, func(rule SuccessRule) bool {
		named := parseRuns(rule.Indexes, r.set.Completions)
		succeeded := r.listSucceeded()
		inBoth := countInRuns(named) + countInRuns(succeeded) - countInRuns(joinRuns(named, succeeded))
		return inBoth >= cmp.Or(rule.Count, countInRuns(named))
	})
}

func joinRuns(a, b [][2]int) (joined [][2]int) {
	if len(b) == 0 {
		return a
	}

	for len(a)+len(b) > 0 {
		if len(a) == 0 || len(b) > 0 && b[0][0] < a[0][0] {
			a, b = b, a
		}
		if last := len(joined) - 1; last >= 0 && a[0][0] <= joined[last][1]+1 {
			joined[last][1] = max(joined[last][1], a[0][1])
		} else {
			joined = append(joined, a[0])
		}
		a = a[1:]
	}

	return joined
}

func isInRuns(runs [][2]int, n int) bool {
	i, _ := slices.BinarySearchFunc(runs, n, func(run [2]int, n int) int { return run[1] - n })
	return i < len(runs) && runs[i][0] <= n
}

func countInRuns(runs [][2]int) (n int) {
	for _, run := range runs {
		n += run[1] - run[0] + 1
	}
	return n
}

// formatRuns writes a run of two with a comma, as Kubernetes does.
func formatRuns(runs [][2]int) string {
	var text []byte
	for _, run := range runs[:min(len(runs), maxListed)] {
		text = strconv.AppendInt(append(text, ','), int64(run[0]), 10)
		if run[1] == run[0]+1 {
			text = strconv.AppendInt(append(text, ','), int64(run[1]), 10)
		} else if run[1] > run[0] {
			text = strconv.AppendInt(append(text, '-'), int64(run[1]), 10)
		}
	}

	return strings.TrimPrefix(string(text), ",")
}

// parseRuns returns nil unless the numbers rise, and are below end. "" is all of those.
func parseRuns(text string, end int) (runs [][2]int) {
	next := 0
	for part := range strings.SplitSeq(cmp.Or(text, "0-"+strconv.Itoa(end-1)), ",") {
		from, to, isRange := strings.Cut(part, "-")
		first, err := strconv.Atoi(from)

		last := first
		if err == nil && isRange {
			last, err = strconv.Atoi(to)
		}
		if err != nil || first < next || last < first || last >= end {
			return nil
		}

		runs = append(runs, [2]int{first, last})
		next = last + 1
	}

	return runs
}
