package main

// idleTraffic is what the mean node of three uses in a second.
type idleTraffic struct{ bytes, packets, wakeups float64 }

// idleWrites has the megabytes a day that reach the device of the node that writes most.
type idleWrites struct{ store, probingStore, server, worker float64 }

func idleRows() []row {
	const area = "raftstore-idle"

	traffic := &sharedRounds[[2]idleTraffic]{measure: measureIdleTraffic}
	againstRaft := func(what, unit string, limit float64, figure func(idleTraffic) float64) row {
		return row{
			area: area, work: "an idle store with Lead: " + what, unit: unit, target: ratioAtMost(limit),
			peer: "hashicorp/raft 1.7.3 without TLS",
			both: traffic.both(func(r [2]idleTraffic) (float64, float64) { return figure(r[0]), figure(r[1]) }),
		}
	}

	writes := &sharedRounds[idleWrites]{measure: measureIdleWrites}
	onDevice := func(who string, figure func(idleWrites) float64) row {
		return row{
			area: area, work: "device writes in a day: an idle " + who, unit: "MB", target: figureAtMost(20),
			once: true, ours: writes.side(figure),
		}
	}

	store := onDevice("store with Lead", func(w idleWrites) float64 { return w.store })
	store.peer = "ours with a ProbeInterval of 5 s"
	store.theirs = writes.side(func(w idleWrites) float64 { return w.probingStore })

	return []row{
		againstRaft("bytes sent", "B/s", 1, func(t idleTraffic) float64 { return t.bytes }),
		againstRaft("packets sent", "packets/s", 1, func(t idleTraffic) float64 { return t.packets }),
		againstRaft("wakeups", "wakeups/s", 1.25, func(t idleTraffic) float64 { return t.wakeups }),
		store,
		onDevice("server of cluster", func(w idleWrites) float64 { return w.server }),
		onDevice("worker of cluster", func(w idleWrites) float64 { return w.worker }),
	}
}

// leadRows allow half a second, as a share of the six seconds until the lease would expire.
var leadRows = []row{{
	area:   "raftstore-lead",
	work:   "Lead resumes after kill -9 and a restart on the same directory, from when the node is ready",
	unit:   "ms",
	peer:   "ours without a restart, from the kill",
	target: ratioAtMost(0.08),
	both:   measureLeadAfterKill,
}}
