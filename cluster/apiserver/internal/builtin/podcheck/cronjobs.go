package podcheck

import (
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/robfig/cron/v3"
	batchv1 "k8s.io/api/batch/v1"
)

func checkCronJob(root place, c *batchv1.CronJob) {
	at, spec := root.in("spec"), &c.Spec
	at.in("schedule").required(spec.Schedule, cronSchedule)
	at.in("timeZone").matchesIfSet(spec.TimeZone, timeZone)
	requireOneOf(at.in("concurrencyPolicy"), spec.ConcurrencyPolicy, "Allow", "Forbid", "Replace")

	atLeastIfSet(at.in("startingDeadlineSeconds"), spec.StartingDeadlineSeconds, 0)
	atLeastIfSet(at.in("successfulJobsHistoryLimit"), spec.SuccessfulJobsHistoryLimit, 0)
	atLeastIfSet(at.in("failedJobsHistoryLimit"), spec.FailedJobsHistoryLimit, 0)

	at, job := at.in("jobTemplate.spec"), &spec.JobTemplate.Spec
	checkJobSpec(at, job)
	at.in("selector").invalidIf(job.Selector != nil, "is generated for each Job")
	oneOf(at.in("manualSelector"), strconv.FormatBool(valueOf(job.ManualSelector)), "false")
}

func cronSchedule(text string) []string {
	if strings.Contains(text, "TZ") { // the parser panics on some of these
		return []string{"the time zone belongs in timeZone"}
	}
	if _, err := cron.ParseStandard(text); err != nil {
		return []string{err.Error()}
	}
	return nil
}

var zoneName = regexp.MustCompile(`^[\w+][\w.+-]{0,13}(/[\w+][\w.+-]{0,13})*$`)

func timeZone(name string) []string {
	if !zoneName.MatchString(name) || strings.EqualFold(name, "Local") {
		return []string{"must be a name in the IANA database, such as Europe/Paris"}
	}

	_, err := time.LoadLocation(name)
	return complainIf(err != nil, "unknown time zone "+name)
}
