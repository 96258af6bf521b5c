package workload

import (
	"math"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
)

func TestARejectedPodHasNoExitCodeForItsJob(t *testing.T) {
	policy := &JobPolicy{OnExit: []ExitRule{{Action: IgnoreFailure, Codes: []int{137}}}}
	for code, want := range map[string]ExitAction{cause.Rejected: CountFailure, cause.Failed: IgnoreFailure} {
		p := &Pod{Status: PodStatus{Phase: Failed, Exit: &Exit{Code: 137, Cause: code}}}
		if got := policy.judgeFailure(p); got != want {
			t.Errorf("the cause %s leads to %s; want %s", code, got, want)
		}
	}
}

func TestEachIndexEndsOnceWhilePodsAreDeleted(t *testing.T) {
	const completions = 12
	for seed := range uint64(20) {
		retries := int(seed % 2)
		m := newModelCluster(t, seed, Set{
			Kind:        Job,
			Indexed:     true,
			Completions: completions,
			Parallelism: 4,
			Retries:     math.MaxInt32,
			Policy:      &JobPolicy{RetriesPerIndex: &retries},
		})

		failures := map[int]int{}
		for m.planOnce(); m.in.Status.Finished.IsZero(); m.planOnce() {
			for _, p := range m.listPods(anyPod) {
				switch s := &p.Status; {
				case m.rng.IntN(2) == 0:
				case p.Finished():
					s.Stop = Delete
					m.storePod(p)
				case s.Phase == Running && p.Origin.Index%4 == 3:
					s.Phase, s.Exit = Failed, &Exit{Code: 1, Time: m.in.Now}
					failures[p.Origin.Index]++
					m.storePod(p)
				default:
					m.advancePod(p)
				}
			}

			m.in.Now = m.in.Now.Add(m.last.Again)
		}

		s := m.in.Status
		if s.FailedIndexes != "3,7,11" || s.SucceededIndexes != "0-2,4-6,8-10" || s.Succeeded != 9 ||
			s.Failed != 3*(retries+1) || failures[7] != retries+1 {
			m.failf("failures: %v", failures)
		}
	}
}
