package main

// scrapeRound has the CPU of one scrape, in ms.
type scrapeRound struct{ ours, kubelet float64 }

func scrapeRow() row {
	scrapes := &sharedRounds[scrapeRound]{measure: measureScrapes}
	return row{
		area:   "container",
		work:   "a scrape of a node with 100 pods: CPU",
		unit:   "ms",
		peer:   kubelet,
		target: ratioAtMost(0.25),
		both:   scrapes.both(func(r scrapeRound) (float64, float64) { return r.ours, r.kubelet }),
	}
}
