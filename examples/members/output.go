package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/membership"
)

type printer struct {
	json      bool
	self      string
	joinError func() error // may be nil

	mu    sync.Mutex
	w     *bufio.Writer
	table *table            // nil: print a line per change
	rows  map[string]string // the last row printed for each member, to suppress duplicates
}

// jsonLine is what -o json prints.
type jsonLine struct {
	// Member, forgotten, synced; message, answer, silent, done, fault, warning.
	Event  string     `json:"event"`
	Text   string     `json:"text,omitempty"`
	Name   string     `json:"name,omitempty"`
	State  string     `json:"state,omitempty"`
	Addr   string     `json:"addr,omitempty"`
	Boot   string     `json:"boot,omitempty"`
	Since  *time.Time `json:"since,omitempty"`
	Health uint8      `json:"health,omitempty"` // self-reported, from 0 (healthy) to 7
	// The observer is unhealthy, so its view is unreliable.
	Degraded    bool                   `json:"degraded,omitempty"`
	Agreed      bool                   `json:"agreed,omitempty"`      // another member sees the same members up
	Stale       bool                   `json:"stale,omitempty"`       // newer attributes have not arrived
	Unreachable bool                   `json:"unreachable,omitempty"` // the others cannot reach this member
	Alone       bool                   `json:"alone,omitempty"`       // synced, but the seeds lead to no other member
	Attributes  *membership.Attributes `json:"attributes,omitempty"`
	Up          int                    `json:"up,omitempty"` // members that are up, as far as seen
}

func (p *printer) printMemberEvent(ev clusterparts.Event[membership.Member], up int) error {
	p.mu.Lock()
	defer p.mu.Unlock()

	alone := p.joinError != nil && errors.Is(p.joinError(), membership.ErrAlone)
	if p.table != nil {
		p.table.alone = alone
		p.table.applyMemberEvent(ev)
		p.table.drawMembers(p.w, p.self)
		return p.w.Flush()
	}

	l := jsonLine{Name: ev.Key, Up: up}
	m := ev.Value
	switch ev.Op {
	case clusterparts.Put:
		l.Event = "member"
		l.State = strings.ToLower(m.State.String())
		l.Boot = m.Boot
		l.Since = &m.Since
		l.Attributes = &m.Attributes
		l.Health, l.Degraded, l.Agreed, l.Stale, l.Unreachable = m.Health, m.Degraded, m.Agreed, m.Stale, m.Unreachable
		if m.Addr.IsValid() {
			l.Addr = m.Addr.String()
		}
	case clusterparts.Delete:
		l.Event = "forgotten"
	case clusterparts.Synced:
		l.Event, l.Alone = "synced", alone
	default:
		return nil
	}

	if p.json {
		b, err := json.Marshal(l)
		if err != nil {
			return err
		}
		fmt.Fprintf(p.w, "%s\n", b)
		return p.w.Flush()
	}

	switch l.Event {
	case "synced":
		if alone {
			fmt.Fprintln(p.w, "-- the seeds lead to no other member; still looking")
			break
		}
		fmt.Fprintf(p.w, "-- that is everybody: %d up\n", up)
	case "forgotten":
		delete(p.rows, l.Name)
		fmt.Fprintf(p.w, "%-9s %s\n", l.Event, l.Name)
	default:
		r := formatMemberRow(m, p.self)
		if p.rows[m.Name] == r+m.Boot {
			return nil
		}
		if p.rows == nil {
			p.rows = map[string]string{}
		}
		p.rows[m.Name] = r + m.Boot
		fmt.Fprintln(p.w, r)
	}

	return p.w.Flush()
}

// formatMemberRow formats a member as one line.
func formatMemberRow(m membership.Member, self string) string {
	addr := ""
	if m.Addr.IsValid() {
		addr = m.Addr.String()
	}
	return strings.TrimRight(fmt.Sprintf("%-9s %-16s %-21s%s%s",
		m.State, m.Name, addr, formatLabels(m.Attributes), formatMarkers(m, self)), " ")
}

func formatLabels(a membership.Attributes) string {
	var b strings.Builder
	for _, k := range slices.Sorted(maps.Keys(a.Labels)) {
		fmt.Fprintf(&b, " %s=%s", k, a.Labels[k])
	}

	switch {
	case a.Draining:
		b.WriteString(" (draining)")
	case a.Cordoned:
		b.WriteString(" (cordoned)")
	}

	return b.String()
}

func formatMarkers(m membership.Member, self string) (marks string) {
	if m.Name == self {
		marks += " (this member)"
	}
	if m.Unreachable {
		marks += " (the others cannot reach it)"
	}
	if m.Health >= 4 {
		marks += " (unwell)"
	}

	if m.Degraded {
		marks += " (by a member that is itself unwell)"
	}
	if m.Stale {
		marks += " (out of date)"
	}

	return marks
}

// printNotice prints a line other than a membership change: a message, an answer or a command's result.
func (p *printer) printNotice(event, name, text string) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.json {
		if b, err := json.Marshal(jsonLine{Event: event, Name: name, Text: text}); err == nil {
			fmt.Fprintf(p.w, "%s\n", b)
		}
	} else {
		if p.table != nil {
			p.table.screen.Erase(p.w)
		}

		text = strings.Map(func(r rune) rune { // remote text must not control the terminal
			if unicode.IsControl(r) && r != '\n' {
				return unicode.ReplacementChar
			}
			return r
		}, text)

		fmt.Fprintln(p.w, strings.TrimSpace(fmt.Sprintf("%-9s %-16s %s", event, name, text)))
		if p.table != nil {
			p.table.drawMembers(p.w, p.self)
		}
	}

	_ = p.w.Flush() // the watch sees a broken output too
}
