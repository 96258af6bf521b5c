package main

import "context"

// pullCost is in seconds.
type pullCost struct{ time, cpu float64 }

type pullRound struct{ ours, theirs pullCost }

// podCosts are those of one node with its control plane. Times are in ms, and memory in MB.
type podCosts struct {
	oneTime, oneCPU, manyTime, manyCPU float64
	idleRSS, podPSS                    float64
	idleCPU                            float64 // in each second
}

type podRound struct{ crun, runc, kubelet podCosts }

const (
	containerd = "containerd 1.6.20"
	kubelet    = "Kubernetes 1.34.3, " + containerd + ", runc"
)

// workRound has the CPU for one piece of a node's work, in ms.
type workRound struct{ ours, kubelet float64 }

func workRow(work string, limit float64, measure func(context.Context) (workRound, error)) row {
	rounds := &sharedRounds[workRound]{measure: measure}
	return row{
		area:   "container",
		work:   work,
		unit:   "ms",
		peer:   kubelet,
		target: ratioAtMost(limit),
		both:   rounds.both(func(r workRound) (float64, float64) { return r.ours, r.kubelet }),
	}
}

func containerRows() (rows []row) {
	pods := &sharedRounds[podRound]{measure: measurePods}
	add := func(work, unit string, limit float64, onRunc bool, figure func(podCosts) float64) {
		rows = append(rows, row{area: "container", work: work, unit: unit, peer: kubelet, target: ratioAtMost(limit),
			both: pods.both(func(r podRound) (float64, float64) {
				if onRunc {
					return figure(r.runc), figure(r.kubelet)
				}
				return figure(r.crun), figure(r.kubelet)
			})})
	}

	for _, on := range []struct {
		runtime string
		limit   float64
	}{{"crun", 0.15}, {"runc", 0.4}} {
		onRunc := on.runtime == "runc"
		add("one pod to ready, on "+on.runtime+": time", "ms", on.limit, onRunc, func(c podCosts) float64 {
			return c.oneTime
		})

		add("one pod to ready, on "+on.runtime+": CPU", "ms", on.limit, onRunc, func(c podCosts) float64 {
			return c.oneCPU
		})

		add("50 pods to ready, on "+on.runtime+": time", "ms", on.limit, onRunc, func(c podCosts) float64 {
			return c.manyTime
		})

		add("50 pods to ready, on "+on.runtime+": CPU", "ms", on.limit, onRunc, func(c podCosts) float64 {
			return c.manyCPU
		})
	}

	add("an idle node with its control plane: RSS", "MB", 0.15, false, func(c podCosts) float64 { return c.idleRSS })
	add("each of 50 pods, without its program: PSS", "MB", 0.15, false, func(c podCosts) float64 { return c.podPSS })
	add("a second with 50 idle pods: CPU", "ms", 0.25, false, func(c podCosts) float64 { return c.idleCPU })

	rows = append(rows,
		workRow("a scrape of a node with 100 pods: CPU", 0.25, measureScrapes),
		workRow("100,000 lines of log: the node's CPU", 1, measureLogs))

	pulls := &sharedRounds[pullRound]{measure: measurePulls}
	return append(rows,
		row{
			area:   "container",
			work:   "pull and unpack four layers with gzip: CPU",
			unit:   "s",
			peer:   containerd,
			target: ratioAtMost(1),
			both:   pulls.both(func(r pullRound) (float64, float64) { return r.ours.cpu, r.theirs.cpu }),
		},
		row{
			area:   "container",
			work:   "pull and unpack four layers with gzip: time",
			unit:   "s",
			peer:   containerd,
			target: ratioAtMost(1),
			both:   pulls.both(func(r pullRound) (float64, float64) { return r.ours.time, r.theirs.time }),
		},
		row{
			area:   "container",
			work:   "five nodes pull one image: bytes from the origin",
			unit:   "MB",
			peer:   "the image's size",
			target: ratioAtMost(1.2),
			both:   measureSharedPull,
		})
}
