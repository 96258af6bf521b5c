// Package events keeps the latest things that a node has seen happen.
package events

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

const maxEvents = 1000

// Log is a ring of events. The zero value is empty. It is safe for concurrent use.
type Log struct {
	// LeavesToOthers reports whether the cluster's scheduler leaves the pods of a profile to another one. It is set
	// before the first call of RecordPod. nil: it leaves none.
	LeavesToOthers func(profile string) bool

	mu       sync.Mutex
	ring     []state.Event
	total    uint64
	warnings uint64
	changed  chan struct{} // closed at the next event; nil while nobody waits
}

// Latest returns at most 1,000 events, the oldest first.
func (l *Log) Latest() []state.Event {
	l.mu.Lock()
	defer l.mu.Unlock()
	oldest := l.total % uint64(max(len(l.ring), 1))
	return slices.Concat(l.ring[oldest:], l.ring[:oldest])
}

// Counts returns how many events there have been, and how many of them were warnings.
func (l *Log) Counts() (total, warnings uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.total, l.warnings
}

// Record adds an event, and sets its time.
func (l *Log) Record(e state.Event) {
	e.Time = time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()

	if len(l.ring) < maxEvents {
		l.ring = append(l.ring, e)
	} else {
		l.ring[l.total%maxEvents] = e
	}

	l.total++
	if e.Warning {
		l.warnings++
	}

	if l.changed != nil {
		close(l.changed)
		l.changed = nil
	}
}

// Follow calls yield for the events of the ring and for each later one, until that returns false or ctx ends, whose
// cause it returns.
func (l *Log) Follow(ctx context.Context, yield func(state.Event) bool) error {
	for next := uint64(0); ctx.Err() == nil; {
		if e, changed := l.takeEvent(&next); changed != nil {
			select {
			case <-changed:
			case <-ctx.Done():
			}
		} else if !yield(e) {
			return nil
		}
	}

	return context.Cause(ctx)
}

// takeEvent returns the first that the ring has from a number on, and advances that. If there is none, it returns what
// to wait for.
func (l *Log) takeEvent(next *uint64) (_ state.Event, changed <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if n := max(*next, l.total-uint64(len(l.ring))); n < l.total {
		*next = n + 1
		return l.ring[n%maxEvents], nil
	}

	if l.changed == nil {
		l.changed = make(chan struct{})
	}

	return state.Event{}, l.changed
}

// ImagePullBackOff is the reason of a pod that waits before its image is pulled again, and of the event about that.
const ImagePullBackOff = "ImagePullBackOff"

// FailedMount is the reason of a pod that cannot get one of its volumes, and of the event about that.
const FailedMount = "FailedMount"

// PodState is what RecordPod needs of a pod's previous version. It is comparable, and without Placement most pods have
// the same.
type PodState struct {
	Placement      uint64
	Phase          workload.Phase
	Stop           workload.Stop
	Cause, Message string
	Restarts       int
	Placed, Ready  bool
	Started        bool
	BacksOff       bool // from pulling
	Evictions      int
	EvictedByNode  bool // this placement has had its event for that
	Resize         resizeState
}

// Next returns the state of the version of a pod that follows this one.
func (before PodState) Next(p *workload.Pod) PodState {
	next := StateOf(p)
	next.EvictedByNode = next.Placed && next.Placement == before.Placement &&
		(before.EvictedByNode || next.Evictions > before.Evictions)
	return next
}

// StateOf returns the state of a pod.
func StateOf(p *workload.Pod) PodState {
	s := &p.Status
	return PodState{
		Placement: s.Placement,
		Phase:     s.Phase,
		Stop:      s.Stop,
		Cause:     s.Cause,
		Message:   s.Message,
		Restarts:  s.Restarts,
		Placed:    s.Node != "",
		Ready:     s.Ready,
		Started:   !s.Started.IsZero() || p.Finished() && s.Exit != nil && !s.Exit.Started.IsZero(),
		BacksOff:  s.Reason == ImagePullBackOff,
		Evictions: s.Evictions,
		Resize:    resizeStateOf(s.Resize),
	}
}

// PlainExitMessage is the message of a container's exit of which only the code is known.
func PlainExitMessage(code int) string {
	return fmt.Sprintf("exit status %d; its log has its output", code)
}

// RecordPod records that a pod was placed, has started, is resized or is evicted by its node, and the most telling
// other difference between two of its versions. before is zero for a new one, and p nil for one that is gone.
func (l *Log) RecordPod(key string, before PodState, p *workload.Pod) {
	if p == nil {
		l.Record(state.Event{Object: "pod " + key, Reason: "Deleted"})
		return
	}

	if p.AwaitsAdmission() { // a refusal shows on its set
		return
	}

	record := func(e state.Event) {
		e.Object, e.UID, e.Node = "pod "+key, p.UID(), p.Status.Node
		l.Record(e)
	}

	s := &p.Status
	isPlaced := before.isPlacedIn(p)
	if before.isEvictedIn(p) {
		why := s.Message
		if isPlaced { // the watch has skipped the versions with the reason
			why = "its node was short of room, or it was over a limit on disk"
		}
		record(state.Event{Reason: "Evicted", Cause: cause.Evicted, Message: why, Warning: true})
	}

	if isPlaced {
		placed := state.Event{Reason: "Placed", Message: "on " + s.Node}
		if l.LeavesToOthers != nil && l.LeavesToOthers(p.Profile) {
			placed.Cause = cause.OtherScheduler
		}
		record(placed)
	}
	if StateOf(p).Started && (isPlaced || !before.Started) {
		record(state.Event{Reason: "Started", Message: "on " + s.Node})
	}

	if before.Placed && s.Placement == before.Placement {
		recordResize(record, before.Resize, s.Resize)
	}

	if before.endsIn(p) && s.Exit.Reason == "Evicted" {
		record(state.Event{Reason: "Evicted", Cause: cause.Evicted, Message: s.Exit.Message, Warning: true})
	}

	if e := describeChange(before, p); e.Reason != "" {
		record(e)
	}
}

// describeChange returns the most telling difference between two versions of a pod, or an event without a reason.
func describeChange(before PodState, p *workload.Pod) state.Event {
	s := &p.Status
	e := state.Event{Cause: s.Cause, Message: s.Message}
	switch {
	case s.Cause != before.Cause && slices.Contains([]string{cause.Saved, cause.SaveFailed, cause.FilesLost}, s.Cause):
		e.Reason, e.Warning = s.Cause, s.Cause != cause.Saved
	case before.endsIn(p) && s.Stop == workload.Save && before.Stop == workload.Save: // that is no failure
	case before.endsIn(p):
		e.Cause, e.Message = s.Exit.Cause, s.Exit.Message
		e.Reason, e.Warning = string(s.Phase), s.Phase == workload.Failed
	case s.Stop != "" && s.Stop != before.Stop:
		e.Reason = "Stopping"
	case before.isEvictedIn(p) && !before.isPlacedIn(p), before.EvictedByNode && s.Node == "":
	case s.Node == "" && before.Placed:
		e.Reason = "Evicted"
		if before.Stop != "" { // the scheduler may have replaced the message by now
			e.Cause, e.Message = before.Cause, before.Message
		}
	case s.Restarts > before.Restarts && s.Exit != nil:
		e.Cause, e.Message = s.Exit.Cause, s.Exit.Message
		e.Reason, e.Warning = "Restarted", cause.OrEarlier(e.Cause, e.Message) != cause.PlannedRestart
	case s.Ready && !before.Ready:
		e = state.Event{Reason: "Ready", Message: "on " + s.Node}
	case s.Reason == ImagePullBackOff && !before.BacksOff:
		e.Reason, e.Warning = ImagePullBackOff, true
	case s.Message == before.Message || s.Message == "" || s.Nomination.Node != "":
	case cause.OrEarlier(s.Cause, s.Message) == cause.PlannedRestart:
	case s.Cause == cause.Waiting && before.Cause == cause.Waiting: // progress, as of a pull
	case s.Node == "":
		e.Reason, e.Warning = "Unschedulable", true
	case s.Reason == FailedMount:
		e.Reason, e.Warning = FailedMount, true
	default:
		e.Reason, e.Warning = "NotReady", true
	}

	return e
}

// isPlacedIn is false for a deleted pod that is held, which keeps its node and loses its placement.
func (before PodState) isPlacedIn(p *workload.Pod) bool {
	return p.Status.Node != "" && p.Status.Placement != 0 && p.Status.Placement != before.Placement
}

// isEvictedIn counts only the evictions by the pod's node.
func (before PodState) isEvictedIn(p *workload.Pod) bool {
	return before.Placed && p.Status.Evictions > before.Evictions
}

func (before PodState) endsIn(p *workload.Pod) bool {
	return p.Finished() && p.Status.Phase != before.Phase && p.Status.Exit != nil
}

// RecordNode records the most telling difference between two versions of a node.
func (l *Log) RecordNode(old, i state.NodeInfo) {
	e := state.Event{Object: "node " + i.Name, Message: i.Status.Message}
	switch s := i.Status; {
	case s.State != old.Status.State:
		e.Reason, e.Warning = string(s.State), !s.State.HasLease()
	case s.Braked && !old.Status.Braked:
		e.Reason, e.Warning = "Braked", true
	case newTrouble(old.Status, s) != "":
		e.Reason, e.Warning = newTrouble(old.Status, s), true
		e.Message = Shorten(cmp.Or(s.Conditions[e.Reason], s.Warnings[e.Reason]))
	case i.IsDraining() && !old.IsDraining():
		e.Reason = "Draining"
	case i.Cordoned && !old.Cordoned:
		e.Reason = "Cordoned"
	case (old.Cordoned || old.IsDraining()) && !i.Cordoned && !i.IsDraining():
		e.Reason = "Uncordoned"
	default:
		return
	}

	l.Record(e)
}

// newTrouble returns the name of a condition or a warning that a node did not have before, or "".
func newTrouble(old, s state.NodeStatus) string {
	for _, pair := range [][2]map[string]string{{old.Conditions, s.Conditions}, {old.Warnings, s.Warnings}} {
		for _, name := range slices.Sorted(maps.Keys(pair[1])) {
			if _, had := pair[0][name]; !had {
				return name
			}
		}
	}
	return ""
}

// Logger returns a logger that passes all on to next, and makes an event of each warning, so that the page shows them
// even if next discards them.
func (l *Log) Logger(next *slog.Logger) *slog.Logger {
	return slog.New(&warningRecorder{next.Handler(), l})
}

type warningRecorder struct {
	slog.Handler
	events *Log
}

func (h *warningRecorder) Enabled(ctx context.Context, level slog.Level) bool {
	return level >= slog.LevelWarn || h.Handler.Enabled(ctx, level)
}

func (h *warningRecorder) Handle(ctx context.Context, r slog.Record) error {
	if r.Level >= slog.LevelWarn {
		var text strings.Builder
		text.WriteString(r.Message)
		for a := range r.Attrs {
			fmt.Fprint(&text, " ", a)
		}
		h.events.Record(state.Event{Reason: "Warning", Message: Shorten(text.String()), Warning: true})
	}

	if !h.Handler.Enabled(ctx, r.Level) {
		return nil
	}

	return h.Handler.Handle(ctx, r)
}

func (h *warningRecorder) WithAttrs(attrs []slog.Attr) slog.Handler {
	return &warningRecorder{h.Handler.WithAttrs(attrs), h.events}
}

func (h *warningRecorder) WithGroup(name string) slog.Handler {
	return &warningRecorder{h.Handler.WithGroup(name), h.events}
}

// Shorten makes a text fit for a status, which every node decodes, and which must read back as it was written.
func Shorten(text string) string {
	const limit = 1024
	if len(text) > limit {
		text = text[:limit] + "…"
	}
	return strings.ToValidUTF8(text, "?")
}
