package loop

import (
	"cmp"
	"log/slog"

	"github.com/clusterparts/clusterparts/scheduler"
)

// maxLoggedNames bounds the memory and the log lines spent on the names of other schedulers.
const maxLoggedNames = 64

// schedulerNames tells this loop's pods from those of other schedulers.
type schedulerNames struct {
	own, logged map[string]bool
	log         *slog.Logger
}

func newSchedulerNames(names, profiles []string, log *slog.Logger) schedulerNames {
	if len(names) == 0 {
		names = append([]string{scheduler.DefaultSchedulerName}, profiles...)
	}
	n := schedulerNames{own: map[string]bool{}, logged: map[string]bool{}, log: log}
	for _, name := range names {
		n.own[cmp.Or(name, scheduler.DefaultSchedulerName)] = true
	}
	return n
}

// isResponsibleFor logs each other name once, because a pod with a misspelled one waits forever.
func (n schedulerNames) isResponsibleFor(p *scheduler.Pod) bool {
	name := cmp.Or(p.Profile, scheduler.DefaultSchedulerName)
	if !n.own[name] && !n.logged[name] && len(n.logged) < maxLoggedNames {
		n.logged[name] = true
		n.log.Info("leaving pods to another scheduler", "scheduler", name, "pod", p.Key())
	}
	return n.own[name]
}
