package gateway_test

import (
	"testing"

	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestBackendsGetTheirWeightsShares(t *testing.T) {
	inLab(t, func(l *lab) {
		addrs := l.startNamed("a", "b", "c")
		l.serve(gateway.Route{Name: "weights", Backends: []gateway.Backend{
			{Addrs: addrs[:1], Weight: 6},
			{Addrs: addrs[1:2]},
			{Addrs: addrs[2:], Weight: 2},
			{Invalid: "secret", Weight: 1},
			{Service: "no/such", Weight: 1},
		}}, gateway.Route{
			Name:     "equal",
			Matches:  under("/equal"),
			Backends: []gateway.Backend{{Addrs: addrs[:1]}, {Addrs: addrs[1:]}},
		})

		counts := l.tallyVerdicts(1000, "/")
		for verdict, chance := range map[string]float64{"a": 0.6, "c": 0.2, "500": 0.1, "503": 0.1} {
			expectShare(l, verdict, counts[verdict], 1000, chance)
		}

		expect(l, "requests for weight 0", counts["b"], 0)
		expectShare(l, "without weights", l.tallyVerdicts(600, "/equal")["a"], 600, 0.5)
	})
}

func TestCanaryByHeaderOrCookieAndThenASwitch(t *testing.T) {
	inLab(t, func(l *lab) {
		addrs := l.startNamed("blue", "green")
		split := func(blue, green int) gateway.Route {
			return gateway.Route{
				Name:     "all",
				Backends: []gateway.Backend{{Addrs: addrs[:1], Weight: blue}, {Addrs: addrs[1:], Weight: green}},
			}
		}

		l.serve(split(1, 0), gateway.Route{
			Name:     "canary",
			Backends: to(addrs[1]),
			Matches:  []gateway.Match{{Headers: valueIs("Canary", "yes")}, {Cookies: valueIs("canary", "yes")}},
		})

		expect(l, "others", l.tallyVerdicts(30, "/", "Canary: no")["blue"], 30)
		expect(l, "by header", l.get("/", "Canary: yes").verdict(), "green")
		expect(l, "by cookie", l.get("/", "Cookie: a=b; canary=yes").verdict(), "green")
		l.setSpec(gateway.Spec{Routes: []gateway.Route{split(0, 1)}})
		expect(l, "after the switch", l.tallyVerdicts(30, "/")["green"], 30)
		expect(l, "requests of green, on both routes and across the change", l.endpointAt(addrs[1]).Requests, 32)
	})
}
