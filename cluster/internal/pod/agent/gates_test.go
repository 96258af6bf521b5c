package agent_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

// severableReports stores no report once it is cut.
type severableReports struct {
	*feed
	isCut atomic.Bool
}

func (r *severableReports) Report(ctx context.Context, p *workload.Pod, change func(*workload.PodStatus)) error {
	if r.isCut.Load() {
		return errors.New("no server answers")
	}
	return r.feed.Report(ctx, p, change)
}

func TestACutOffWorkerObeysReadinessGates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &feed{pod: workload.Pod{Namespace: "default", Name: "p", ReadinessGates: []string{"a"}}}
		reports := &severableReports{feed: f}
		a, _, _ := startAgent(t, f, reports)

		f.Report(t.Context(), nil, func(s *workload.PodStatus) { s.Node, s.Placement = "w1", 1 })
		time.Sleep(time.Second)
		reports.isCut.Store(true)

		// The pod passes its probe, which the row has yet to learn.
		for _, isOpen := range []bool{false, true} {
			f.Report(t.Context(), nil, func(s *workload.PodStatus) {
				s.Ready = false
				s.Conditions = []workload.PodCondition{{Type: "a", True: isOpen}}
			})
			synctest.Wait()

			rows := a.ListMisjudged()
			if len(rows) != 1 || rows[0].Value.Status.Ready != isOpen || !rows[0].Value.Status.ContainersReady() {
				t.Errorf("the gate is open: %v; the corrected rows are %+v", isOpen, rows)
			}
		}

		f.Report(t.Context(), nil, func(s *workload.PodStatus) {
			s.Conditions = nil
			s.AwaitsGates = true
			s.Message = "it waits for its readiness gates: a"
		})
		synctest.Wait()

		if rows := a.ListMisjudged(); len(rows) > 0 {
			t.Errorf("a row that only waits for its gate is corrected to %+v", rows)
		}
	})
}
