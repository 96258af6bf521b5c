package workload

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/robfig/cron/v3"
)

// parseSchedule reads a CronJob's schedule with the parser that Kubernetes uses.
func parseSchedule(text string, zone *time.Location) (cron.Schedule, error) {
	if strings.Contains(text, "TZ") { // the parser panics on some of these
		return nil, errors.New("the time zone belongs in TimeZone")
	}
	schedule, err := cron.ParseStandard(text)
	if spec, ok := schedule.(*cron.SpecSchedule); ok {
		spec.Location = zone
	}
	return schedule, err
}

func (r *plan) planCronJob() {
	s := r.status
	r.promoteTemplate()
	running := r.sortOutJobs()
	if r.set.Paused {
		s.State = Paused
		return
	}
	zone, err := time.LoadLocation(r.set.TimeZone)
	var schedule cron.Schedule
	if err == nil {
		schedule, err = parseSchedule(r.set.Schedule, zone)
	}
	if err != nil { // the zone database has gone since the set was validated
		s.State, s.Message = Invalid, err.Error()
		return
	}
	s.State = Complete
	due, next := findScheduledTimes(schedule, cmp.Or(s.Scheduled, s.Started), r.in.Now)
	r.planAgainAt(next)
	switch {
	case due.IsZero():
	case r.set.StartingDeadline > 0 && r.in.Now.Sub(due) >= r.set.StartingDeadline:
		s.Message = "missed the start at " + due.In(zone).Format(time.RFC3339)
	case r.set.Concurrency == Forbid && len(running) > 0:
		s.Message = "waits for " + running[0]
	default:
		if r.set.Concurrency == Replace {
			r.out.DeleteJobs = append(r.out.DeleteJobs, running...)
		}
		r.createScheduledJob(due)
	}
}

// sortOutJobs counts the jobs, deletes the oldest finished ones, and returns the names of those that run.
func (r *plan) sortOutJobs() (running []string) {
	s, jobs := r.status, r.in.Jobs
	names := slices.SortedFunc(maps.Keys(jobs), func(a, b string) int { // the newest first
		return cmp.Or(jobs[b].Started.Compare(jobs[a].Started), strings.Compare(b, a))
	})
	for _, name := range names {
		count, keep := &s.Succeeded, countOrDefault(r.set.KeepSucceeded, 3)
		if jobs[name].Memory.Failure != "" {
			count, keep = &s.Failed, countOrDefault(r.set.KeepFailed, 1)
		}
		if jobs[name].Memory.Failure != "" && name == names[len(running)] {
			s.Message = "its last job, " + name + ", has failed: " + jobs[name].Memory.Failure
		}
		switch {
		case jobs[name].Finished.IsZero():
			running = append(running, name)
		case *count < keep:
			*count++
		default:
			r.out.DeleteJobs = append(r.out.DeleteJobs, name)
		}
	}
	s.Active = len(running)
	return running
}

// findScheduledTimes returns the last time in (after, now] and the first one after now. Each is zero if there is none.
func findScheduledTimes(schedule cron.Schedule, after, now time.Time) (last, next time.Time) {
	if every, ok := schedule.(cron.ConstantDelaySchedule); ok { // its times count from the previous one
		if next = every.Next(after); !next.After(now) {
			last = next.Add(now.Sub(next).Truncate(every.Delay))
			next = last.Add(every.Delay)
		}
		return last, next
	}
	// Looking back in growing steps costs little even after years of missed times.
	for back, from := time.Minute, now; last.IsZero() && from.After(after) && back > 0; back *= 2 {
		if from = now.Add(-back); from.Before(after) {
			from = after
		}
		for t := schedule.Next(from); !t.IsZero() && !t.After(now); t = schedule.Next(t) {
			last = t
		}
	}
	return last, schedule.Next(now)
}

// createScheduledJob names the job after its time, so that the same time never starts two.
func (r *plan) createScheduledJob(at time.Time) {
	stamp := at.Unix()
	if stamp%60 == 0 {
		stamp /= 60
	}
	name, set := fmt.Sprintf("%s-%d", r.ref.Name, stamp), r.set
	r.status.Scheduled = at.UTC()
	r.out.CreateJobs = map[string]Set{name: {
		Kind: Job, Pod: set.Pod, Manifest: set.Manifest, Owner: r.in.Owner, OwnerCreated: r.in.Created,
		Completions: set.Completions, Parallelism: set.Parallelism, Indexed: set.Indexed, Retries: set.Retries,
		Backoff: set.Backoff, Deadline: set.Deadline, TTL: set.TTL,
	}}
}
