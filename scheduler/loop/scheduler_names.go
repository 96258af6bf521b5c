package loop

import (
	"cmp"
	"slices"

	"github.com/clusterparts/clusterparts/scheduler"
)

// maxLoggedNames bounds the memory and the log lines spent on the names of other schedulers.
const maxLoggedNames = 64

// isResponsibleFor tells this loop's pods from those of other schedulers. It logs each other name once, because a pod
// with a misspelled one waits forever. The caller holds mu.
func (l *loop) isResponsibleFor(p *scheduler.Pod) bool {
	name := cmp.Or(p.Profile, scheduler.DefaultSchedulerName)
	isMeant := func(own string) bool { return cmp.Or(own, scheduler.DefaultSchedulerName) == name }
	isOwn := slices.ContainsFunc(l.cfg.SchedulerNames, isMeant)
	if !isOwn && !l.otherNames[name] && len(l.otherNames) < maxLoggedNames {
		l.otherNames[name] = true
		l.cfg.Logger.Info("leaving pods to another scheduler", "scheduler", name, "pod", p.Key())
	}
	return isOwn
}
