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
}

const services, manyServices = 1_000, 30_000

// eventRows measure single changes, from Set until the kernel is updated, alternating between many and few
// services. The rows share their rounds.
func eventRows() (all []row) {
	r := sharedRounds[serviceEvents]{measure: measureEvents}
	for i, what := range serviceEventNames {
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

	return all
}

var serviceEventNames = [...]string{"endpoint replaced", "endpoint added", "endpoint removed"}

// serviceEvents holds medians in microseconds, in the order of serviceEventNames.
type serviceEvents struct {
	many, few [len(serviceEventNames)]float64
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

	return all
}

var podConnectSizes = []int{10, 1_000, manyServices}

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
