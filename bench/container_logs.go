package main

// logRound has the CPU for the lines of one burst, in ms.
type logRound struct{ ours, kubelet float64 }

func logRow() row {
	logs := &sharedRounds[logRound]{measure: measureLogs}
	return row{
		area:   "container",
		work:   "100,000 lines of log: the node's CPU",
		unit:   "ms",
		peer:   kubelet,
		target: ratioAtMost(1),
		both:   logs.both(func(r logRound) (float64, float64) { return r.ours, r.kubelet }),
	}
}
