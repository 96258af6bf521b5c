package workload

import (
	"cmp"
	"fmt"
	"time"
)

// watchProgress makes a set that is not Complete Stalled, once its rollout has made no progress for its deadline.
func (r *plan) watchProgress() {
	s := r.status
	before := r.in.Status
	taken := r.in.recentTakes

	peak := &r.status.Memory.Peak
	updated := !hasNewestTemplate(before, r.hash)
	switch {
	case s.State == Complete, taken.updated > 0 && s.Active == s.Updated: // a busy pool may never be full
		s.Progressed = time.Time{}
		*peak = [2]int{}
		return
	case s.Progressed.IsZero() && before.State != Paused && s.Active == s.Updated && !updated:
		return // no rollout: a pod has failed, or the set was scaled
	case s.Progressed.IsZero() || updated || s.Updated > before.Updated || taken.updated > 0 ||
		s.Active-s.Updated+taken.outdated < before.Active-before.Updated:
		s.Progressed = r.in.Now
		*peak = [2]int{s.Ready, s.Available}
	case s.Ready > peak[0] || s.Available > peak[1]: // a pod that crashes again and again reaches no new peak
		s.Progressed = r.in.Now
		*peak = [2]int{max(s.Ready, peak[0]), max(s.Available, peak[1])}
	}

	deadline := cmp.Or(r.set.ProgressDeadline, max(10*time.Minute, 2*r.set.MinReady))
	switch end := s.Progressed.Add(deadline); {
	case deadline < 0:
	case r.in.Now.Before(end):
		r.planAgainAt(end)
	default:
		reason := s.Message
		s.State = Stalled
		s.Message = fmt.Sprintf("no progress for %v", deadline)
		s.addMessage(reason)
	}
}

func hasNewestTemplate(s Status, hash string) bool {
	return len(s.Templates) > 0 && s.Templates[len(s.Templates)-1].Hash == hash
}

// explainTrouble adds to the message what the pods have to say.
func (r *plan) explainTrouble() {
	s := r.status
	if p, ok := r.pods.maturing.Max(); ok && p.Status.ReadySince.After(r.in.Now.Add(time.Second)) {
		s.addMessage(fmt.Sprintf("pod %s is ready since %s, which lies in the future",
			p.Name, p.Status.ReadySince.Format(time.RFC3339)))
	}

	if s.Memory.Failure == "" {
		s.addMessage(r.describeTroubledPod())
	}
	if s.State == Complete && s.Kind != Job && s.Kind != CronJob && s.Updated < s.Active {
		// Partition, OnDelete, a node that is down.
		s.addMessage("an earlier template is still in " + pluralize(s.Active-s.Updated, "pod"))
	}
	if s.State != Complete && s.Stopping > 0 && s.Troubled == 0 && s.Memory.Failure == "" {
		s.addMessage(pluralize(s.Stopping, "pod") + " still to stop")
	}
}

// describeTroubledPod returns the reason of one pod, of the current template if there is one, or "".
func (r *plan) describeTroubledPod() string {
	if r.pods.counts.Troubled == 0 {
		return ""
	}
	for _, hash := range append([]string{r.hash}, r.pods.listTemplates()...) {
		if pods := r.pods.templates[hash]; pods != nil && pods.troubled.Len() > 0 {
			return r.pods.byNumber[pods.troubled.memberAt(0)].describeTrouble()
		}
	}
	return ""
}

func (p *Pod) describeTrouble() string {
	s := &p.Status
	switch {
	case s.Restarts == 0 || s.Exit == nil:
		return "pod " + p.Name + ": " + s.Message
	case s.Message == "":
		return fmt.Sprintf("pod %s, after %s: its last run ended: %s",
			p.Name, pluralize(s.Restarts, "restart"), s.Exit.Message)
	}
	return fmt.Sprintf("pod %s, after %s: %s", p.Name, pluralize(s.Restarts, "restart"), s.Message)
}

// pluralize returns "1 pod" or "2 pods".
func pluralize(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprint(n, " ", noun)
}
