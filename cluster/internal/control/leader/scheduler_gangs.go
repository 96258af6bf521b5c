package leader

import (
	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/scheduler"
)

// gangRuns says which finished pods count towards their gang's minimum: those that have succeeded, while their owner
// has other members that have not finished. A failed pod gets a replacement, and the pods of an earlier Job say nothing
// about the next.
type gangRuns struct {
	runs  map[runKey]*gangRun
	runOf map[string]runKey // by the pod's key
}

type runKey struct{ namespace, gang, owner string }

type gangRun struct {
	unfinished int
	succeeded  map[string]bool // by the pod's key
}

type podEvent = clusterparts.Event[scheduler.Pod]

func newGangRuns() *gangRuns {
	return &gangRuns{runs: map[runKey]*gangRun{}, runOf: map[string]runKey{}}
}

// counts reports whether the scheduler has a pod as a finished member.
func (g *gangRuns) counts(key string) bool {
	run := g.runs[g.runOf[key]]
	return run != nil && run.unfinished > 0 && run.succeeded[key]
}

// update takes the new value of a pod, or nil, and returns the changes to the scheduler's finished members.
func (g *gangRuns) update(key string, p *workload.Pod) (events []podEvent) {
	var next runKey
	if p != nil && p.Gang != "" && (takesRoom(p) || p.Status.Phase == workload.Succeeded) {
		next = runKey{p.Namespace, p.Gang, p.Owner}
	}

	last, wasMember := g.runOf[key]
	if wasMember && last == next && g.runs[last].succeeded[key] == !takesRoom(p) {
		return nil
	}

	if wasMember {
		events = g.leave(key, last)
	}
	if next != (runKey{}) {
		events = append(events, g.join(key, next, !takesRoom(p))...)
	}
	return events
}

func (g *gangRuns) leave(key string, from runKey) (events []podEvent) {
	run := g.runs[from]
	if g.counts(key) {
		events = append(events, podEvent{Op: clusterparts.Delete, Key: key})
	}

	if !run.succeeded[key] {
		run.unfinished--
	}
	if !run.succeeded[key] && run.unfinished == 0 {
		for other := range run.succeeded {
			events = append(events, podEvent{Op: clusterparts.Delete, Key: other})
		}
	}

	delete(run.succeeded, key)
	delete(g.runOf, key)
	if run.unfinished+len(run.succeeded) == 0 {
		delete(g.runs, from)
	}
	return events
}

func (g *gangRuns) join(key string, to runKey, hasSucceeded bool) (events []podEvent) {
	run := g.runs[to]
	if run == nil {
		run = &gangRun{succeeded: map[string]bool{}}
		g.runs[to] = run
	}
	g.runOf[key] = to

	if hasSucceeded {
		run.succeeded[key] = true
		if run.unfinished > 0 {
			events = append(events, putFinishedMember(key, to.gang))
		}
		return events
	}

	run.unfinished++
	if run.unfinished == 1 {
		for other := range run.succeeded {
			events = append(events, putFinishedMember(other, to.gang))
		}
	}
	return events
}

func putFinishedMember(key, gang string) podEvent {
	ref := scheduler.ParseRef(key)
	member := scheduler.Pod{Namespace: ref.Namespace, Name: ref.Name, Gang: gang, Finished: true}
	return podEvent{Op: clusterparts.Put, Key: key, Value: member}
}
