package main

const chainFirewalls = "a chain and a set a policy, google/nftables 0.3.0"

// Policies are enforced in a router between the client's and the server's namespace, all created for the round. The
// baseline has one chain and one peer set per policy, and a verdict map from pods to chains. It matches every pod
// against every policy with our selectors, handles only ingress and has no counters.
var netpolicyRows = []row{
	{
		area:   "netpolicy",
		work:   "load 1,000 policies × 10 peers × 2 ports, selectors matched before",
		unit:   "ms",
		peer:   chainFirewalls,
		target: ratioAtMost(0.5),
		ours:   policyLoad(openEnforcer),
		theirs: policyLoad(openChainFirewall),
	},
	{area: "netpolicy", work: "the same from objects, selectors matched too", unit: "ms", peer: chainFirewalls,
		target: ratioAtMost(2), ours: policyLoadAll(openEnforcer), theirs: policyLoadAll(openChainFirewall)},
	{area: "netpolicy", work: "one pod's labels changed under 1,000 policies, p50", unit: "µs", peer: chainFirewalls,
		target: ratioAtMost(1), ours: policyChange(openEnforcer), theirs: policyChange(openChainFirewall)},
	{area: "netpolicy", work: "the same with KeepEstablished, since the peer ends no connection, p50", unit: "µs",
		peer: chainFirewalls, target: ratioAtMost(1),
		ours: policyChange(openKeepingEnforcer), theirs: policyChange(openChainFirewall)},
	{area: "netpolicy", work: "TCP connect under 1,000 policies, p50", unit: "µs", peer: chainFirewalls,
		target: ratioAtMost(1.1), both: policyConnect},
}

const tracked = "no policy, connections tracked"

// policyPathRows measure connect latency by number of policies, and throughput at the largest number. The peer has a
// single rule that accepts established connections, so both sides use conntrack, like any host with a stateful firewall
// or a service proxy.
func policyPathRows() (all []row) {
	r := sharedRounds[policyPath]{measure: measurePolicyPath}
	for i, n := range policyPathSizes {
		all = append(all, row{
			area:   "netpolicy",
			work:   "TCP connect under " + formatThousands(n) + " policies, p50",
			unit:   "µs",
			peer:   tracked,
			target: ratioAtMost(1.12).asRegressionLimit(),
			both:   r.both(func(m policyPath) (float64, float64) { return m.connect[i], m.none }),
		})
	}

	return append(all, row{
		area:   "netpolicy",
		work:   "throughput of an established connection under 10,000 policies",
		unit:   "MB/s",
		peer:   tracked,
		target: ratioAtLeast(0.97),
		both:   r.both(func(m policyPath) (float64, float64) { return m.throughput, m.noneThroughput }),
	})
}

var policyPathSizes = []int{10, 1_000, 10_000}

// policyPath is in microseconds and MB/s; connect is by policyPathSizes.
type policyPath struct {
	connect                    []float64
	none                       float64
	throughput, noneThroughput float64
}

// wholePolicies are for both directions and both families.
var wholePolicies = policyShape{policies: 10_000, pods: 100_000, spaces: 100, both: true}

// policyProgramRows measure full syncs. The baseline programs only one direction and one IP family, so its time is
// multiplied by four.
func policyProgramRows() []row {
	r := sharedRounds[policyProgram]{measure: measurePolicyProgram}
	const both, fourfold = ", both directions and families: full program, ",
		chainFirewalls + ", ingress and IPv4 alone, × 4"
	return []row{
		{area: "netpolicy", work: wholePolicies.String() + both + "an element", unit: "µs", peer: fourfold,
			target: ratioAtMost(0.11), both: r.both(func(m policyProgram) (float64, float64) {
				return m.element, m.baselineElement
			})},
		{area: "netpolicy", work: wholePolicies.String() + both + "a policy", unit: "µs", peer: fourfold,
			target: ratioAtMost(0.25), both: r.both(func(m policyProgram) (float64, float64) {
				return m.policy, m.baselinePolicy
			})},
	}
}

// policyProgram is in microseconds for each element and each policy.
type policyProgram struct{ element, baselineElement, policy, baselinePolicy float64 }

// policyStressRows measure the worst case that we know, which is stressWorkload.
var policyStressRows = []row{{
	area:   "netpolicy",
	work:   "stress: TCP connect, p50",
	unit:   "µs",
	peer:   tracked,
	target: ratioAtMost(1.2),
	both:   measureStressConnect,
}}
