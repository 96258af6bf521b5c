package main

import (
	"context"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/netpolicy"
)

// policyDecideRows measure policy evaluation in user space.
func policyDecideRows() []row {
	decides := sharedRounds[decisionCost]{measure: measureDecisions}
	return []row{
		{area: "netpolicy", work: "Policies.Allowed under 100 policies of one namespace", unit: "µs",
			ours: decides.side(func(d decisionCost) float64 { return d.few })},
		{
			area:   "netpolicy",
			work:   "Policies.Allowed under 10,000 policies in 100 namespaces",
			unit:   "µs",
			peer:   "ours with 100",
			target: ratioAtMost(5.6),
			both: decides.both(func(d decisionCost) (float64, float64) {
				return d.many, d.few
			}),
		},
		{area: "netpolicy", work: "Policies.Allowed under 10,000 policies, 4,096 decisions", unit: "allocations",
			target: figureAtMost(0), ours: decides.side(func(d decisionCost) float64 { return d.allocations })},
		{area: "netpolicy", work: "Matrix of 1,000 pods that all differ × 10 ports", unit: "ms", ours: policyMatrix},
		{area: "netpolicy", work: "Diff of two sets of 10,000 policies that all differ", unit: "ms", ours: policyDiff},
	}
}

// decisionCost holds microseconds and allocations per decision.
type decisionCost struct{ few, many, allocations float64 }

func measureDecisions(context.Context) (d decisionCost, err error) {
	for _, of := range []struct {
		figure *float64
		shape  policyShape
	}{{&d.few, policyShape{policies: 100, pods: 1_000, spaces: 1}}, {&d.many, manyPolicies}} {
		p, err := of.shape.compiledPolicies()
		if err != nil {
			return d, err
		}

		var flows []netpolicy.Flow // half of them allowed
		for i := range 4_096 {
			to := i * 7919 % of.shape.pods
			from := of.shape.peerPodIndex(to%of.shape.policies, i%policyPeers)

			port := uint16(policyPortA)
			if i%2 == 1 {
				port = policyPortNone
			}

			f := netpolicy.Flow{
				Src: netip.AddrPortFrom(policyAddr(from), 1024),
				Dst: netip.AddrPortFrom(policyAddr(to), port),
			}
			if allowed := p.Allowed(f).Allow; allowed != (port == policyPortA) && from != to {
				return d, fmt.Errorf("%v: allowed is %v", f, allowed)
			}

			flows = append(flows, f)
		}

		all := func() {
			for _, f := range flows {
				p.Allowed(f)
			}
		}

		var took []time.Duration
		for range 100 {
			from := time.Now()
			all()
			took = append(took, time.Since(from))
		}

		*of.figure = medianMicros(took) / float64(len(flows))
		d.allocations = testing.AllocsPerRun(5, all)
	}

	return d, nil
}

func policyMatrix(context.Context) (took float64, err error) {
	const pods = 1_000
	w, o, err := policyShape{policies: pods, pods: pods, spaces: 10}.buildObjects()
	if err != nil {
		return 0, err
	}

	for i := range o.Policies {
		o.Policies[i].Ingress[0].Ports = []netpolicy.Port{{Port: uint16(80 + i%10)}, {Port: uint16(80 + i/10%10)}}
	}

	p, err := netpolicy.New(w, o)
	if err != nil {
		return 0, err
	}

	from := time.Now()
	m := p.Matrix()
	took = toMillis(time.Since(from))
	if len(m.Groups) < pods {
		err = fmt.Errorf("%d groups of %d pods", len(m.Groups), pods)
	}

	return took, err
}

func policyDiff(context.Context) (took float64, err error) {
	w, o, err := manyPolicies.buildObjects()
	if err != nil {
		return 0, err
	}

	for i := range o.Policies {
		o.Policies[i].Ingress = []netpolicy.Rule{
			{Peers: o.Policies[(i+manyPolicies.spaces)%manyPolicies.policies].Ingress[0].Peers,
				Ports: []netpolicy.Port{{Port: policyPortA}, {Port: 8443}}},
		}
	}

	now, err1 := netpolicy.New(w, o)
	old, err := manyPolicies.compiledPolicies()
	if err1 != nil || err != nil {
		return 0, fmt.Errorf("%w, %w", err1, err)
	}

	from := time.Now()
	opened, closed := netpolicy.Diff(old, now)
	took = toMillis(time.Since(from))
	if len(opened) < manyPolicies.policies/2 || len(closed) < manyPolicies.policies/2 {
		err = fmt.Errorf("%d sets opened and %d closed", len(opened), len(closed))
	}

	return took, err
}
