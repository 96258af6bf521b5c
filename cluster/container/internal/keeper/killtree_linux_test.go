package keeper

import (
	"maps"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"golang.org/x/sys/unix"
)

func TestKillOfAGrowingFamilyEndsAndSparesStrangers(t *testing.T) {
	const command, child, reused, strangersChild, firstFork = 10, 11, 12, 13, 100
	processes := map[int]procfs.Stat{
		command: {Parent: 1, Session: command, Start: "1"},
		child:   {Parent: command, Session: child, Start: "1"},
		reused:  {Parent: command, Session: command, Start: "1"},
	}

	scans, last := 0, map[int]unix.Signal{}
	table := processTable{
		list: func() []int {
			if scans == 1000 {
				t.Fatal("the search does not end")
			} else if scans == 1 {
				processes[reused] = procfs.Stat{Parent: 1, Session: 1, Start: "2"}
				processes[strangersChild] = procfs.Stat{Parent: reused, Session: 1, Start: "2"}
				delete(last, reused)
			}

			processes[firstFork+scans] = procfs.Stat{Parent: 1, Session: command, Start: "2"}
			scans++
			return slices.Sorted(maps.Keys(processes))
		},
		stat: func(pid int) procfs.Stat { return processes[pid] },
		kill: func(pid int, signal unix.Signal) error { last[pid] = signal; return nil },
	}
	table.killFamily(command, command)

	want := map[int]unix.Signal{child: unix.SIGKILL}
	for i := range scans {
		want[firstFork+i] = unix.SIGKILL
	}
	if !maps.Equal(last, want) {
		t.Errorf("the last signals are %v; want %v", last, want)
	}
}
