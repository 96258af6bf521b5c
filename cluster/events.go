package cluster

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

// Event is something that a node has seen happen: a step of a pod or a node anywhere in the cluster, or a warning of one of its
// own parts. Events are not stored, and quick steps may be merged.
type Event struct {
	Time    time.Time `json:"time"`
	Object  string    `json:"object"`            // "pod default/web-0", "node n1"; empty for a warning of a part
	Reason  string    `json:"reason"`            // one word, such as Placed, Ready, Restarted or Down
	Message string    `json:"message,omitempty"` // for people
	Warning bool      `json:"warning,omitempty"`
}

const maxEvents = 1000

// Events returns the latest events since Open, at most 1,000, the oldest first.
func (n *Node) Events() []Event {
	l := n.events
	l.mu.Lock()
	defer l.mu.Unlock()
	oldest := l.total % uint64(max(len(l.ring), 1))
	return slices.Concat(l.ring[oldest:], l.ring[:oldest])
}

type eventLog struct {
	mu       sync.Mutex
	ring     []Event
	total    uint64
	warnings uint64
}

func (l *eventLog) recordEvent(e Event) {
	e.Time = time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.ring) < maxEvents {
		l.ring = append(l.ring, e)
	} else {
		l.ring[l.total%maxEvents] = e
	}
	if l.total++; e.Warning {
		l.warnings++
	}
}

// recordPodChange records the most telling difference between two versions of a pod; either may be nil.
func (l *eventLog) recordPodChange(key string, old, p *workload.Pod) {
	var before, s workload.PodStatus
	if old != nil {
		before = old.Status
	}
	if p != nil {
		s = p.Status
	}
	e := Event{Message: s.Message}
	switch {
	case p == nil:
		e.Reason = "Deleted"
	case p.Finished() && s.Phase != before.Phase && s.Exit != nil:
		e.Reason, e.Message, e.Warning = string(s.Phase), s.Exit.Message, s.Phase == workload.Failed
	case s.Stop != "" && s.Stop != before.Stop:
		e.Reason = "Stopping"
	case s.Node == "" && before.Node != "":
		e.Reason = "Evicted"
	case s.Restarts > before.Restarts && s.Exit != nil:
		e.Reason, e.Message, e.Warning = "Restarted", s.Exit.Message, true
	case s.Ready && !before.Ready:
		e.Reason, e.Message = "Ready", "on "+s.Node
	case s.Placement != before.Placement:
		e.Reason, e.Message = "Placed", "on "+s.Node
	case s.Message == before.Message || s.Message == "":
		return
	case s.Node == "":
		e.Reason, e.Warning = "Unschedulable", true
	default:
		e.Reason, e.Warning = "NotReady", true
	}
	e.Object = "pod " + key
	l.recordEvent(e)
}

func (l *eventLog) recordNodeChange(old, i NodeInfo) {
	e := Event{Object: "node " + i.Name, Message: i.Status.Message}
	switch s := i.Status; {
	case s.State != old.Status.State:
		e.Reason, e.Warning = string(s.State), !s.State.HasLease()
	case s.Braked && !old.Status.Braked:
		e.Reason, e.Warning = "Braked", true
	case i.IsDraining() && !old.IsDraining():
		e.Reason = "Draining"
	case i.Cordoned && !old.Cordoned:
		e.Reason = "Cordoned"
	case (old.Cordoned || old.IsDraining()) && !i.Cordoned && !i.IsDraining():
		e.Reason = "Uncordoned"
	default:
		return
	}
	l.recordEvent(e)
}

// eventHandler passes the log on, and makes an event of each warning, so that the page shows them even without a logger.
type eventHandler struct {
	slog.Handler
	events *eventLog
}

func (h *eventHandler) Enabled(ctx context.Context, level slog.Level) bool {
	return level >= slog.LevelWarn || h.Handler.Enabled(ctx, level)
}

func (h *eventHandler) Handle(ctx context.Context, r slog.Record) error {
	if r.Level >= slog.LevelWarn {
		var text strings.Builder
		text.WriteString(r.Message)
		for a := range r.Attrs {
			fmt.Fprint(&text, " ", a)
		}
		h.events.recordEvent(Event{Reason: "Warning", Message: shortenMessage(text.String()), Warning: true})
	}
	if !h.Handler.Enabled(ctx, r.Level) {
		return nil
	}
	return h.Handler.Handle(ctx, r)
}

func (h *eventHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return &eventHandler{h.Handler.WithAttrs(attrs), h.events}
}

func (h *eventHandler) WithGroup(name string) slog.Handler {
	return &eventHandler{h.Handler.WithGroup(name), h.events}
}
