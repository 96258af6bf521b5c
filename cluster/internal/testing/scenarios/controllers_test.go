package scenarios

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

// keysLeft lists the keys of the tables that belong to sets.
func (s *simulation) keysLeft(n *cluster.Node) (keys []string) {
	for _, table := range []string{"pods", "placements", "sets", "status", "revisions", "readings", "claims"} {
		for kv, err := range n.Store.Range(s.ctx, raftstore.Range{Prefix: workload.Prefix + table + "/"}) {
			check(s.t, err)
			keys = append(keys, kv.Key)
		}
	}
	return keys
}

func (s *simulation) expectNothingLeft(n *cluster.Node) {
	s.t.Helper()
	time.Sleep(5 * time.Second)
	if len(s.keysLeft(n))+len(s.runs()) > 0 {
		s.t.Errorf("left: %v, %v", s.keysLeft(n), s.runsByNode())
	}
}

func TestStalledRolloutIsRolledBack(t *testing.T) {
	scale.Gate(t)

	run := func(ctx context.Context, r cluster.Running) error {
		if r.Image == "bad" {
			return errors.New("no such image")
		}
		return servePodName(ctx, r)
	}

	onOneNode(t, cluster.Config{Run: run}, func(s *simulation, n *cluster.Node) {
		s.rollOut(n, "default/web", webSet(2, "1"))
		s.rollOut(n, "default/web", webSet(2, "2"))
		bad := webSet(3, "bad")
		bad.ProgressDeadline = 30 * time.Second
		must(n.Sets.Put(s.ctx, "default/web", bad))(t)
		status, err := n.Sets.Wait(s.ctx, "default/web")

		_, ok := errors.AsType[*workload.StateError](err)
		if !ok || status.State != workload.Stalled || status.Available != 3 {
			t.Fatalf("%v, %+v", err, status)
		}

		for _, step := range []struct {
			number int
			image  string
		}{{0, "2"}, {1, "1"}} {
			must(n.Sets.Rollback(s.ctx, "default/web", step.number))(t)
			must(n.Sets.Wait(s.ctx, "default/web"))(t)
			time.Sleep(time.Second)
			runs := s.runs()
			if len(runs) != 3 || runs[0].Image != step.image ||
				must(workload.RevisionOf(s.ctx, n.Store, runs[0].Pod))(t).Pod.Image != step.image {
				t.Fatalf("after a rollback to %d: %d pods of %s", step.number, len(runs), runs[0].Image)
			}
		}

		var history []string
		for _, r := range must(n.Sets.History(s.ctx, "default/web"))(t) {
			history = append(history, fmt.Sprint(r.Number, ":", r.Pod.Image))
		}

		if _, err := n.Sets.Rollback(s.ctx, "default/web", 9); fmt.Sprint(history) != "[3:bad 4:2 5:1]" ||
			!errors.Is(err, raftstore.ErrNotFound) {
			t.Errorf("%v, %v", history, err)
		}

		must(n.Sets.Delete(s.ctx, "default/web"))(t)
		s.expectNothingLeft(n)
	})
}

type room struct{ Players int }

var rooms = workload.Owner[room]{Prefix: "/rooms/", Set: func(r room) (workload.Set, error) {
	return workload.Set{Kind: workload.StatefulSet, Replicas: 10 / r.Players}, nil
}}

func TestOwnerOfAnyTypeAndInvalidRows(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{Node: cluster.Config{Controllers: []workload.Controller{rooms}}},
		func(s *simulation) {
			leader := s.Node("n1").Leader()
			n := s.otherThan(leader)
			table := rooms.Table(n.Store)
			must(table.Put(s.ctx, "lobby", room{Players: 5}))(t)
			must(table.Wait(s.ctx, "lobby"))(t)

			for _, players := range []int{0, -1} { // a panic, and an invalid set
				if _, err := table.Put(s.ctx, "lobby", room{players}); err == nil {
					t.Errorf("%d players are accepted", players)
				}
			}

			// A row that got past the table stops nothing, not even after a change of leader.
			must(n.Store.Put(s.ctx, "/rooms/lobby", []byte(`{"Players": "many"}`)))(t)
			must(n.Store.Put(s.ctx, "/rooms/Never Valid", []byte(`{"Players": 1}`)))(t)
			for _, key := range []string{"lobby", "Never Valid"} {
				if status, err := table.Wait(s.ctx, key); err == nil || status.State != workload.Invalid {
					t.Errorf("%s: %v", key, err)
				}
			}

			check(t, s.Node(leader).Close())
			must(n.Pods.Delete(s.ctx, "default/lobby-1"))(t)
			time.Sleep(2 * failover)
			if len(s.runs()) != 2 {
				t.Fatal(s.runsByNode())
			}

			// A set of the same name finds its pods' names taken, and waits.
			must(n.Sets.Put(s.ctx, "default/lobby", workload.Set{Kind: workload.StatefulSet, Replicas: 1}))(t)
			time.Sleep(time.Second)
			if !strings.Contains(must(n.Sets.Status(s.ctx, "default/lobby"))(t).Message, "is taken") {
				t.Error("the set does not say why it waits")
			}

			_, _, err := n.Store.DeleteRange(s.ctx, raftstore.Range{Prefix: "/rooms/"})
			check(t, err)
			must(n.Sets.Wait(s.ctx, "default/lobby"))(t)
			must(n.Sets.Delete(s.ctx, "default/lobby"))(t)
			s.expectNothingLeft(n)
		})
}

func TestGarbageIsCollectedByAnyOwner(t *testing.T) {
	onOneNode(t, cluster.Config{}, func(s *simulation, n *cluster.Node) {
		must(n.Store.Put(s.ctx, "/tenants/a", nil))(t)
		must(n.Pods.Put(s.ctx, "default/p", workload.Pod{Owner: "/tenants/a"}))(t)
		must(n.Pods.Put(s.ctx, "default/orphan", workload.Pod{Owner: "/tenants/b"}))(t)
		must(n.Claims.Put(s.ctx, "default/c", workload.Claim{Owner: "/tenants/a"}))(t)
		s.rollOut(n, "default/big", workload.Set{
			Owner:    "/tenants/a",
			Replicas: 3,
			Pod:      workload.Pod{Claims: []string{"c"}},
		})

		time.Sleep(time.Second)
		if s.countPods(n) != 4 {
			t.Fatalf("%d pods", s.countPods(n))
		}

		must(n.Store.Delete(s.ctx, "/tenants/a"))(t)
		check(t, n.Close()) // the next leader finishes the work
		s.expectNothingLeft(s.restart("n1"))
	})
}

func TestJobSurvivesTheLossOfANodeAndOfItsPods(t *testing.T) {
	scale.Gate(t)

	var done journal
	run := func(ctx context.Context, r cluster.Running) error {
		if retry.Sleep(ctx, 10*time.Second) {
			done.note(r.Env["JOB_COMPLETION_INDEX"])
		}
		return ctx.Err()
	}

	simulate(t, cluster.LocalConfig{Node: cluster.Config{Run: run}}, func(s *simulation) {
		leader := s.Node("n1").Leader()
		n := s.otherThan(leader)
		job := workload.Set{Kind: workload.Job, Completions: 8, Parallelism: 4, Indexed: true, TTL: time.Minute}
		must(n.Sets.Put(s.ctx, "default/job", job))(t)
		time.Sleep(11 * time.Second)

		for _, p := range must(n.Sets.Pods(s.ctx, "default/job"))(t) {
			if p.Finished() {
				must(n.Pods.Delete(s.ctx, p.Key()))(t)
			}
		}

		check(t, s.Node(leader).Close())
		status := must(n.Sets.Wait(s.ctx, "default/job"))(t)
		slices.Sort(done.lines)
		if status.Succeeded != 8 || status.Failed != 0 || len(done.lines) != 8 || done.lines[7][0] != '7' ||
			s.countPods(n) != 4 {
			t.Errorf("%s, %d pods, %+v", &done, s.countPods(n), status)
		}

		job.Pod.Image = "other"
		if _, err := n.Sets.Put(s.ctx, "default/job", job); err == nil {
			t.Error("the template of a job has changed")
		}

		time.Sleep(time.Minute)
		s.expectNothingLeft(n)
	})
}

func TestJobOfTheSameNameRunsAgain(t *testing.T) {
	var runs atomic.Int32
	onOneNode(t, cluster.Config{Run: func(context.Context, cluster.Running) error { runs.Add(1); return nil }},
		func(s *simulation, n *cluster.Node) {
			for i := range int32(3) {
				s.rollOut(n, "default/job", workload.Set{Kind: workload.Job})
				if runs.Load() != i+1 {
					t.Fatalf("complete after %d runs", runs.Load())
				}
				must(n.Sets.Delete(s.ctx, "default/job"))(t)
			}
			s.expectNothingLeft(n)
		})
}

func TestCronJobStartsEachTimeOnceAcrossLeaders(t *testing.T) {
	scale.Gate(t)

	var starts journal
	run := func(ctx context.Context, _ cluster.Running) error { starts.note(""); return nil }
	simulate(t, cluster.LocalConfig{Node: cluster.Config{Run: run}}, func(s *simulation) {
		leader := s.Node("n1").Leader()
		n := s.otherThan(leader)
		s.rollOut(n, "default/tick", workload.Set{Kind: workload.CronJob, Schedule: "@every 10s", KeepSucceeded: 2})
		time.Sleep(22 * time.Second)
		check(t, s.Node(leader).Close())
		time.Sleep(30 * time.Second)

		jobs := must(clusterparts.Collect(s.ctx, n.Sets.Watch))(t)
		if len(starts.lines) != 5 || len(jobs) != 3 || s.countPods(n) != 2 {
			t.Errorf("%s; %d sets, %d pods", &starts, len(jobs), s.countPods(n))
		}

		must(n.Sets.Delete(s.ctx, "default/tick"))(t)
		s.expectNothingLeft(n)
	})
}

func TestAutoscalingByReportedNumbers(t *testing.T) {
	scale.Gate(t)

	var load, pods atomic.Int32
	run := func(ctx context.Context, r cluster.Running) error {
		pods.Add(1)
		defer pods.Add(-1)
		for retry.Sleep(ctx, time.Second) {
			r.ReportMetric(ctx, "requests", float64(load.Load())/float64(pods.Load()))
		}
		return nil
	}

	onOneNode(t, cluster.Config{Run: run}, func(s *simulation, n *cluster.Node) {
		set := workload.Set{Autoscale: &workload.Autoscale{
			Min: 1, Max: 10, Period: 3 * time.Second, Down: workload.ScalingRules{Window: 10 * time.Second},
			Targets: []workload.Target{{Metric: "requests", PerPod: 100}, {Metric: "queue", PerPod: 1}},
		}}
		s.rollOut(n, "default/web", set)

		expect := func(want int32) {
			t.Helper()
			time.Sleep(30 * time.Second)
			if pods.Load() != want {
				t.Fatalf("%d pods, want %d: %+v", pods.Load(), want, must(n.Sets.Status(s.ctx, "default/web"))(t))
			}
		}

		load.Store(450)
		expect(5)
		load.Store(150)
		s.rollOut(n, "default/web", set)
		expect(5) // neither the Put nor the load shrinks it while the queue is unknown
		check(t, n.Sets.Report(s.ctx, "default/web", "queue", 3))
		expect(3)
		must(n.Sets.Delete(s.ctx, "default/web"))(t)
		s.expectNothingLeft(n)
	})
}

func TestFailingControllerEndsNothing(t *testing.T) {
	var calls atomic.Int32
	failing := workload.ControllerFunc(func(ctx context.Context, env *workload.Env) error {
		switch calls.Add(1) {
		case 1:
			return errors.New("first failure")
		case 2:
			panic("second failure")
		}
		_, err := env.Store.Put(ctx, "/done", nil, env.Fenced())
		<-ctx.Done()
		return err
	})

	onOneNode(t, cluster.Config{Controllers: []workload.Controller{failing}}, func(s *simulation, n *cluster.Node) {
		s.rollOut(n, "default/web", webSet(1, "1"))
		time.Sleep(time.Second)
		must(n.Store.Get(s.ctx, "/done"))(t)

		for _, text := range []string{"first failure", "second failure"} {
			if !slices.ContainsFunc(n.Events(), func(e cluster.Event) bool {
				return e.Warning && strings.Contains(e.Message, text)
			}) {
				t.Errorf("no event of the %s", text)
			}
		}
	})
}

func TestAtMostOneSetWaitsForItsPredecessor(t *testing.T) {
	onOneNode(t, cluster.Config{Run: stopAfter(time.Second)}, func(s *simulation, n *cluster.Node) {
		set := workload.Set{Replicas: 1, Pod: workload.Pod{AtMostOne: true}}
		s.rollOut(n, "default/a", set)
		must(n.Sets.Delete(s.ctx, "default/a"))(t)
		s.rollOut(n, "default/a", set)
		if len(s.runs()) != 1 {
			t.Errorf("%d run at once", len(s.runs()))
		}
	})
}

func TestChangeOfClaimRetentionAppliesToExistingClaims(t *testing.T) {
	onOneNode(t, cluster.Config{}, func(s *simulation, n *cluster.Node) {
		for name, deletes := range map[string]bool{"db": true, "db-1": false} {
			set := workload.Set{
				Kind:                workload.StatefulSet,
				Replicas:            1,
				Claims:              []workload.Claim{{Name: "data"}},
				DeleteClaimsWithSet: !deletes,
			}
			s.rollOut(n, "default/"+name, set)
			set.DeleteClaimsWithSet = deletes
			s.rollOut(n, "default/"+name, set)
		}

		must(n.Sets.Delete(s.ctx, "default/db"))(t)
		must(n.Sets.Delete(s.ctx, "default/db-1"))(t)
		time.Sleep(5 * time.Second)
		if !slices.Equal(s.keysLeft(n), []string{"/cluster/claims/default/data-db-1-0"}) {
			t.Error(s.keysLeft(n))
		}
	})
}

func TestGatesOfASetsPodCanBeOpened(t *testing.T) {
	onOneNode(t, cluster.Config{}, func(s *simulation, n *cluster.Node) {
		must(n.Sets.Put(s.ctx, "default/a", workload.Set{
			Replicas: 1,
			Pod:      workload.Pod{Gates: []string{"example.com/queue"}},
		}))(t)
		time.Sleep(time.Second)
		if len(s.runs()) > 0 {
			t.Error("it runs behind its gate")
		}

		p := must(n.Sets.Pods(s.ctx, "default/a"))(t)[0]
		must(n.Pods.Update(s.ctx, p.Key(), func(p *workload.Pod) error { p.Gates = nil; return nil }))(t)
		s.within(time.Second, "it runs", func() bool { return len(s.runs()) == 1 })
	})
}

func TestSetsSayWhatIsWrong(t *testing.T) {
	onOneNode(t, cluster.Config{Run: cluster.Goroutines{}.Run}, func(s *simulation, n *cluster.Node) {
		expect := func(got any, want string) {
			t.Helper()
			if !strings.Contains(fmt.Sprint(got), want) {
				t.Errorf("%v; want %q", got, want)
			}
		}

		for _, key := range []string{"web", "a/default/web"} {
			_, err := n.Sets.Put(s.ctx, key, workload.Set{})
			expect(err, `such as "default/web"`)
		}

		if err := n.Sets.Report(s.ctx, "default/web", "queue", 1); !errors.Is(err, raftstore.ErrNotFound) {
			t.Error(err)
		}

		for want, pod := range map[string]workload.Pod{
			`no function "missing"`: {Command: []string{"missing"}, Ports: httpPort},
			"example.com/gpu":       {Requests: map[string]int64{"example.com/gpu": 1}},
		} {
			key := fmt.Sprint("default/web", len(want))
			must(n.Sets.Put(s.ctx, key, workload.Set{Replicas: 1, Pod: pod}))(t)
			ctx, cancel := context.WithTimeout(s.ctx, time.Second)
			_, err := n.Sets.Wait(ctx, key)
			cancel()
			expect(err, want)
		}

		must(n.Sets.Put(s.ctx, "default/cron", workload.Set{Kind: workload.CronJob, Schedule: "@every 5s"}))(t)
		time.Sleep(7 * time.Second)
		expect(must(n.Sets.Status(s.ctx, "default/cron"))(t).Message, "has failed")
	})
}
