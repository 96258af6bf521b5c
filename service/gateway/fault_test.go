package gateway_test

import (
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestFaultsHitTheirSharesIndependently(t *testing.T) {
	inLab(t, func(l *lab) {
		some, all := saying("some", under("/some")...), saying("all")
		some.Fault = &gateway.Fault{Delay: time.Second, DelayShare: 0.5, AbortStatus: 418, AbortShare: 0.2}
		all.Fault = &gateway.Fault{AbortStatus: 503}
		l.serve(some, all)
		expect(l, "aborted by default", l.tallyVerdicts(20, "/")["503"], 20)

		const n = 1000
		counts := map[string]int{}
		for range n {
			start := time.Now()
			counts[l.get("/some").verdict()+" "+time.Since(start).String()]++
		}

		for outcome, chance := range map[string]float64{"some 0s": 0.4, "some 1s": 0.4, "418 0s": 0.1, "418 1s": 0.1} {
			expectShare(l, outcome, counts[outcome], n, chance)
		}
	})
}

func TestInjectedDelayEndsWithTheRequest(t *testing.T) {
	inLab(t, func(l *lab) {
		route := saying("slow")
		route.Fault, route.Timeouts.Request = &gateway.Fault{Delay: time.Hour}, time.Second
		l.serve(route)
		start := time.Now()
		expect(l, "answer", l.get("/").verdict(), "504")
		expect(l, "time", time.Since(start), time.Second)
	})
}
