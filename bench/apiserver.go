package main

// apiCosts are those of one API server with its store. Times are in ms, memory in MB, and rates per second.
type apiCosts struct {
	startCPU, idleRSS            float64
	configMaps, pods, events     float64
	distinctPods                 float64
	firstList, list, compactList float64
}

// wholeCosts are those of all that runs a pod on one machine.
type wholeCosts struct{ idleRSS, idlePSS, firstPod float64 }

const kubeAPIServer = "kube-apiserver 1.34.3, etcd 3.4.16"

func apiServerRows() []row {
	servers := &sharedRounds[[2]apiCosts]{measure: measureAPIServers}
	wholes := &sharedRounds[[2]wholeCosts]{measure: measureOrchestrators}
	ofServer := func(work, unit string, goal target, figure func(apiCosts) float64) row {
		return row{area: "apiserver", work: work, unit: unit, peer: kubeAPIServer, target: goal,
			both: servers.both(func(r [2]apiCosts) (float64, float64) { return figure(r[0]), figure(r[1]) })}
	}

	ofWhole := func(work, unit string, goal target, figure func(wholeCosts) float64) row {
		return row{area: "apiserver", work: work, unit: unit, peer: kubelet, target: goal,
			both: wholes.both(func(r [2]wholeCosts) (float64, float64) { return figure(r[0]), figure(r[1]) })}
	}

	return []row{
		ofServer("server: from the first start until it is ready: CPU",
			"ms", ratioAtMost(0.03).asRegressionLimit(), func(c apiCosts) float64 { return c.startCPU }),
		ofServer("server: idle: RSS", "MB", ratioAtMost(0.2), func(c apiCosts) float64 { return c.idleRSS }),
		ofServer("server: creates of ConfigMaps, 32 clients", "creates/s", ratioAtLeast(3), func(c apiCosts) float64 {
			return c.configMaps
		}),
		ofServer("server: creates of pods with one spec, 32 clients",
			"creates/s", ratioAtLeast(3), func(c apiCosts) float64 { return c.pods }),
		ofServer("server: the same if no two have the same spec",
			"creates/s", ratioAtLeast(2).asRegressionLimit(), func(c apiCosts) float64 { return c.distinctPods }),
		ofServer("server: a list of 10,000 pods in JSON, median of 5",
			"ms", ratioAtMost(0.5), func(c apiCosts) float64 { return c.list }),
		ofServer("server: the same for a client that prefers protobuf, which ours lacks",
			"ms", target{}, func(c apiCosts) float64 { return c.compactList }),
		ofServer("server: the first such list in JSON", "ms", ratioAtMost(1), func(c apiCosts) float64 {
			return c.firstList
		}),
		ofServer("server: events to 100 watchers", "events/s", ratioAtLeast(3), func(c apiCosts) float64 {
			return c.events
		}),
		ofWhole("orchestrator: idle with one pod: PSS",
			"MB", ratioAtMost(0.165).asRegressionLimit(), func(c wholeCosts) float64 {
				return c.idlePSS
			}),
		ofWhole("orchestrator: the same as RSS, which counts our program again for each of its processes",
			"MB", target{}, func(c wholeCosts) float64 { return c.idleRSS }),
		// A first start listens for up to 2 s for the servers of an existing cluster.
		ofWhole("orchestrator: from the first start to a ready pod",
			"ms", ratioAtMost(0.1).plus(2000), func(c wholeCosts) float64 { return c.firstPod }),
	}
}
