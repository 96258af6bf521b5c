package glue_test

import (
	"flag"
	"fmt"
	"hash/crc32"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

var sequenceFlag = flag.String("sequence", "", `"all", or the name of one sequence to run with the replicas' logs`)

// TestSequencesKeepThePromises enumerates the sequences of up to three operations on the real store, with the
// tutorial's settings and without gossip. promises_test.go has the oracle. The gate runs a fixed sample. To run all:
//
//	go test -timeout 1h -run TestSequencesKeepThePromises ./cluster/glue -sequence all
func TestSequencesKeepThePromises(t *testing.T) {
	scale.Gate(t)

	for _, from := range origins {
		t.Run(from.name, func(t *testing.T) {
			t.Parallel()

			all := from.enumerate()
			t.Logf("%d sequences", len(all))
			for _, steps := range all {
				if name := from.name + "/" + steps.String(); isSelected(name) {
					t.Run(steps.String(), func(t *testing.T) { runSequence(t, name, from, steps) })
				}
			}
		})
	}
}

// pinnedSequences have found bugs, and are part of the sample.
var pinnedSequences = []string{
	"3/stop-follower,62s,kill-follower",
	"4/kill-leader,62s,cut-all-17s,0s,stop-old",
	"4/stop-standby,17s,kill-standby,0s,stop-old",
	"5/cut-leader-4s,0s,stop-old",
	"5/stop-old,0s,return,12s,stop-leader",
	"3old3new/cut-all-7s,0s,stop-old",
	"3old3new-3voters/cut-all-4s,0s,stop-old",
	"3old3new-3voters/cut-leader-30s,17s,stop-old",
}

func isSelected(name string) bool {
	if *sequenceFlag != "" {
		return *sequenceFlag == "all" || *sequenceFlag == name
	}

	oneIn := scale.ForRace[uint32](50, 500)
	return crc32.ChecksumIEEE([]byte(name))%oneIn == 0 || slices.Contains(pinnedSequences, name)
}

func runSequence(t *testing.T, name string, from origin, steps sequence) {
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("to repeat: go test -run TestSequencesKeepThePromises ./cluster/glue -sequence %s", name)
		}
	})

	r := &rollout{clients: clients{t: t}}
	withFleet(t, 1, func(f *fleet) {
		if *sequenceFlag != name {
			f.config.Logger = slog.New(slog.DiscardHandler)
		}

		r.begin(f, from)
		for _, s := range steps {
			r.perform(s)
		}
		r.finish()
	})
	r.clients.checkHistory()
}

// origin is a cluster whose replicas are all ready.
type origin struct {
	name       string
	old, new   int
	voters     int // Config.Voters
	operations int // at most
}

var origins = []origin{
	{name: "3", old: 3, voters: 5, operations: 3},
	{name: "4", old: 4, voters: 5, operations: 3},
	{name: "5", old: 5, voters: 5, operations: 3},
	{name: "3old3new", old: 3, new: 3, voters: 5, operations: 3},
	{name: "3old3new-3voters", old: 3, new: 3, voters: 3, operations: 2},
}

// step is an operation, and the pause until the next one. The operation goes on meanwhile, so the next may overlap it.
type step struct {
	verb, target string
	length       time.Duration // of an outage
	pause        time.Duration
}

func (s step) operation() string { return strings.TrimSuffix(s.verb+"-"+s.target, "-") }

func (s step) String() string {
	name := s.operation()
	if s.length > 0 {
		name += fmt.Sprintf("-%vs", s.length.Seconds())
	}
	return fmt.Sprintf("%s,%vs", name, s.pause.Seconds())
}

type sequence []step

func (q sequence) String() string {
	var names []string
	for _, s := range q {
		names = append(names, s.String())
	}
	return strings.TrimSuffix(strings.Join(names, ","), ",0s")
}

// census counts replicas, to leave out the operations that would have no target, or the same one as another.
type census struct{ old, new, down, voters int }

func (c census) operations() (steps []step) {
	running, all := c.old+c.new, c.old+c.new+c.down
	hasStandby := all == 4 && running >= 3 || all > c.voters && running >= c.voters
	add := func(isPossible bool, target string, verbs ...string) {
		for _, verb := range verbs {
			if isPossible {
				steps = append(steps, step{verb: verb, target: target})
			}
		}
	}

	add(running > 0, "leader", "stop", "kill")
	add(running > 1, "follower", "stop", "kill")
	add(hasStandby, "standby", "stop", "kill")
	add(c.old > 1, "old", "stop")
	add(c.down > 0, "", "return")
	add(running > 0, "", "add")
	add(running > 1, "all", "cut")
	add(running > 2, "leader", "cut")
	add(running > 3 && (c.new > 0 && c.old > 0 || hasStandby), "new", "cut")
	return steps
}

func (c census) after(s step) census {
	switch {
	case s.verb == "cut":
	case s.verb == "add":
		c.new++
	case s.verb == "return":
		c.down, c.new = c.down-1, c.new+1
	case s.target == "old":
		c.down, c.old = c.down+c.old, 0
	case c.old == 0 || s.target == "standby" && c.new > 0:
		c.down, c.new = c.down+1, c.new-1
	default:
		c.down, c.old = c.down+1, c.old-1
	}
	return c
}

func seconds(values ...float64) (durations []time.Duration) {
	for _, v := range values {
		durations = append(durations, time.Duration(v*float64(time.Second)))
	}
	return durations
}

// timings returns an operation with each of its pauses, and an outage with each of its lengths.
func (s step) timings(operations int, isLast bool) (steps []step) {
	// A replica's silence shows after 2 s. It is an outage after 5 s, and ends the vote after 60 s.
	// A newcomer votes after 10 s. A handover is under way after 2 ms.
	lengths, pauses, longPause := seconds(0), seconds(0, 1, 3, 7, 13, 17, 58, 62), seconds(62)
	switch {
	case s.verb == "cut" && operations == 3:
		lengths, longPause = seconds(17), seconds(7)
	case s.verb == "cut":
		lengths, pauses = seconds(1, 4, 7, 14, 30), seconds(0, 3, 13, 17, 31)
	case s.verb == "add" || s.verb == "return":
		pauses, longPause = seconds(0, 9, 12), seconds(12)
	case s.target == "standby":
		pauses, longPause = seconds(0, 1, 3, 13, 17), seconds(17)
	case s.verb == "stop":
		pauses = append(seconds(0.002), pauses...)
	}

	switch {
	case operations == 1 && s.verb != "cut":
		pauses = longPause
	case isLast:
		pauses = seconds(0)
	case operations == 3:
		pauses = append(seconds(0), longPause...)
	}

	for _, s.length = range lengths {
		for _, s.pause = range pauses {
			steps = append(steps, s)
			if s.length > 0 && s.pause > s.length { // the outage is over, and later is no different
				break
			}
		}
	}
	return steps
}

func (o origin) enumerate() (all []sequence) {
	var extend func(prefix sequence, c census, operations int)
	extend = func(prefix sequence, c census, operations int) {
		if len(prefix) == operations {
			all = append(all, prefix)
			return
		}

		for _, operation := range c.operations() {
			for _, s := range operation.timings(operations, len(prefix) == operations-1) {
				if prefix.isBoundedWith(s) && !prefix.repeatsAnotherWith(s) {
					extend(append(slices.Clone(prefix), s), c.after(s), operations)
				}
			}
		}
	}

	for operations := 1; operations <= o.operations; operations++ {
		extend(nil, census{old: o.old, new: o.new, voters: o.voters}, operations)
	}
	return all
}

// isBoundedWith allows one outage, and one pause.
func (q sequence) isBoundedWith(next step) bool {
	return !slices.ContainsFunc(q, func(s step) bool {
		return s.verb == "cut" && next.verb == "cut" || s.pause > 0 && next.pause > 0
	})
}

// repeatsAnotherWith leaves one order of the operations that begin at the same instant.
func (q sequence) repeatsAnotherWith(next step) bool {
	if len(q) == 0 || q[len(q)-1].pause > 0 {
		return false
	}

	last := q[len(q)-1]
	isLeaderTaken := last.verb != "cut" && last.target == "leader" && next.target == "leader"
	isAmongTheOld := last.verb == "stop" && last.target != "standby" && next.target == "old"
	return next.rank() < last.rank() || isLeaderTaken || isAmongTheOld
}

func (s step) rank() int {
	return slices.Index([]string{
		"cut-all", "cut-leader", "cut-new", "kill-leader", "stop-leader", "kill-follower", "stop-follower",
		"kill-standby", "stop-standby", "stop-old", "add", "return",
	}, s.operation())
}
