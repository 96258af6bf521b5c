package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"
)

const (
	gatewayInterval = 50 * time.Millisecond
	gatewayTimeout  = 90 * time.Second // longer than any limit of the gateway's own
)

// measureGatewayOutage returns the longest request of each kind. The backends are fixed addresses, so nobody tells a
// gateway of the outage. Each kind has a gateway of its own, which learns nothing from the other kinds.
func measureGatewayOutage(ctx context.Context) (map[gatewayTraffic]time.Duration, error) {
	return onSite(4, func(s *site) (map[gatewayTraffic]time.Duration, error) {
		front, backends := s.machines[0], s.machines[1:]
		urls, err := startGateways(ctx, front, backends)
		if err != nil {
			return nil, err
		}

		clients := map[gatewayTraffic]*streams{}
		for traffic, url := range urls {
			clients[traffic] = newStreams()
			clients[traffic].add(gatewayInterval, func() error { return traffic.send(ctx, front, url) })
		}

		_, outageAt, err := backends[0].suffer(ctx, powerCut)
		longest := map[gatewayTraffic]time.Duration{}
		for traffic, c := range clients {
			if err == nil {
				err = c.awaitRecovery(ctx, outageAt)
			}
			longest[traffic] = c.stop().longest
		}

		return longest, errors.Join(err, ctx.Err())
	})
}

// startGateways returns their URLs, once each has connections to all backends.
func startGateways(
	ctx context.Context, front *siteMachine, backends []*siteMachine,
) (map[gatewayTraffic]string, error) {
	program, err := buildProgram(ctx, failoverProgram)
	if err != nil {
		return nil, err
	}

	for _, m := range backends {
		if err := m.start(program, "backend", m.addrWith(80)); err != nil {
			return nil, err
		}
		if _, err := front.awaitBackends(ctx, "http://"+m.addrWith(80), 1); err != nil {
			return nil, err
		}
	}

	urls := map[gatewayTraffic]string{}
	for i, traffic := range gatewayTraffics {
		addr := front.addrWith(8080 + uint16(i))
		urls[traffic] = "http://" + addr

		command := []string{program, "gateway", addr, traffic.protocol}
		if err := front.start(append(command, addrsOf(backends, 80)...)...); err != nil {
			return nil, err
		}
		if _, err := front.awaitBackends(ctx, urls[traffic], len(backends)); err != nil {
			return nil, err
		}
	}

	return urls, nil
}

func (t gatewayTraffic) send(ctx context.Context, from *siteMachine, url string) error {
	ctx, cancel := context.WithTimeout(ctx, gatewayTimeout)
	defer cancel()

	var body string
	if t.method == "POST" {
		body = "an order"
	}

	response, err := from.request(ctx, t.method, url, body)
	if err == nil && !strings.Contains(response, t.protocol) {
		return fmt.Errorf("the response %q does not name %s", response, t.protocol)
	}

	return err
}
