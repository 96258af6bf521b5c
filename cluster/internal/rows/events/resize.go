package events

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/scheduler"
)

// resizeState has the generation of the size that has reached each stage, or 0.
type resizeState struct {
	deferred, infeasible, started, failed, completed uint64
}

func resizeStateOf(r *workload.ResizeStatus) (s resizeState) {
	if r == nil {
		return s
	}

	if r.Pending() && r.Reason == workload.ResizeDeferred {
		s.deferred = r.Wanted.Generation
	} else if r.Pending() && r.Reason == workload.ResizeInfeasible {
		s.infeasible = r.Wanted.Generation
	}

	if r.Granted == nil {
		return s
	}

	s.started = r.Granted.Generation
	if !r.InProgress() {
		s.completed = s.started
	} else if r.Report.Failure != "" && !r.Pending() {
		s.failed = s.started
	}

	return s
}

// recordResize uses Kubernetes' reasons. A message has the number of its request, or it could count as a repeat.
func recordResize(record func(state.Event), before resizeState, r *workload.ResizeStatus) {
	now := resizeStateOf(r)
	if now == before {
		return
	}

	add := func(reason string, generation uint64, isWarning bool, detail string) {
		message := Shorten(fmt.Sprintf("resize %d %s", generation, detail))
		record(state.Event{Reason: reason, Cause: cause.Resized, Message: message, Warning: isWarning})
	}

	if now.started > before.started {
		add("ResizeStarted", now.started, false, "has started: "+describeSize(r.Granted))
	}
	if now.failed > before.failed {
		add("ResizeError", now.failed, true, "cannot be applied yet: "+r.Report.Failure)
	}
	if now.completed > before.completed {
		add("ResizeCompleted", now.completed, false, "is complete: "+describeSize(r.Granted))
	}
	if now.deferred > before.deferred {
		add("ResizeDeferred", now.deferred, true, "is deferred: "+r.Message)
	}
	if now.infeasible > before.infeasible {
		add("ResizeInfeasible", now.infeasible, true, "is infeasible: "+r.Message)
	}
}

func describeSize(size *workload.Size) string {
	var parts []string
	add := func(whose string, amounts map[string]int64) {
		for _, name := range []string{"cpu", "memory"} {
			if amount := amounts[name]; amount > 0 {
				parts = append(parts, whose+"."+name+"="+scheduler.FormatQuantity(name, amount))
			}
		}
	}

	add("requests", size.Requests)
	add("limits", size.SharedLimits)
	for _, c := range size.Containers {
		add(c.Name+".limits", c.Limits)
	}

	return cmp.Or(strings.Join(parts, ", "), "no requests or limits")
}
