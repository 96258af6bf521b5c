// Package leak finds what a test leaves behind: goroutines, sockets, files, and whatever else a caller can list.
// Only tests import it.
package leak

import (
	"bytes"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// cleanupTimeout bounds how long a finished test waits for goroutines and files that are still closing.
const cleanupTimeout = 5 * time.Second

// A List names the existing resources of one kind: nftables tables, namespaces, directories. A name that it returns at
// the end of a test and not at the start is a leak.
type List func() ([]string, error)

// Check fails t if, when t and its cleanups registered after this call have ended, something exists that did not
// exist now: a goroutine, a file descriptor (Linux only), or an entry of one of the lists.
// Call it first in a test. It does not know whose a goroutine is, so a test that calls it must not be parallel to
// others. Inside a synctest bubble it looks at the bubble's goroutines only, and waits for no timer.
func Check(t testing.TB, lists ...List) {
	t.Helper()
	checkWithin(t, cleanupTimeout, lists)
}

func checkWithin(t testing.TB, timeout time.Duration, lists []List) {
	t.Helper()
	before := takeSnapshot(lists)
	t.Cleanup(func() {
		if t.Skipped() {
			return
		}
		if left := awaitCleanup(before, timeout, lists); left != "" {
			t.Errorf("left behind:\n%s", left)
		}
	})
}

// Main runs a package's tests, and then fails if they left goroutines, file descriptors or entries of the lists
// behind. It is for TestMain, and ends the process as TestMain's end would.
func Main(m interface{ Run() int }, lists ...List) {
	os.Exit(Run(m, lists...))
}

// Run is Main for a TestMain that has to do more: it returns the exit code.
func Run(m interface{ Run() int }, lists ...List) int {
	before := takeSnapshot(lists)
	code := m.Run()
	if code != 0 {
		return code // a failed test may leave anything
	}

	if left := awaitCleanup(before, cleanupTimeout, lists); left != "" {
		fmt.Fprintf(os.Stderr, "FAIL: the tests left behind:\n%s", left)
		return 1
	}

	return 0
}

type snapshot struct {
	goroutines map[int]bool
	files      map[string]bool
	lists      []map[string]bool
}

func takeSnapshot(lists []List) snapshot {
	s := snapshot{goroutines: map[int]bool{}, files: openFiles(), lists: make([]map[string]bool, len(lists))}
	_, all := listGoroutines()
	for _, g := range all {
		s.goroutines[g.id] = true
	}

	for i, list := range lists {
		s.lists[i] = map[string]bool{}
		names, err := list()
		if err != nil {
			continue // reported at the end, if it still fails
		}
		for _, n := range names {
			s.lists[i][n] = true
		}
	}

	return s
}

// awaitCleanup waits until no leak is left or the timeout has passed, and describes the remaining leaks.
func awaitCleanup(before snapshot, timeout time.Duration, lists []List) string {
	if self, _ := listGoroutines(); self.bubble != "" {
		synctest.Wait()
		return describeLeaks(before, lists)
	}

	pause := time.NewTimer(0)
	defer pause.Stop()

	for wait, end := time.Millisecond, time.Now().Add(timeout); ; wait = min(2*wait, 100*time.Millisecond) {
		<-pause.C
		out := describeLeaks(before, lists)
		if out == "" || time.Now().After(end) {
			return out
		}
		if strings.Contains(out, " pipe:[") {
			runtime.GC() // package net keeps the pipes of splice(2) in a pool that only the collector empties
		}
		pause.Reset(wait)
	}
}

func describeLeaks(before snapshot, lists []List) string {
	var b strings.Builder
	self, all := listGoroutines()
	for _, g := range all {
		if g.id != self.id && g.bubble == self.bubble && !before.goroutines[g.id] && !g.belongsToRuntime() {
			fmt.Fprintf(&b, "%s\n\n", g.stack)
		}
	}

	for _, f := range addedKeys(before.files, openFiles()) {
		fmt.Fprintf(&b, "file descriptor %s\n", f)
	}

	for i, list := range lists {
		names, err := list()
		if err != nil {
			fmt.Fprintf(&b, "listing: %v\n", err)
		}

		now := map[string]bool{}
		for _, n := range names {
			now[n] = true
		}

		for _, n := range addedKeys(before.lists[i], now) {
			fmt.Fprintf(&b, "%s\n", n)
		}
	}

	return b.String()
}

func addedKeys(before, now map[string]bool) []string {
	var out []string
	for k := range now {
		if !before[k] {
			out = append(out, k)
		}
	}
	slices.Sort(out)
	return out
}

type goroutine struct {
	id     int
	bubble string // "synctest bubble 1", or empty
	stack  string
}

// belongsToRuntime reports whether the runtime or package testing started the goroutine.
func (g goroutine) belongsToRuntime() bool {
	for _, f := range []string{
		"\ntesting.(*M).", "\ntesting.tRunner(", "\ntesting.runFuzz", "\ntesting.(*F).", "\ntesting.(*B).",
		"\ncreated by testing.(*T).Run", "\ncreated by testing.(*B).", "\ncreated by testing.(*F).",
		"\ncreated by testing.runTests",
		"\nos/signal.loop(", "\nos/signal.signal_recv(", "\nruntime.ensureSigM", "\nruntime.gc", "\nruntime.bgs",
		"\ninternal/synctest.Run(", "\nruntime/trace.", "\nruntime.ReadTrace(", "\nruntime.runCleanups",
		"\nruntime.runfinq(",
		"\nruntime/pprof.profileWriter(", "\ninternal/fuzz.",
	} {
		if strings.Contains(g.stack, f) {
			return true
		}
	}

	return false
}

// listGoroutines returns the calling goroutine and all goroutines.
func listGoroutines() (self goroutine, all []goroutine) {
	buf := make([]byte, 1<<16)
	for {
		n := runtime.Stack(buf, true)
		if n < len(buf) {
			buf = buf[:n]
			break
		}
		buf = make([]byte, 2*len(buf))
	}

	for _, s := range bytes.Split(bytes.TrimSpace(buf), []byte("\n\n")) {
		if g, ok := parseGoroutine(string(s)); ok {
			all = append(all, g)
		}
	}

	if len(all) > 0 {
		self = all[0] // the caller's comes first
	}

	return self, all
}

// parseGoroutine reads "goroutine 7 [select, 2 minutes, synctest bubble 1]:\n…".
func parseGoroutine(stack string) (goroutine, bool) {
	head, _, _ := strings.Cut(stack, "\n")
	head, ok := strings.CutPrefix(head, "goroutine ")
	if !ok {
		return goroutine{}, false
	}

	num, rest, _ := strings.Cut(head, " ")
	id, err := strconv.Atoi(num)
	if err != nil {
		return goroutine{}, false
	}

	g := goroutine{id: id, stack: stack}
	if i := strings.LastIndex(rest, "]"); i > 0 {
		for _, attr := range strings.Split(rest[:i], ",") {
			attr = strings.TrimSpace(strings.TrimPrefix(strings.TrimSpace(attr), "["))
			if strings.HasPrefix(attr, "synctest bubble ") {
				g.bubble = attr
			}
		}
	}

	return g, true
}
