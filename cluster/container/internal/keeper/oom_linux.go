package keeper

import (
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/chans"
)

// A cgroup counts its OOM kills, and says neither whom they have hit nor when. So the keeper notes how many of them a
// run has survived. Only a later one can be the cause of its end.
const (
	survivedFile = "survived.json" // that number, in the run's directory
	// survivalTime is how long a run may take to fail because one of its other processes was killed.
	survivalTime = 2 * time.Second
)

// keepNotingSurvivals reads the cgroups only when the machine has had another kill.
func (s *server) keepNotingSurvivals() {
	var ofMachine string
	pending := map[*run]int64{}

	for range time.Tick(survivalTime) {
		for r, kills := range pending {
			r.noteSurvival(kills)
		}
		clear(pending)

		now := readMachineKills()
		if now == ofMachine {
			continue
		}
		ofMachine = now

		s.mu.Lock()
		runs := slices.Collect(maps.Values(s.runs))
		s.mu.Unlock()

		for _, r := range runs {
			pending[r] = r.plan.Cgroup.OOMKills()
		}
	}
}

// noteSurvival records a count of the cgroup's kills, unless the run's process has been killed or has ended by now.
func (r *run) noteSurvival(kills int64) {
	if kills <= r.survivedKills() || !chans.IsClosed(r.begun) || r.process == nil {
		return
	}

	r.calling.Lock()
	defer r.calling.Unlock()

	if !r.process.isDying() {
		_ = writeJSON(r.path(survivedFile), kills) // without it, they may be blamed for a later end
	}
}

func (r *run) survivedKills() (kills int64) {
	readJSON(r.path(survivedFile), &kills)
	return kills
}

// hasEndedForMemory is for a run whose process has ended with that code.
func (r *run) hasEndedForMemory(code int) bool {
	isAskedToEnd := slices.Contains([]unix.Signal{unix.SIGHUP, unix.SIGINT, unix.SIGTERM}, unix.Signal(code-128))
	return code != 0 && !isAskedToEnd && r.doomed.Err() == nil && r.plan.Cgroup.OOMKills() > r.survivedKills()
}

// readMachineKills returns a text that changes with each OOM kill, in any cgroup.
func readMachineKills() string {
	text, _ := os.ReadFile("/proc/vmstat") // then each kill may be the cause of an end
	_, rest, _ := strings.Cut(string(text), "\noom_kill ")
	count, _, _ := strings.Cut(rest, "\n")
	return count
}
