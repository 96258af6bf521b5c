package scenarios

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

// buildUntilStopped lets the pod with the index 0 succeed.
func buildUntilStopped(ctx context.Context, r cluster.Running) error {
	fmt.Fprintln(r.Log, "compiling")
	if r.Env["JOB_COMPLETION_INDEX"] != "0" {
		<-ctx.Done()
	}
	return nil
}

func (s *simulation) expectCancelled(n *cluster.Node, key string) workload.Status {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.ctx, time.Minute)
	defer cancel()
	status, err := n.Sets.Wait(ctx, key)
	_, ok := errors.AsType[*workload.StateError](err)
	if !ok || status.State != workload.JobFailed || !status.Cancelled || status.Message != "it was cancelled" {
		s.t.Fatalf("%v, %+v", err, status)
	}
	return status
}

func TestCancelledJobKeepsItsStateAndLogs(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{Node: cluster.Config{Run: buildUntilStopped}}, func(s *simulation) {
		n := s.otherThan(s.makeOneNodeLeadAll())
		job := workload.Set{Kind: workload.Job, Indexed: true, Completions: 9, Parallelism: 2, Retries: 5}
		must(n.Sets.Put(s.ctx, "ci/build", job))(t)
		s.within(failover, "two pods hang", func() bool { return len(s.startsByPod()) == 3 })
		check(t, n.Sets.Cancel(s.ctx, "ci/build"))
		if status := s.expectCancelled(n, "ci/build"); status.Succeeded != 1 || status.Failed != 2 {
			t.Errorf("%+v", status)
		}

		for _, p := range must(n.Sets.Pods(s.ctx, "ci/build"))(t) {
			stopped := p.Status.Phase == workload.Failed && strings.Contains(p.Status.Exit.Message, "cancelled")
			log := s.readLog(n, p.Key(), cluster.LogOptions{})
			if log != "compiling\n" || stopped != (p.Origin.Index > 0) {
				t.Errorf("%q, %+v", log, p.Status)
			}
		}

		// Neither the same row again nor another leader starts it anew.
		must(n.Sets.Put(s.ctx, "ci/build", job))(t)
		check(t, s.Node(s.makeOneNodeLeadAll()).Close())
		time.Sleep(3 * failover)
		n = s.Nodes()[0]
		s.expectCancelled(n, "ci/build")
		if len(s.startsByPod()) != 3 || s.countPods(n) != 3 || len(s.runs()) > 0 {
			t.Error(s.startsByPod())
		}
	})
}

func TestCancelAtEachAgeOfAJob(t *testing.T) {
	scale.Gate(t)

	onOneNode(t, cluster.Config{Run: buildUntilStopped}, func(s *simulation, n *cluster.Node) {
		for i := range 20 { // at first the controller has not seen it, and then it is writing the status
			must(n.Sets.Put(s.ctx, "ci/build", workload.Set{Kind: workload.Job, Paused: i%5 == 4}))(t)
			time.Sleep(time.Duration(i/2) * time.Millisecond)
			if status := must(n.Sets.Status(s.ctx, "ci/build"))(t); status.Cancelled {
				t.Fatal("a new row has the cancellation of an earlier one")
			}
			check(t, n.Sets.Cancel(s.ctx, "ci/build"))
			s.expectCancelled(n, "ci/build")
			must(n.Sets.Delete(s.ctx, "ci/build"))(t)
		}

		s.expectNothingLeft(n)

		s.rollOut(n, "ci/done", workload.Set{Kind: workload.Job, Indexed: true, Completions: 1})
		check(t, n.Sets.Cancel(s.ctx, "ci/done"))
		time.Sleep(time.Second)
		if must(n.Sets.Wait(s.ctx, "ci/done"))(t).Cancelled {
			t.Error("a job that had ended was cancelled")
		}

		s.rollOut(n, "ci/nightly", workload.Set{
			Kind:        workload.CronJob,
			Schedule:    "@yearly",
			Concurrency: workload.Forbid,
		})

		if err := n.Sets.Cancel(s.ctx, "ci/nightly"); !isFieldErrorFor(err, "kind") {
			t.Error(err)
		}
		if err := n.Sets.Cancel(s.ctx, "ci/none"); !errors.Is(err, raftstore.ErrNotFound) {
			t.Error(err)
		}

		job := must(n.Sets.RunNow(s.ctx, "ci/nightly"))(t)
		check(t, n.Sets.Cancel(s.ctx, job))
		s.expectCancelled(n, job)
		time.Sleep(time.Second)
		if status := must(n.Sets.Status(s.ctx, "ci/nightly"))(t); status.Failed != 1 || status.Troubled != 0 {
			t.Errorf("%+v", status)
		}

		must(n.Sets.RunNow(s.ctx, "ci/nightly"))(t)
	})
}
