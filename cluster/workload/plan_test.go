package workload

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"
)

func TestDeploymentStallsAndRecovers(t *testing.T) {
	m := newModelCluster(t, 1, Set{Replicas: 4, ProgressDeadline: time.Minute})
	m.settle()
	m.changeSet(func(s *Set) { s.Pod.Image = "bad" })
	began := m.in.Now
	m.settle()
	if m.in.Status.State != Stalled || m.in.Now.Sub(began) != time.Minute || m.in.Status.Available != 3 {
		m.failf("after %v", m.in.Now.Sub(began))
	}

	survivors := namesOf(m.listPods(m.isAvailable))
	m.changeSet(func(s *Set) { s.Pod.Image = "" })
	m.settle()
	m.expectRolledOut(4)
	if slices.ContainsFunc(survivors, func(name string) bool { return m.pods[name] == nil }) ||
		m.in.Status.Templates[1].Number != 3 {
		m.failf("the rollback has replaced some of %v", survivors)
	}
}

func TestScalingDownKeepsPodsSpread(t *testing.T) {
	m := newModelCluster(t, 1, Set{Replicas: 30})
	m.settle()
	m.changeSet(func(s *Set) { s.Replicas = 6 })
	m.settle()

	on := map[string]int{}
	for _, p := range m.pods {
		on[p.Status.Node]++
	}

	if !maps.Equal(on, map[string]int{"n0": 2, "n1": 2, "n2": 2}) {
		t.Error(on)
	}
}

func TestPartitionKeepsTheSettledTemplate(t *testing.T) {
	m := newModelCluster(t, 1, Set{Kind: StatefulSet, Replicas: 3, Pod: Pod{Image: "1"}})
	m.settle()
	m.changeSet(func(s *Set) { s.Pod.Image, s.Partition = "2", 2 })
	m.settle()
	m.removePod("app-0")
	m.settle()

	got := m.pods["app-0"].Image + m.pods["app-1"].Image + m.pods["app-2"].Image
	if got != "112" || m.in.Status.State != Complete {
		m.failf("images %s", got)
	}
}

func TestJobBacksOffThenFailsAndExpires(t *testing.T) {
	m := newModelCluster(t, 1, Set{Kind: Job, Retries: 3, TTL: time.Hour})
	var starts []time.Duration
	for m.planOnce(); m.in.Status.Finished.IsZero(); m.planOnce() {
		for _, p := range m.last.Create {
			starts = append(starts, m.in.Now.Sub(modelEpoch))
			p.Status.Node = "n"
			p.Status.Phase = Failed
			p.Status.Exit = &Exit{Code: 3, Message: "exit status 3", Time: m.in.Now}
			m.storePod(p)
		}
		m.in.Now = m.in.Now.Add(m.last.Again)
	}

	s := m.in.Status
	if fmt.Sprint(starts) != "[0s 10s 30s 1m10s]" || s.State != JobFailed ||
		!strings.Contains(s.Message, "exit status 3") {
		m.failf("starts at %v", starts)
	}
	if m.last.Expired || m.last.Again != time.Hour {
		m.failf("%+v", m.last)
	}

	m.in.Now = m.in.Now.Add(time.Hour)
	m.planOnce()
	if !m.last.Expired {
		m.failf("it has not expired")
	}
}

func TestJobDeadlineRestartsAfterPause(t *testing.T) {
	m := newModelCluster(t, 1, Set{Kind: Job, Deadline: time.Minute, Paused: true, Pod: Pod{Image: "bad"}})
	m.planOnce()
	m.in.Now = m.in.Now.Add(time.Hour)
	m.changeSet(func(s *Set) { s.Paused = false })
	m.planOnce()
	if len(m.last.Create) != 1 || m.last.Again != time.Minute {
		m.failf("%+v", m.last)
	}

	m.in.Now = m.in.Now.Add(time.Minute)
	m.settle()
	if m.in.Status.State != JobFailed || len(m.pods) > 0 {
		m.failf("%d pods", len(m.pods))
	}
}

// cronStarts plans a CronJob whenever it asks for it, and returns the times of its first n jobs.
func cronStarts(t *testing.T, set Set, from time.Time, n int) (starts []string) {
	set.Kind = CronJob
	m := newModelCluster(t, 1, set)
	for m.in.Now = from; len(starts) < n; m.in.Now = m.in.Now.Add(m.last.Again) {
		m.planOnce()
		if len(m.last.CreateJobs) > 0 {
			starts = append(starts, m.in.Now.UTC().Format("01-02 15:04:05"))
		}
	}
	return starts
}

func TestCronSchedules(t *testing.T) {
	for _, c := range []struct {
		schedule, zone, from, want string
	}{
		{"*/20 9 * * mon", "", "2026-01-01", "01-05 09:00:00, 01-05 09:20:00, 01-05 09:40:00"},
		{"0 12 * * *", "Europe/Berlin", "2026-03-28", "03-28 11:00:00, 03-29 10:00:00, 03-30 10:00:00"},
		{"@daily", "Asia/Kathmandu", "2026-01-01", "01-01 18:15:00, 01-02 18:15:00, 01-03 18:15:00"},
		{"@every 90s", "", "2026-01-01", "01-01 00:01:30, 01-01 00:03:00, 01-01 00:04:30"},
	} {
		from, _ := time.Parse(time.DateOnly, c.from)
		got := strings.Join(cronStarts(t, Set{Schedule: c.schedule, TimeZone: c.zone}, from, 3), ", ")
		if got != c.want {
			t.Errorf("%q in %q: %s, want %s", c.schedule, c.zone, got, c.want)
		}
	}
}

func TestCronJobAfterMissedTimes(t *testing.T) {
	finished := func(minutes time.Duration, failure string) Status {
		return Status{
			Started:  modelEpoch.Add(minutes * time.Minute),
			Finished: modelEpoch,
			Memory:   Memory{Failure: failure},
		}
	}

	for _, c := range []struct {
		name           string
		set            Set
		jobs           map[string]Status
		create, remove string
	}{
		{"only the last one starts", Set{}, nil, "[app-34713300]", "[]"},
		{"too late", Set{StartingDeadline: time.Minute}, nil, "[]", "[]"},
		{"paused", Set{Paused: true}, nil, "[]", "[]"},
		{"allow", Set{}, map[string]Status{"a": {}}, "[app-34713300]", "[]"},
		{"forbid", Set{Concurrency: Forbid}, map[string]Status{"a": {}}, "[]", "[]"},
		{"replace", Set{Concurrency: Replace}, map[string]Status{"a": {}, "b": finished(1, "")}, "[app-34713300]", "[a]"},
		{"history", Set{Paused: true, KeepSucceeded: 1, KeepFailed: -1}, map[string]Status{"a": finished(2, ""), "b": finished(1, ""), "c": finished(3, "x")}, "[]", "[c b]"},
	} {
		c.set.Kind, c.set.Schedule = CronJob, "@hourly"
		now := time.Unix(34713300*60, 0).Add(10 * time.Minute) // ten years on

		got, err := Plan(Input{
			Key:    "default/app",
			Set:    c.set,
			Status: Status{Started: modelEpoch},
			Jobs:   c.jobs,
			Now:    now,
		})
		if err != nil || fmt.Sprint(slices.Sorted(maps.Keys(got.CreateJobs))) != c.create ||
			fmt.Sprint(got.DeleteJobs) != c.remove {
			t.Errorf("%s: creates %v, deletes %v, %v", c.name, got.CreateJobs, got.DeleteJobs, err)
		}
	}
}

func TestAutoscaleFollowsAQueue(t *testing.T) {
	m := newModelCluster(t, 1, Set{Autoscale: &Autoscale{Max: 30, Targets: []Target{{Metric: "queue", PerPod: 10}}}})
	replicasAfter := func(periods int, queue float64) (seen []int) {
		m.in.Readings = map[string]Readings{"queue": {Set: &queue}}
		if queue < 0 {
			m.in.Readings = nil
		}

		for range periods {
			m.planOnce()
			for _, p := range m.listPods(anyPod) {
				m.advancePod(p)
			}
			seen, m.in.Now = append(seen, m.in.Status.Replicas), m.in.Now.Add(15*time.Second)
		}

		return seen
	}

	for _, step := range []struct {
		periods int
		queue   float64
		want    string
	}{
		{2, 0, "[0]"},
		{5, 1000, "[4 8 16 30]"}, // at most 4 pods or 100 % a period
		{25, 280, "[30]"},        // within the tolerance
		{19, 100, "[30]"},        // the window
		{1, 100, "[10]"},
		{30, -1, "[10]"}, // no reading
		{1, 0, "[0]"},
	} {
		if got := fmt.Sprint(slices.Compact(replicasAfter(step.periods, step.queue))); got != step.want {
			m.failf("with a queue of %v: %s, want %s", step.queue, got, step.want)
		}
	}
}

func TestAddToRuns(t *testing.T) {
	var runs [][2]int
	for _, n := range []int{5, 1, 3, 9, 2, 4, 4, 8, 0} {
		runs = addToRuns(runs, n)
	}
	if got := fmt.Sprint(runs); got != "[[0 5] [8 9]]" {
		t.Error(got)
	}
}

func TestAManifestsPodDoesNotGetTheNameOfAnEarlierOne(t *testing.T) {
	m := newModelCluster(t, 1, Set{Replicas: 1, Manifest: []byte("{}")})
	m.settle()
	first := m.listPods(anyPod)[0].Name
	m.removePod(first)
	m.settle()
	if len(m.pods) != 1 || m.pods[first] != nil {
		m.failf("after %s: %v", first, namesOf(m.listPods(anyPod)))
	}
}
