package ticketstest

import (
	"flag"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

var earlierProgram = flag.String("earlier", "", "the executable of examples/tickets of an earlier release")

func buildUnchanged(t *testing.T) (program string) {
	program = filepath.Join(t.TempDir(), "tickets")
	runIn(t, "../../..", "go", "build", "-ldflags=-w", "-o", program, "./examples/tickets")
	return program
}

// replace starts count instances with new names, and then stops the old ones and deletes their directories.
func (d *deployment) replace(program string, count int, old ...*instance) {
	d.start(program, d.newInstances(count))
	d.stop(old...)

	for _, in := range old {
		must(d.t, os.RemoveAll(filepath.Join(d.dir, in.name)))
	}
}

func (d *deployment) replaceOneByOne(program string) {
	for _, old := range d.running {
		d.replace(program, 1, old)
	}
}

// awaitRemovals waits until the replaced instances have left the store's configuration, since each member costs the
// leader connection attempts and log lines.
func (d *deployment) awaitRemovals() {
	const maxLeftOver = 9 // a new leader keeps so many silent learners for ten minutes

	Await(d.t, "the removal of the replaced instances", func() error {
		var peers []struct{ Name string }
		if err := d.running[0].client.call(d.t.Context(), http.MethodGet, "/peers", &peers); err != nil {
			return err
		}

		if len(peers) > len(d.running)+maxLeftOver {
			return fmt.Errorf("%d instances run, and the store has %d members", len(d.running), len(peers))
		}
		return nil
	})
}

// Each round replaces all replicas, and waits for nothing but readiness probes and exits.
func TestReplacements(t *testing.T) {
	if !*runsTrials {
		t.Skip("it runs weekly, with -tickets")
	}

	program := buildUnchanged(t)
	d := deploy(t, program)

	// Blue-green goes from each size to each.
	for round, size := range []int{3, 5, 5, 3, 3, 5, 5, 3, 5, 3} {
		began := time.Now()
		d.replaceOneByOne(program)
		t.Logf("%d: rolling, %d replicas, %.0f s", 2*round+1, len(d.running), time.Since(began).Seconds())

		began = time.Now()
		d.replace(program, size, d.running...)
		t.Logf("%d: blue-green, to %d replicas, %.0f s", 2*round+2, size, time.Since(began).Seconds())
	}

	d.finish()
	d.awaitRemovals()
}

// An old leader gets new followers, or the other way round. The upgraded cluster must then survive its replacement.
func TestUpgrade(t *testing.T) {
	if *earlierProgram == "" {
		t.Skip("it runs weekly, with -earlier")
	}

	program := buildUnchanged(t)
	for _, c := range []struct {
		name              string
		added, leaderTurn int
	}{
		{"three, the leader first", 0, 0},
		{"three, the leader last", 0, 2},
		{"five, the leader third", 2, 2},
	} {
		t.Run(c.name, func(t *testing.T) {
			d := deploy(t, *earlierProgram)
			d.start(*earlierProgram, d.newInstances(c.added))
			leader := d.awaitWhole()
			followers := slices.DeleteFunc(slices.Clone(d.running), func(in *instance) bool { return in == leader })

			for _, in := range slices.Insert(followers, c.leaderTurn, leader) {
				d.awaitWrites()
				d.stop(in)
				d.start(program, []*instance{in})
			}

			d.awaitWhole()
			d.replace(program, 3, d.running...)
			d.finish()
		})
	}
}
