package cluster

import (
	"github.com/clusterparts/clusterparts/cluster/internal/pressure"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// measureAddonsRoom returns, of the addons' bounds on memory and on process IDs, those with the least that is free.
func (w *wiring) measureAddonsRoom() (least pressure.Room) {
	for _, a := range w.attachedAddons() {
		if a.Room == nil {
			continue
		}

		room := measureByAddon(w, a, a.Room)
		if room.MemoryBytes > 0 && (least.MemoryBytes == 0 || room.MemoryFreeBytes < least.MemoryFreeBytes) {
			least.MemoryBytes, least.MemoryFreeBytes = room.MemoryBytes, room.MemoryFreeBytes
		}
		if room.PIDs > 0 && (least.PIDs == 0 || room.PIDsFree < least.PIDsFree) {
			least.PIDs, least.PIDsFree = room.PIDs, room.PIDsFree
		}
	}

	return least
}

// addAddonsUsage lets each pod count with what an addon knows of it, where that is more than its runs report.
func (w *wiring) addAddonsUsage(pods []pressure.Pod) []pressure.Pod {
	for i, p := range pods {
		pods[i].Usage = func() runner.Usage {
			u := p.Usage()
			for _, a := range w.attachedAddons() {
				if a.MeasurePod != nil {
					held := measureByAddon(w, a, func() runner.Usage { return a.MeasurePod(*p.Pod) })
					u.Memory, u.Processes = max(u.Memory, held.Memory), max(u.Processes, held.Processes)
				}
			}
			return u
		}
	}

	return pods
}

// measureByAddon returns the zero value if measure panics.
func measureByAddon[T any](w *wiring, a attachedAddon, measure func() T) (result T) {
	if err := retry.CatchPanic(func() error { result = measure(); return nil }); err != nil {
		w.log.Warn("an addon has failed to measure its pods", "addon", a.name, "error", err)
	}
	return result
}
