package scheduler

import (
	"container/heap"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
)

// QueueConfig configures the backoff after failed scheduling attempts.
type QueueConfig struct {
	// Backoff is the wait after a pod's first failed attempt, even if a change could help it. The backoff doubles with
	// each failure, and ends early so that no pod of lower priority takes the room that a change has made. It also ends
	// when a preemptor can start, or its spread lets it preempt. Default 100 ms; 1 ms to 1 h.
	Backoff time.Duration

	// MaxBackoff is the upper limit of the backoff. Default 10 s; Backoff to 24 h.
	MaxBackoff time.Duration
}

// Queue orders pending pods by priority, then by arrival. A Queue has no clock: the caller passes the time. A Queue is
// not safe for concurrent use.
//
// An unschedulable pod waits for a [Change] that can help it, and for its backoff; there is no periodic retry.
// Among equivalent pods, a change wakes only as many as fit on the changed nodes, in queue order. If a woken pod is
// deleted before its attempt, the next waiting pod is woken instead.
type Queue struct {
	cfg           QueueConfig
	seq           uint64 // counts arrivals
	pods          map[PodRef]*queuedPod
	active        podHeap // ready to be tried
	backoff       podHeap // waiting only for their backoff to expire
	unschedulable map[groupKey]*unschedulableGroup
	timeouts      podHeap // the unschedulable pods that wait for victims, which are retried even if nothing changes
	eventSeq      uint64  // counts changes
	woken         uint64
	wakeups       map[groupKey]int // pods with awaitsRoom, by group
	wokenPriority int32            // no pod that is woken and in its backoff has a higher one
	epoch         uint64           // the anti-affinity epoch at which the groups were formed
}

// unschedulableGroup holds the waiting pods with one groupKey.
type unschedulableGroup struct {
	diagnosis Diagnosis // of any one member
	pods      podHeap

	hasOtherTerms bool // the current event has changed which anti-affinity terms match a member
}

type queuedPod struct {
	ref             PodRef
	priority        int32
	seq             uint64
	subQueue        subQueue
	index           [2]int // in the podHeap of its subQueue, and in Queue.timeouts
	attempts        int
	backoffExpiry   time.Time
	diagnosis       Diagnosis // of the last failed attempt
	hasWakeup       bool      // a change woke it, and it has not been tried since
	awaitsRoom      bool      // hasWakeup, and Next has not returned it; a plan may have placed it after that
	woken           bool      // in its backoff: it came there by a change, and not by a failed attempt
	poppedAtEvent   uint64    // in flight: eventSeq when Next returned it
	updatedInFlight bool      // in flight: it was updated, or its nomination or its gang changed
}

// subQueue is where a pod is in the Queue. The names are kube-scheduler's.
type subQueue uint8

const (
	notQueued subQueue = iota
	inActive
	inFlight        // returned by Next
	inBackoff       // woken, but its backoff has not expired
	inUnschedulable // waiting for a change
)

// NewQueue returns an empty queue. The error joins a [*clusterparts.FieldError] for each invalid field.
func NewQueue(cfg QueueConfig) (*Queue, error) {
	if cfg.Backoff == 0 {
		cfg.Backoff = 100 * time.Millisecond
	}
	if cfg.MaxBackoff == 0 {
		cfg.MaxBackoff = max(10*time.Second, cfg.Backoff)
	}

	c := newValidator("scheduler.QueueConfig")
	c.checkDurationRange("Backoff", cfg.Backoff, time.Millisecond, time.Hour)
	c.checkDurationRange("MaxBackoff", cfg.MaxBackoff, cfg.Backoff, 24*time.Hour)
	if err := c.Err(); err != nil {
		return nil, err
	}

	return &Queue{
		cfg: cfg, pods: map[PodRef]*queuedPod{},
		active: podHeap{less: byPriorityAndArrival}, backoff: podHeap{less: byBackoffExpiry},
		timeouts:      podHeap{less: byTimeout, slot: 1},
		unschedulable: map[groupKey]*unschedulableGroup{}, wakeups: map[groupKey]int{},
	}, nil
}

// Add queues a pending pod for an immediate attempt. For a pod that is already queued, Add does nothing, unless the
// priority has changed or retry is set. Set retry when the pod's requirements have changed.
func (q *Queue) Add(ref PodRef, priority int32, retry bool) {
	e := q.pods[ref]
	if e == nil {
		q.seq++
		e = &queuedPod{ref: ref, seq: q.seq, priority: priority}
		q.pods[ref] = e
		q.moveToSubQueue(e, inActive)
		return
	}

	if e.priority == priority && !retry {
		return
	}

	if e.subQueue == inFlight { // the current attempt uses the old value
		e.priority, e.updatedInFlight = priority, true
		return
	}

	q.leaveSubQueue(e)
	e.priority = priority
	q.passWakeupOn(e)
	q.moveToSubQueue(e, inActive)
}

// Delete removes a pod that was deleted, or bound by another scheduler. Unknown pods are ignored.
func (q *Queue) Delete(ref PodRef) {
	if e := q.pods[ref]; e != nil {
		q.leaveSubQueue(e)
		delete(q.pods, ref)
		q.passWakeupOn(e)
	}
}

// Done removes a pod after a successful attempt. Unlike Delete, Done does not wake another pod in its place.
func (q *Queue) Done(ref PodRef) {
	if e := q.pods[ref]; e != nil {
		q.leaveSubQueue(e)
		delete(q.pods, ref)
		q.setWakeup(e, false)
	}
}

// setWakeup sets e.hasWakeup and returns the old value.
func (q *Queue) setWakeup(e *queuedPod, wakeup bool) (had bool) {
	had, e.hasWakeup = e.hasWakeup, wakeup
	q.setAwaitsRoom(e, wakeup)
	return had
}

func (q *Queue) setAwaitsRoom(e *queuedPod, awaits bool) {
	if e.awaitsRoom == awaits {
		return
	}

	e.awaitsRoom = awaits
	id := e.diagnosis.groupKey
	q.wakeups[id] += int(2*engine.BoolToInt(awaits) - 1)
	if q.wakeups[id] == 0 {
		delete(q.wakeups, id)
	}
}

// passWakeupOn wakes the next pod of e's group if e has a wakeup that it will not use.
func (q *Queue) passWakeupOn(e *queuedPod) {
	if !q.setWakeup(e, false) {
		return
	}
	if g := q.unschedulable[e.diagnosis.groupKey]; g != nil {
		q.wakeGroup(g, 1)
	}
}

// Next returns the next pod to try; ok is false if none is ready. The caller must report the outcome with Failed,
// Retry, Done or Delete.
func (q *Queue) Next(now time.Time) (ref PodRef, ok bool) {
	for len(q.backoff.items) > 0 && !q.backoff.items[0].backoffExpiry.After(now) {
		q.moveToSubQueue(q.backoff.items[0], inActive)
	}

	for len(q.timeouts.items) > 0 && q.timeouts.items[0].diagnosis.retryAt <= now.UnixNano() {
		q.moveToSubQueue(q.timeouts.items[0], inActive)
	}

	if len(q.active.items) == 0 {
		return PodRef{}, false
	}

	q.activateWokenAbove(q.active.items[0].priority)
	e := q.active.items[0]
	q.moveToSubQueue(e, inFlight)
	q.setAwaitsRoom(e, false)
	e.poppedAtEvent, e.updatedInFlight = q.eventSeq, false
	return e.ref, true
}

// activateWokenAbove ends the backoff of the woken pods that a pod with this priority must not pass.
func (q *Queue) activateWokenAbove(priority int32) {
	if q.wokenPriority <= priority {
		return
	}
	q.wokenPriority = priority
	for _, e := range slices.Clone(q.backoff.items) {
		if e.woken && e.priority > priority {
			q.moveToSubQueue(e, inActive)
		}
	}
}

// Failed reports that a pod returned by Next is unschedulable. Changes that arrived during the attempt are taken into
// account. Report the other pods of Plan.Unplaced too: if a gang has failed, its members then wait together, and do not
// each try the whole gang again.
func (q *Queue) Failed(ref PodRef, why Diagnosis, now time.Time) {
	e := q.pods[ref]
	if e == nil || e.subQueue != inFlight && !why.isForWholeGang {
		return
	}
	if e.subQueue != inFlight { // the member in flight takes the changes during the attempt into account
		q.moveToSubQueue(e, inFlight)
		e.poppedAtEvent, e.updatedInFlight = q.eventSeq, false
	}

	// With a feasible node, only the order of events has kept it out.
	missed := e.updatedInFlight || why.Feasible > 0 || why.isOutdated(e, q.eventSeq > e.poppedAtEvent)
	if e.diagnosis.groupKey != why.groupKey { // its wakeup was meant for its old group
		q.passWakeupOn(e)
	}

	q.setWakeup(e, false)
	e.diagnosis, e.backoffExpiry = why, now.Add(q.backoffDuration(e.attempts))
	q.setWakeup(e, missed)
	e.attempts++

	if missed {
		q.moveToSubQueue(e, inBackoff)
	} else {
		q.moveToSubQueue(e, inUnschedulable)
	}
}

// Retry reports that a pod returned by Next could not be bound for a reason unrelated to nodes. The pod is tried again
// after its backoff.
func (q *Queue) Retry(ref PodRef, now time.Time) {
	if e := q.pods[ref]; e != nil && e.subQueue == inFlight {
		e.backoffExpiry = now.Add(q.backoffDuration(e.attempts))
		e.attempts++
		q.passWakeupOn(e)
		q.moveToSubQueue(e, inBackoff)
	}
}

func (q *Queue) backoffDuration(tries int) time.Duration {
	return retry.Delay(q.cfg.Backoff, q.cfg.MaxBackoff, tries)
}

// Event wakes the pods that a change can help; each pod is tried again when its backoff expires. Event examines each
// group of equivalent pods, not each pod.
func (q *Queue) Event(c Change) {
	if c.state == nil {
		return
	}

	c.state.lockForSimulation()
	defer c.state.endSimulation()

	q.eventSeq++
	if c.epoch != q.epoch {
		q.epoch = c.epoch
		q.regroupUnschedulable(c.state)
	}

	for _, ref := range c.retries {
		if e := q.pods[ref]; e != nil && e.subQueue == inUnschedulable {
			q.wakePod(e)
		} else if e != nil && e.subQueue == inFlight {
			e.updatedInFlight = true
		}
	}

	// Their victims are gone, so the reserved room would stand idle during a backoff.
	for _, ref := range c.startable {
		if e := q.pods[ref]; e != nil && e.subQueue == inBackoff && e.hasWakeup {
			q.moveToSubQueue(e, inActive)
		}
	}

	improved := c.listImprovedNodes()
	for key, g := range q.unschedulable {
		q.wakeGroup(g, c.countHelped(g, improved, q.wakeups[key]))
		g.hasOtherTerms = false
	}
}

// regroupUnschedulable recomputes the groups after the anti-affinity terms in the cluster have changed.
func (q *Queue) regroupUnschedulable(s *State) {
	var all []*queuedPod
	for _, g := range q.unschedulable {
		all = append(all, g.pods.items...)
	}

	for _, e := range all {
		q.leaveSubQueue(e)
	}

	for _, e := range all {
		oldClass := e.diagnosis.class
		if p := s.lookupPod(e.ref); p != nil && e.diagnosis.state != nil {
			class, related := s.eng.ClassOf(p.Template)
			e.diagnosis.template, e.diagnosis.class = p.Template, class
			// Once a term is gone, the pod may fit on an unchanged node.
			e.diagnosis.dependsOnPods = e.diagnosis.dependsOnPods || related
		}

		q.moveToSubQueue(e, inUnschedulable)
		if e.diagnosis.class != oldClass {
			q.unschedulable[e.diagnosis.groupKey].hasOtherTerms = true
		}
	}
}

func (q *Queue) wakeGroup(g *unschedulableGroup, n int) {
	for range min(n, len(g.pods.items)) {
		q.wakePod(g.pods.items[0])
	}
}

func (q *Queue) wakePod(e *queuedPod) {
	q.woken++
	q.setWakeup(e, true)
	if e.diagnosis.preemptsInTurn { // all later replicas would wait for its backoff too
		q.moveToSubQueue(e, inActive)
		return
	}

	q.moveToSubQueue(e, inBackoff)
	e.woken, q.wokenPriority = true, max(q.wokenPriority, e.priority)
}

// NextWake returns when to call Next again if nothing else happens; ok is false if only a change can make a pod ready.
// A pod that waits for victims is retried after Config.NominateFor, provided that PlanOptions.Now was set.
func (q *Queue) NextWake(now time.Time) (at time.Time, ok bool) {
	if len(q.active.items) > 0 {
		return now, true
	}
	if len(q.backoff.items) > 0 {
		at, ok = q.backoff.items[0].backoffExpiry, true
	}

	if waiting := q.timeouts.items; len(waiting) > 0 && (!ok || waiting[0].diagnosis.retryAt < at.UnixNano()) {
		at, ok = time.Unix(0, waiting[0].diagnosis.retryAt), true
	}

	return at, ok
}

// Len returns the number of queued pods, including the pods in flight.
func (q *Queue) Len() int { return len(q.pods) }

// Woken returns how many times a change has woken a pod.
func (q *Queue) Woken() uint64 { return q.woken }

// Why returns the diagnosis of a pod's last failed attempt; ok is false if the pod is not queued or has not been tried.
func (q *Queue) Why(ref PodRef) (d Diagnosis, ok bool) {
	if e := q.pods[ref]; e != nil && e.attempts > 0 {
		return e.diagnosis, true
	}
	return Diagnosis{}, false
}

func (q *Queue) moveToSubQueue(e *queuedPod, to subQueue) {
	q.leaveSubQueue(e)
	e.subQueue = to
	switch to {
	case inActive:
		heap.Push(&q.active, e)
	case inBackoff:
		heap.Push(&q.backoff, e)
	case inUnschedulable:
		g := q.unschedulable[e.diagnosis.groupKey]
		if g == nil {
			g = &unschedulableGroup{diagnosis: e.diagnosis, pods: podHeap{less: byPriorityAndArrival}}
			q.unschedulable[e.diagnosis.groupKey] = g
		}
		heap.Push(&g.pods, e)
		if e.diagnosis.retryAt != 0 {
			heap.Push(&q.timeouts, e)
		}
	}
}

// leaveSubQueue removes e from its current sub-queue.
func (q *Queue) leaveSubQueue(e *queuedPod) {
	switch e.subQueue {
	case inActive:
		heap.Remove(&q.active, e.index[0])
	case inBackoff:
		heap.Remove(&q.backoff, e.index[0])
	case inUnschedulable:
		g := q.unschedulable[e.diagnosis.groupKey]
		heap.Remove(&g.pods, e.index[0])
		if e.diagnosis.retryAt != 0 {
			heap.Remove(&q.timeouts, e.index[1])
		}
		if len(g.pods.items) == 0 {
			delete(q.unschedulable, e.diagnosis.groupKey)
		}
	}

	e.subQueue, e.woken = notQueued, false
}
