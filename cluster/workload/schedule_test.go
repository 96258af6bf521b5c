package workload

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

func TestSummerTimeNeitherSkipsNorRepeatsAJob(t *testing.T) {
	for _, c := range []struct{ schedule, zone, from, want string }{ // the times are in UTC
		{"30 2 * * *", "Europe/Berlin", "2027-03-27", "03-27 01:30, 03-28 01:00, 03-29 00:30"},
		{"30 2 * * *", "Europe/Berlin", "2027-10-30", "10-30 00:30, 10-31 00:30, 11-01 01:30"},
		{"0 3 * * *", "Europe/Helsinki", "2027-10-30", "10-31 00:00, 11-01 01:00, 11-02 01:00"},
		{"0,30 2,3 * * *", "Europe/Berlin", "2027-03-28", "03-28 01:00, 03-28 01:30, 03-29 00:00"},
		{"30 * * * *", "Europe/Berlin", "2027-03-28", "03-28 00:30, 03-28 01:30, 03-28 02:30"},
		{"30 * * * *", "Europe/Berlin", "2027-10-31", "10-31 00:30, 10-31 01:30, 10-31 02:30"},
		{"*/30 2 * * *", "Europe/Berlin", "2027-10-31", "10-31 00:30, 10-31 01:00, 10-31 01:30"},
		{"0 9 * * SAT", "America/Santiago", "2027-09-01", "09-04 13:00, 09-11 12:00, 09-18 12:00"},
		{"0 9 * * FRI", "Africa/Cairo", "2027-04-20", "04-23 07:00, 04-30 06:00, 05-07 06:00"},
		{"0 12 * * *", "Australia/Lord_Howe", "2027-04-03", "04-03 01:00, 04-04 01:30, 04-05 01:30"},
		{"0 12 * * *", "Europe/Berlin", "2040-12-30", "12-30 11:00, 12-31 11:00, 01-01 11:00"},
	} {
		from, _ := time.Parse(time.DateOnly, c.from)
		got := strings.Join(cronStarts(t, Set{Schedule: c.schedule, TimeZone: c.zone}, from, 3), ", ") + ","
		got = strings.ReplaceAll(got, ":00,", ",")
		if got != c.want+"," {
			t.Errorf("%q in %s: %s want %s", c.schedule, c.zone, got, c.want)
		}
	}
}

func TestSevenIsSunday(t *testing.T) {
	for days, want := range map[string]string{
		"7":       "0",
		"1,7":     "0,1",
		"5-7":     "0,5,6",
		"0-7":     "0-6",
		"1-7/2":   "0,1,3,5",
		"2-7/2":   "2,4,6",
		"sat-sun": "0,6",
		"7-7":     "0",
		"8":       "",
		"7-1":     "",
		"1-7/0":   "",
	} {
		got, err := parseSchedule("0 0 * * "+days, time.UTC)
		same, _ := parseSchedule("0 0 * * "+want, time.UTC)
		if (err != nil) != (want == "") || err == nil && *got.(wallSchedule).spec != *same.(wallSchedule).spec {
			t.Errorf("%s is not %q: %v", days, want, err)
		}
	}
}

func TestOnlyTimesAfterAChangeOfTheScheduleCount(t *testing.T) {
	for _, change := range []func(*Set){
		func(s *Set) { s.Schedule = "0 9 * * *" },
		func(s *Set) { s.TimeZone = "America/Chicago" },
	} {
		m := newModelCluster(t, 1, Set{Kind: CronJob, Schedule: "0 3 * * *"})
		for _, hour := range []time.Duration{0, 3, 14} {
			m.in.Now = modelEpoch.Add(hour * time.Hour)
			m.planOnce()
		}

		m.changeSet(change)
		m.planOnce()
		if len(m.last.CreateJobs) > 0 || m.last.Again != 19*time.Hour {
			m.failf("it starts %d jobs, and the next in %v", len(m.last.CreateJobs), m.last.Again)
		}

		m.in.Now = m.in.Now.Add(m.last.Again)
		m.planOnce()
		if len(m.last.CreateJobs) != 1 {
			m.failf("it starts no job")
		}
	}
}

func TestScheduleThatNeverComesIsStalled(t *testing.T) {
	m := newModelCluster(t, 1, Set{Kind: CronJob, Schedule: "0 0 31 4 *", TimeZone: "Europe/Berlin"})
	m.planOnce()
	if m.in.Status.State != Stalled || !strings.Contains(m.in.Status.Message, "never comes") {
		m.failf("it does not say so")
	}
}

func TestCronJobGoesOnAfterItsClockWasAhead(t *testing.T) {
	m := newModelCluster(t, 1, Set{Kind: CronJob, Schedule: "@hourly"})
	for _, step := range []struct {
		minute time.Duration
		jobs   int
		warns  bool
	}{
		{30, 0, false}, {60, 1, false}, {59, 0, true}, {60, 0, false}, {25 * 60, 1, false}, {90, 0, false},
		{120, 1, false}, {180, 1, false},
	} {
		m.in.Now = modelEpoch.Add(step.minute * time.Minute)
		m.planOnce()
		if len(m.last.CreateJobs) != step.jobs || strings.Contains(m.in.Status.Message, "future") != step.warns {
			m.failf("%d jobs at minute %d", len(m.last.CreateJobs), int(step.minute))
		}
	}
}

func TestRunNowObeysTheConcurrency(t *testing.T) {
	for concurrency, want := range map[Concurrency]int{Allow: 2, Forbid: 1, Replace: 1} {
		inUpgradeLab(t, string(concurrency), manifestPrefix, func(l *upgradeLab) {
			const key = "CronJob/default/web"
			l.leadWith(FromManifest)
			l.put("CronJob", "suspend: true, concurrencyPolicy: "+string(concurrency), "web:1")
			first, err := l.Manifests.RunNow(l.Context(), key)
			l.check(nil, err)

			second, err := l.Manifests.RunNow(l.Context(), key)
			if errors.Is(err, raftstore.ErrConflict) != (concurrency == Forbid) || first == second {
				l.Fatalf("%s, and then %s, %v", first, second, err)
			}

			if pods := l.settle(); len(pods) != want || l.status(key).Active != want {
				l.Errorf("%d pods, %+v", len(pods), l.status(key))
			}

			if concurrency == Allow {
				_, err = l.Sets.RunNow(l.Context(), first)
				l.refusedAt("kind")(0, err)
			}

			l.check(l.Manifests.Delete(l.Context(), key))
			if _, err := l.Manifests.RunNow(l.Context(), key); !errors.Is(err, raftstore.ErrNotFound) ||
				len(l.settle()) > 0 {
				l.Errorf("after the deletion: %v", err)
			}
		})
	}
}
