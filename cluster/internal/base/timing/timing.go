// Package timing derives a node's periods and timeouts from its Failover.
package timing

import "time"

// Timings follow from Failover. The worst case is the death of the node that leads: after up to four heartbeats the
// store has a new leader, which gives every lease its whole time again, and then the node has to stay down for a while.
type Timings struct {
	Failover  time.Duration
	Heartbeat time.Duration // of the store, which allows a minute at most
	Lease     time.Duration // of a node, and of the leadership
	Lost      time.Duration // from the end of a node's lease to the eviction of its pods; AtMostOne pods stop within it
	Restart   time.Duration // that a node keeps its pods after Shutdown, and again while it catches up
	Probe     time.Duration // after which a ping or a connection attempt counts as silence; that only steers traffic
}

// WorkerLease is longer than a server's, since a worker may have to find another server within it.
func (t Timings) WorkerLease() time.Duration { return t.Failover / 2 }

// WorkerRenewals is how many there are in the life of a worker's lease.
const WorkerRenewals = 4

// PingAfter is how long a worker hears nothing from its server before it pings. Unless it is to ping often, it does so
// only when a renewal is late.
func (t Timings) PingAfter(isOften bool) time.Duration {
	if isOften {
		return 3 * t.Probe
	}
	return max(3*t.Probe, t.WorkerLease()/WorkerRenewals+t.Probe/2)
}

// Slack is how much longer a cluster of so many nodes waits before it checks a silence, or tries again. Its workers are
// then too many to do so at the pace of a few: with a millisecond for each, they make at most 1,000 attempts a second.
// It grows in steps, since all workers are told of a change. Beyond a worker's lease, that lease has decided.
func (t Timings) Slack(nodes int) time.Duration {
	const step = 500 // nodes
	return min(time.Duration(nodes/step*step)*time.Millisecond, t.WorkerLease())
}

// For returns the timings of a node with that Failover.
func For(failover time.Duration) Timings {
	return Timings{
		Failover: failover, Heartbeat: min(failover/20, time.Minute), Lease: failover * 3 / 10, Lost: failover / 4,
		Restart: max(failover, time.Minute), Probe: max(failover/60, 500*time.Millisecond),
	}
}
