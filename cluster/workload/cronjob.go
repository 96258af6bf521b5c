package workload

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/robfig/cron/v3"
)

// annotationScheduled has the time for which the CronJob of a manifest has started a job.
const annotationScheduled = "batch.kubernetes.io/cronjob-scheduled-timestamp"

// maxClockSetBack is how long a CronJob waits for the time of its last job to come again, after the clock was set back.
// Beyond that, the clock is taken to have been wrong.
const maxClockSetBack = time.Hour

func (r *plan) planCronJob() {
	s := r.status
	r.promoteTemplate()
	running, waiting := r.sortOutJobs()
	after := r.findScheduleStart()
	r.expireWaitingJobs(waiting)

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
	due, next := findScheduledTimes(schedule, after, r.in.Now)
	r.planAgainAt(next)

	switch {
	case next.IsZero():
		s.State = Stalled
		s.Message = fmt.Sprintf("the schedule %q never comes", r.set.Schedule)
	case s.Scheduled.After(r.in.Now):
		s.addMessage("its last job was for " + s.Scheduled.In(zone).Format(time.RFC3339) +
			", which lies in the future; only later times count")
	case due.IsZero():
	case r.set.StartingDeadline > 0 && r.in.Now.Sub(due) >= r.set.StartingDeadline:
		s.addMessage("missed the start at " + due.In(zone).Format(time.RFC3339))
	case r.set.Concurrency == Forbid && len(running) > 0:
		s.addMessage("waits for " + running[0])
	default:
		if r.set.Concurrency == Replace {
			r.out.DeleteJobs = append(r.out.DeleteJobs, running...)
		}
		r.deleteWaitingJobs(waiting...) // only the latest time counts, so refused jobs do not pile up
		r.createScheduledJob(due.In(zone))
	}
}

// expireWaitingJobs deletes the jobs that have not been admitted within StartingDeadline.
func (r *plan) expireWaitingJobs(waiting []string) {
	if r.set.StartingDeadline <= 0 {
		return
	}

	for _, name := range waiting {
		if end := r.in.Jobs[name].Started.Add(r.set.StartingDeadline); r.in.Now.Before(end) {
			r.planAgainAt(end)
		} else {
			r.deleteWaitingJobs(name)
		}
	}
}

func (r *plan) deleteWaitingJobs(waiting ...string) {
	for _, name := range waiting {
		if !slices.Contains(r.out.DeleteJobs, name) {
			r.out.DeleteJobs = append(r.out.DeleteJobs, name)
			r.out.waitingJobs = append(r.out.waitingJobs, name)
		}
	}
}

// findScheduleStart returns the time after which the times of the schedule count.
func (r *plan) findScheduleStart() time.Time {
	s := r.status
	m := &r.status.Memory

	schedule := r.set.Schedule + " in " + cmp.Or(r.set.TimeZone, "UTC")
	if m.Schedule != schedule && m.Schedule != "" {
		m.Since = r.in.Now
	}

	m.Schedule = schedule
	if s.Scheduled.Sub(r.in.Now) > maxClockSetBack {
		s.Scheduled = time.Time{}
		m.Since = r.in.Now
	}

	return laterOf(cmp.Or(s.Scheduled, s.Started), m.Since)
}

// sortOutJobs counts the jobs and deletes the oldest finished ones. It returns the names of the jobs that run, and of
// the jobs that await admission.
func (r *plan) sortOutJobs() (running, waiting []string) {
	s, jobs := r.status, r.in.Jobs
	names := slices.SortedFunc(maps.Keys(jobs), func(a, b string) int { // the newest first
		return cmp.Or(jobs[b].Started.Compare(jobs[a].Started), strings.Compare(b, a))
	})

	names = slices.DeleteFunc(names, func(name string) bool {
		job := jobs[name]
		if job.isOfWaitingJob() {
			waiting = append(waiting, name)
			s.Refusal = cmp.Or(s.Refusal, job.Refusal)
		}
		return job.isOfWaitingJob() || job.isDismissedUnder(r.set.Concurrency)
	})

	for _, name := range names {
		count := &s.Succeeded
		keep := countOrDefault(r.set.KeepSucceeded, 3)
		if jobs[name].Memory.Failure != "" {
			count = &s.Failed
			keep = countOrDefault(r.set.KeepFailed, 1)
		}

		if jobs[name].Memory.Failure != "" && !jobs[name].Cancelled && name == names[len(running)] {
			s.Troubled = 1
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

	s.Active, s.Jobs = len(running), nil
	for _, name := range names {
		s.noteJob(name, jobs[name], r.in.Now)
	}

	s.addMessage(s.Refusal)
	return running, waiting
}

// isDismissedUnder reports whether a job waits only for its finalizers, and counts no longer for its CronJob.
func (s *Status) isDismissedUnder(policy Concurrency) bool {
	return s.Retirement != "" && (policy == Replace || !s.Finished.IsZero())
}

// maxListed keeps a status well within a transaction.
const maxListed = 1000

func (s *Status) noteJob(name string, job Status, now time.Time) {
	// An end far in the future would hide all later ones, and their absence.
	if job.State == Complete && job.Finished.Sub(now) <= maxClockSetBack {
		s.LastSuccess = laterOf(s.LastSuccess, job.Finished)
	}
	if job.Created == 0 || !job.Finished.IsZero() || len(s.Jobs) == maxListed {
		return
	}
	if s.Jobs == nil {
		s.Jobs = map[string]raftstore.Revision{}
	}

	s.Jobs[name] = job.Created
}

// findScheduledTimes returns the last time in (after, now] and the first one after now. Each is zero if there is none.
func findScheduledTimes(schedule cron.Schedule, after, now time.Time) (last, next time.Time) {
	if every, ok := schedule.(cron.ConstantDelaySchedule); ok { // its times count from the previous one
		next = every.Next(after)
		if !next.After(now) {
			last = next.Add(now.Sub(next).Truncate(every.Delay))
			next = last.Add(every.Delay)
		}
		return last, next
	}

	// Looking back in growing steps costs little even after years of missed times.
	for back, from := time.Minute, now; last.IsZero() && from.After(after) && back > 0; back *= 2 {
		from = now.Add(-back)
		if from.Before(after) {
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

	job := r.set.makeJob(r.in.Owner, r.in.Created)
	if job.Manifest != nil {
		job.Annotations[annotationScheduled] = at.Format(time.RFC3339)
	}

	r.status.Scheduled = at.UTC()
	r.out.CreateJobs = map[string]Set{fmt.Sprintf("%s-%d", r.ref.Name, stamp): job}
}

// makeJob returns a job of a CronJob, whose row is given.
func (s *Set) makeJob(owner string, created raftstore.Revision) Set {
	written := cmp.Or(s.converted, &conversion{})
	annotations := withEntry(written.jobAnnotations, schema.AnnotationCronJob, path.Base(owner))
	if s.AdmitPods {
		annotations[AnnotationAwaitsAdmission] = ""
	}

	return Set{
		Kind: Job, Pod: s.Pod, Manifest: s.Manifest, Owner: owner, OwnerCreated: created,
		Completions: s.Completions, Parallelism: s.Parallelism, Indexed: s.Indexed, Retries: s.Retries,
		Backoff: s.Backoff, Deadline: s.Deadline, TTL: s.TTL, Policy: s.Policy, Labels: written.jobLabels,
		Annotations: annotations, AdmitPods: s.AdmitPods, Paused: written.suspendsJobs,
	}
}
