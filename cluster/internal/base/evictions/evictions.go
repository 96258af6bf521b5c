// Package evictions names the reasons for which a node evicts pods, and counts the evictions as a kubelet does.
package evictions

import (
	"slices"
	"sync/atomic"
)

// Signal is what a node was short of, or the limit that a pod was over.
type Signal int

// The signals.
const (
	Memory Signal = iota
	PIDs
	NodeBytes
	NodeInodes
	OtherBytes // of another disk than that of the node's directory
	OtherInodes
	VolumeLimit
	ContainerLimit
	PodLimit
)

var names = [...]string{
	Memory:         "memory.available",
	PIDs:           "pid.available",
	NodeBytes:      "nodefs.available",
	NodeInodes:     "nodefs.inodesFree",
	OtherBytes:     "imagefs.available",
	OtherInodes:    "imagefs.inodesFree",
	VolumeLimit:    "emptydirfs.limit",
	ContainerLimit: "ephemeralcontainerfs.limit",
	PodLimit:       "ephemeralpodfs.limit",
}

// String returns a kubelet's name for the signal.
func (s Signal) String() string { return names[s] }

// Reason says why a pod is evicted.
type Reason struct {
	Signal  Signal
	Message string // the pod's owner reads it, so it names no pod or claim of others
}

// Counts has the number of evictions by Signal. It is safe for concurrent use.
type Counts [len(names)]atomic.Uint64

// Total returns the sum over all signals.
func (c *Counts) Total() (sum uint64) {
	for signal := range c {
		sum += c[signal].Load()
	}
	return sum
}

// ByName returns a copy of the counts, by the names of the signals.
func (c *Counts) ByName() map[string]uint64 {
	counts := make(map[string]uint64, len(c))
	for signal, name := range names {
		counts[name] = c[signal].Load()
	}
	return counts
}

// Names returns the names of all signals.
func Names() []string { return slices.Clone(names[:]) }
