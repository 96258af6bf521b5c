package main

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/examples/internal/cli"
	"github.com/clusterparts/clusterparts/membership"
)

// maxTableRows limits the table so that it fits in a terminal, with its title and footer.
const maxTableRows = 20

// table is the list of members that is redrawn in place on a terminal.
type table struct {
	members map[string]membership.Member
	synced  bool
	alone   bool // the seeds lead to no other member
	screen  cli.Lines
}

func (t *table) applyMemberEvent(ev clusterparts.Event[membership.Member]) {
	switch ev.Op {
	case clusterparts.Put:
		t.members[ev.Key] = ev.Value
	case clusterparts.Delete:
		delete(t.members, ev.Key)
	case clusterparts.Synced:
		t.synced = true
	}
}

// drawMembers prints the table, sorted by name, with the members that are not alive first.
func (t *table) drawMembers(w io.Writer, self string) {
	all := slices.SortedFunc(maps.Values(t.members), func(a, b membership.Member) int {
		if x, y := a.State == membership.Alive, b.State == membership.Alive; x != y {
			if y {
				return -1
			}
			return 1
		}
		return cmp.Compare(a.Name, b.Name)
	})

	up := 0
	for _, m := range all {
		if m.State.Up() {
			up++
		}
	}

	title := fmt.Sprintf("%d up, %d down", up, len(all)-up)
	if !t.synced || t.alone {
		title += ", looking for others"
	}

	lines := []string{title}
	for _, m := range all[:min(len(all), maxTableRows)] {
		lines = append(lines, m.Since.Format("15:04:05  ")+formatMemberRow(m, self))
	}

	if more := len(all) - maxTableRows; more > 0 {
		lines = append(lines, fmt.Sprintf("and %d more", more))
	}

	t.screen.Draw(w, lines)
}
