package main

import (
	"context"
	"errors"
	"fmt"
	"time"
)

const hungFault = "hung on its disk"

// partialSteps leave a node running, and at least some of its connections working.
var partialSteps = []stepKind{
	{"hung disk", 4, failPartly((*soak).hangDisk)},
	{"clock", 4, failPartly((*soak).stepClock)},
	{"port", 4, failPartly((*soak).blockPort)},
	{"port for one", 3, failPartly((*soak).blockPortForOneServer)},
}

// failPartly tests two promises while the fault lasts. The other servers take a write, if all were sound before. And
// a server may fail, if status still says so.
func failPartly(begin machineStep) stepFunc {
	return func(s *soak, ctx context.Context) (string, error) {
		wasGreen, err := s.awaitGreenStatus(ctx)
		m := s.pick(isSound)
		if err != nil || m == nil {
			return skipped, err
		}

		wereAllSound := len(s.filter(isFaultyServer)) == 0
		if err := begin(s, ctx, m); err != nil {
			return "", err
		}
		if !m.isServer {
			return "on a worker", nil
		}

		// Both must hold at once, and when the cluster has acted on the fault.
		pause := time.Duration(s.random.IntN(3)) * s.failover
		if err := sleep(ctx, pause); err != nil {
			return "", err
		}
		if wasGreen && wereAllSound {
			if err := s.awaitWrite(ctx, m); err != nil {
				return "", err
			}
		}

		if !s.isStatusGreen(ctx) {
			return "none may fail", nil
		}
		return s.failAnyServer(ctx)
	}
}

func (s *soak) hangDisk(_ context.Context, m *machine) error {
	s.beginFault(m, hungFault, func(context.Context) error { return m.ThawDisk() })
	return m.FreezeDisk()
}

// clockSteps go from one that certificates tolerate to one that outlasts a pod's token.
var clockSteps = []time.Duration{20 * time.Second, 20 * time.Minute, 2 * time.Hour, 48 * time.Hour}

func (s *soak) stepClock(_ context.Context, m *machine) error {
	// The first machine has founded the cluster, and so has read its clock.
	if s.machines[0].clock.Latest.Load() == 0 {
		return errors.New("-program was built without internal/site/testdata/clock.go; see .ci/suites/soak.sh")
	}

	offset := clockSteps[s.random.IntN(len(clockSteps))]
	if s.random.IntN(2) == 0 {
		offset = -offset
	}

	m.clock.Offset.Store(int64(offset))
	s.beginFault(m, fmt.Sprint("off the time by ", offset), func(context.Context) error {
		m.clock.Offset.Store(0)
		return nil
	})

	return nil
}

// portRules are what a firewall can do to the nodes' port. The second rule spares the connections that exist.
var portRules = []string{
	"tcp dport 7000 drop",
	"tcp dport 7000 tcp flags & (syn | ack) == syn drop",
	"udp dport 7000 drop",
}

func (s *soak) blockPort(ctx context.Context, m *machine) error {
	return s.blockPortFor(ctx, m, "10.0.0.0/24")
}

func (s *soak) blockPortForOneServer(ctx context.Context, m *machine) error {
	server := s.pickOtherServer(m)
	if server == nil {
		return nil
	}
	return s.blockPortFor(ctx, m, server.Addr.String())
}

// blockPortFor blocks either the calls from these addresses, or the calls to them.
func (s *soak) blockPortFor(ctx context.Context, m *machine, addrs string) error {
	rule := portRules[s.random.IntN(len(portRules))]
	in, out := "accept", "accept"
	if s.random.IntN(2) == 0 {
		in = "ip saddr " + addrs + " " + rule
	} else {
		out = "ip daddr " + addrs + " " + rule
	}

	s.beginFault(m, fmt.Sprintf("behind a firewall (in: %s; out: %s)", in, out), m.endFilter)
	return m.filter(ctx, in, out)
}
