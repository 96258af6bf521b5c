package main

import (
	"bufio"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/membership"
)

// screen returns what a terminal displays for out. It interprets only the escape sequences that the table uses.
func screen(t *testing.T, out string) string {
	t.Helper()
	var lines []string
	for _, part := range regexp.MustCompile(`\x1b\[\d+A\r\x1b\[J|\x1b\[\?7[lh]|[^\x1b\n]*\n`).FindAllString(out, -1) {
		out = strings.Replace(out, part, "", 1)
		switch n, up := strings.CutSuffix(part, "A\r\x1b[J"); {
		case up:
			k, err := strconv.Atoi(n[2:])
			if err != nil || k > len(lines) {
				t.Fatalf("%q on %q", part, lines)
			}
			lines = lines[:len(lines)-k]
		case part[0] != '\x1b':
			lines = append(lines, strings.TrimSuffix(part, "\n"))
		}
	}

	if out != "" {
		t.Errorf("%q was sent too", out)
	}

	return strings.Join(lines, "\n")
}

// After any number of updates the terminal shows a single table, below the messages printed so far.
func TestTable(t *testing.T) {
	var out strings.Builder
	p := printer{w: bufio.NewWriter(&out), self: "a", table: &table{members: map[string]membership.Member{}}}
	at := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	send := func(op clusterparts.Op, name string, s membership.State) {
		t.Helper()
		m := membership.Member{Name: name, State: s, Since: at}
		err := p.printMemberEvent(clusterparts.Event[membership.Member]{Op: op, Key: name, Value: m}, 0)
		if err != nil {
			t.Fatal(err)
		}
	}

	see := func(want string) {
		t.Helper()
		if got := screen(t, out.String()); got != want {
			t.Errorf("shows\n%s\nwant\n%s", got, want)
		}
	}

	send(clusterparts.Put, "a", membership.Alive)
	see("1 up, 0 down, looking for others\n03:04:05  alive     a                                      (this member)")
	send(clusterparts.Put, "b", membership.Alive)
	send(clusterparts.Put, "c", membership.Alive)
	send(clusterparts.Synced, "", 0)
	send(clusterparts.Delete, "b", 0)
	p.printNotice("message", "c", "hello")
	send(clusterparts.Put, "c", membership.Failed)
	see("message   c                hello\n1 up, 1 down\n03:04:05  failed    c\n03:04:05  alive     a                                      (this member)")

	for i := range 30 {
		send(clusterparts.Put, fmt.Sprintf("n%02d", i), membership.Alive)
	}

	lines := strings.Split(screen(t, out.String()), "\n")
	if len(lines) != 1+1+maxTableRows+1 || lines[1] != "31 up, 1 down" || lines[len(lines)-1] != "and 12 more" {
		t.Errorf("shows %q", lines)
	}
}
