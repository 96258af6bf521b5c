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

	line, ok := describeEvent(ev, up, alone)
	if !ok {
		return nil
	}

	if p.json {
		if err := json.NewEncoder(p.w).Encode(line); err != nil {
			return fmt.Errorf("printing the %s event: %w", line.Event, err)
		}
	} else {
		p.printEventAsText(line, ev.Value)
	}

	return p.w.Flush()
}

// describeEvent returns false for an event that is not printed.
func describeEvent(ev clusterparts.Event[membership.Member], up int, alone bool) (jsonLine, bool) {
	line := jsonLine{Name: ev.Key, Up: up}
	switch ev.Op {
	case clusterparts.Put:
		m := ev.Value
		line.Event = "member"
		line.State = strings.ToLower(m.State.String())
		line.Boot = m.Boot
		line.Since = &m.Since
		line.Attributes = &m.Attributes
		line.Health = m.Health
		line.Degraded = m.Degraded
		line.Agreed = m.Agreed
		line.Stale = m.Stale
		line.Unreachable = m.Unreachable
		if m.Addr.IsValid() {
			line.Addr = m.Addr.String()
		}
	case clusterparts.Delete:
		line.Event = "forgotten"
	case clusterparts.Synced:
		line.Event = "synced"
		line.Alone = alone
	default:
		return line, false
	}

	return line, true
}

// printEventAsText prints nothing for a member whose row has not changed. The caller holds p.mu.
func (p *printer) printEventAsText(line jsonLine, m membership.Member) {
	switch {
	case line.Alone:
		fmt.Fprintln(p.w, "-- the seeds lead to no other member; still looking")
	case line.Event == "synced":
		fmt.Fprintf(p.w, "-- that is everybody: %d up\n", line.Up)
	case line.Event == "forgotten":
		delete(p.rows, line.Name)
		fmt.Fprintf(p.w, "%-9s %s\n", line.Event, line.Name)
	default:
		// A restart is printed too, though the row is the same.
		row := formatMemberRow(m, p.self)
		if p.rows[m.Name] == row+m.Boot {
			return
		}

		if p.rows == nil {
			p.rows = map[string]string{}
		}
		p.rows[m.Name] = row + m.Boot
		fmt.Fprintln(p.w, row)
	}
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
