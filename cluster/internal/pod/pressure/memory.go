package pressure

import "cmp"

// level is the state of one resource, on the machine or within a bound on all pods.
type level struct {
	size, free int64
	least      int64  // to keep free
	where      string // ends the reason of a condition
}

// chooseLowerLevel returns the level that is nearer to a shortage. A size of 0 is unknown.
func chooseLowerLevel(machine, ofPods level, leastOf func(size int64) int64) level {
	machine.least = leastOf(machine.size)
	ofPods.least, ofPods.where = leastOf(ofPods.size), " for pods"

	if ofPods.size > 0 && (machine.size == 0 || ofPods.free-ofPods.least < machine.free-machine.least) {
		return ofPods
	}

	return machine
}

func (m *Monitor) observeMemory(machine, ofPods Room) {
	l := chooseLowerLevel(
		level{size: machine.MemoryBytes, free: machine.MemoryFreeBytes},
		level{size: ofPods.MemoryBytes, free: ofPods.MemoryFreeBytes},
		func(size int64) int64 { return cmp.Or(m.cfg.Memory, min(size/20, 512<<20)) })

	m.memory.observe(l.size, l.free, l.least, m.cfg.Hold, func() string {
		return formatBytes(l.least) + " of memory free" + l.where
	})
}
