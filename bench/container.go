package main

// pullCost is in seconds.
type pullCost struct{ time, cpu float64 }

type pullRound struct{ ours, theirs pullCost }

const containerd = "containerd 1.6.20"

func containerRows() []row {
	pulls := &sharedRounds[pullRound]{measure: measurePulls}
	return []row{
		{area: "container", work: "pull and unpack four layers with gzip: CPU", unit: "s", peer: containerd, target: ratioAtMost(1),
			both: pulls.both(func(r pullRound) (float64, float64) { return r.ours.cpu, r.theirs.cpu })},
		{area: "container", work: "pull and unpack four layers with gzip: time", unit: "s", peer: containerd, target: ratioAtMost(1),
			both: pulls.both(func(r pullRound) (float64, float64) { return r.ours.time, r.theirs.time })},
	}
}
