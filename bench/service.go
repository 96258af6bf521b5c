package main

import "github.com/clusterparts/clusterparts/bench/contender"

const kubeProxy = "kube-proxy 1.37.0, nftables"

// Services have three endpoints each. Every proxy gets a new network namespace per round.
var serviceRows = []row{
	// The worst case for relative overhead: client, proxy and endpoint share a namespace, so a connect is short.
	{
		area:   "service",
		work:   "the node's own TCP connect to itself through a VIP of 1,000, p50",
		unit:   "µs",
		peer:   "straight to an endpoint, rules in place",
		target: ratioAtMost(1.25),
		both:   serviceConnectStraight,
	},
	// With two degrees of freedom, chance alone exceeds 13.8 once in a thousand rounds.
	{area: "service", work: "100,000 connects to a service of 3 endpoints, chi-square", unit: "χ²",
		target: figureAtMost(13.8), ours: connectsSpread},
	connectsUnderChange(),
}

func connectsUnderChange() row {
	ours, theirs, total := failedConnects()
	return row{area: "service", work: "connects that fail while the service's endpoints change", unit: "connects",
		peer: "ours without its guard rules", target: figureAtMost(0), ours: ours, theirs: theirs, total: total}
}

const services, manyServices = 1_000, 30_000

// eventRows measure single changes, from Set or Delete until the kernel is updated, alternating between many and few
// services. The rows share their rounds.
func eventRows() (all []row) {
	r := sharedRounds[serviceEvents]{measure: measureEvents}
	for i, what := range []string{
		"endpoint replaced", "endpoint added", "endpoint removed", "service added", "service removed",
	} {
		figures := func(e serviceEvents) (float64, float64) { return e.many[i], e.few[i] }
		all = append(all, row{
			area:   "service",
			work:   "30,000 services × 3: " + what + ", p50",
			unit:   "µs",
			peer:   "ours with 1,000",
			target: ratioAtMost(1.5),
			both:   r.both(figures),
		})
	}

	// The time may grow in proportion to the number of services.
	return append(all, row{
		area:   "service",
		work:   "full program of 30,000 services × 3",
		unit:   "ms",
		peer:   "ours with 1,000",
		target: ratioAtMost(manyServices / services),
		both:   r.both(func(e serviceEvents) (float64, float64) { return e.manyFull, e.fewFull }),
	})
}

// serviceEvents holds medians in microseconds, in the order of eventRows, and full sync times in milliseconds.
type serviceEvents struct {
	many, few         [5]float64
	manyFull, fewFull float64
}

// podConnectRows measure connects between two pods through a node with the proxy, in three namespaces. For each number
// of services, the client alternates between the VIP and a direct connect.
func podConnectRows() (all []row) {
	r := sharedRounds[map[int][2]float64]{measure: measurePodConnects}
	for _, n := range podConnectSizes {
		all = append(all, row{
			area:   "service",
			work:   "TCP connect from pod to pod by a VIP of " + formatThousands(n) + ", p50",
			unit:   "µs",
			peer:   "straight to the pod",
			target: ratioAtMost(1.1),
			both:   r.both(func(m map[int][2]float64) (float64, float64) { return m[n][0], m[n][1] }),
		})
	}

	return append(all, row{
		area:   "service",
		work:   "TCP connect from pod to pod by a VIP of 30,000, p50",
		unit:   "µs",
		peer:   "ours with 10",
		target: ratioAtMost(1.1),
		both:   r.both(func(m map[int][2]float64) (float64, float64) { return m[manyServices][0], m[10][0] }),
	})
}

var podConnectSizes = []int{10, 1_000, manyServices}

// memoryRows measure kernel memory per service. Ours includes counters.
func memoryRows() []row {
	r := sharedRounds[serviceMemory]{measure: measureServiceMemory}
	return []row{
		{area: "service", work: "kernel memory of a service × 3", unit: "B", target: figureAtMost(450),
			ours: r.side(func(m serviceMemory) float64 { return m.plain })},
		{area: "service", work: "kernel memory of a service × 3 with node port, 110 endpoints here", unit: "B",
			target: figureAtMost(700), ours: r.side(func(m serviceMemory) float64 { return m.full })},
		// This target only guards against regressions.
		{
			area:   "service",
			work:   "kernel memory of an IPv6 service × 3",
			unit:   "B",
			peer:   "ours, IPv4",
			target: ratioAtMost(1.5),
			both:   r.both(func(m serviceMemory) (float64, float64) { return m.plain6, m.plain }),
		},
	}
}

// podsOfNode is the kubelet's default pod limit.
const podsOfNode = 110

// serviceMemory is in bytes per service.
type serviceMemory struct{ plain, full, plain6 float64 }

// kubeProxyRows compare with kube-proxy. Only its sync is timed, not the second that it waits between syncs. One run of
// each contender gives all figures of a round. A batch of 1,000 changes is one Set for ours and one sync for
// kube-proxy.
func kubeProxyRows() (all []row) {
	for _, services := range []int{10_000, 1_000} {
		ours := sharedRounds[contender.DataPlane]{measure: runOurProxy(services)}
		theirs := sharedRounds[contender.DataPlane]{measure: runKubeProxy(services)}
		add := func(work, unit string, least float64, figure func(contender.DataPlane) float64) {
			all = append(all, row{
				area:   "service-kube",
				work:   formatThousands(services) + " services × 3: " + work,
				unit:   unit,
				peer:   kubeProxy,
				target: ratioAtLeast(least),
				ours:   ours.side(figure),
				theirs: theirs.side(figure),
			})
		}

		full := func(d contender.DataPlane) float64 { return float64(services) / d.FullMS * 1000 }
		if services == 1_000 {
			add("full program", "services/s", 12, full)
			continue
		}

		add("full program", "services/s", 100, full)
		add("one endpoint replaced, p50", "changes/s", 2_500, func(d contender.DataPlane) float64 {
			return 1000 / d.ChangeMS
		})

		add("an endpoint each of 1,000 services replaced at once",
			"changes/s", 250, func(d contender.DataPlane) float64 { return 1000 / d.ChangesMS * 1000 })
	}

	return all
}
