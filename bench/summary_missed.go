package main

import "strings"

// knownLimits say what keeps rows from their targets. A reason is shown only while its row misses.
var knownLimits = []struct {
	selector
	reason string
}{
	{selector{embeddedArea, "^put, 512", "dragonboat"}, "Three replicas with an ordered index and a history share two cores and one disk."},
	{selector{embeddedArea, "^linearizable get", ""}, "Parking and waking each caller, and the round trip that they share."},
	{selector{"netpolicy", "^TCP connect under", "no policy"}, "The first packet takes one rule with six hash lookups."},
	{selector{"embed", "^stripped", ""}, "The code of all six parts and of cluster. The largest package, workload, has a tenth of it."},
	{selector{"apiserver", "^orchestrator: idle", ""}, "Two thirds are pages of the program, which the kernel can reclaim."},
	{selector{"apiserver", "^envtest: both servers", ""}, "Three quarters are pages of the programs, which parallel suites share."},
	{selector{"apiserver", "^envtest: from", ""}, "envtest itself sleeps for 200 ms."},
	{selector{"pool", "on runc$", ""}, "The start of runc, which compiles the seccomp filter for each command; see the row beside its limit."},
	{selector{"pool", "on crun$", ""}, "The start of crun, and on cgroup v1 a grace period of RCU."},
	{selector{"pool", "^64 callers", ""}, "The caller encodes the pod, and each controller and the worker read it. All share two cores."},
	{selector{"fleet", "^largest: the servers. CPU", ""}, "Garbage collection, and the leases of all workers while the pods start."},
	{selector{"fleet", "^largest: all servers are killed", ""}, "Measured before the leader waited for returning workers. With that rule, the row with 30,000 pods has none harmed."},
	{selector{"fleet", "^largest: a tenth of the workers die", ""}, "Servers and workers share two cores, which bound the rate of starts."},
}

// formatMissed returns the table of the rows that missed their targets, or failed.
func formatMissed(records []record) string {
	table := formatHeader([]string{"area", "work", "compared with", "target", "measured", "what limits it"})
	for _, r := range records {
		if r.verdict == string(met) || r.verdict == string(measured) {
			continue
		}

		figure, reason := r.ours, ""
		switch {
		case r.verdict != string(missed):
			figure = r.verdict
		case strings.HasSuffix(r.target, "×") && !strings.HasSuffix(r.ours, "×"):
			figure = r.ratio + " (" + r.ours + ")"
		}

		for _, known := range knownLimits {
			if known.matches(r.area, r.work, r.peer) {
				reason = known.reason
			}
		}

		table += formatLine(r.area, r.work, r.peer, r.target, figure, reason)
	}

	return table
}
