package cluster

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/agent"
	"github.com/clusterparts/clusterparts/cluster/internal/peer"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// usageRequest is the request between nodes for the usage of a node's pods. Its reply is followed by a line for each,
// and an empty one.
const usageRequest = "usage"

const (
	minUsageWindow = 500 * time.Millisecond
	usageWindow    = 15 * time.Second
	maxUsageWindow = time.Minute
)

// usageMeter makes rates of the processor times of this node's pods. It measures only when it is asked, so an idle node
// pays nothing.
type usageMeter struct {
	turn    chan struct{} // a mutex that a request can stop waiting for
	samples []usageSample // the oldest first
}

type usageSample struct {
	time time.Time
	pods map[string]agent.Measurement
}

func (w *wiring) acceptUsage(string, json.RawMessage) (func(context.Context, *peer.Conn) error, error) {
	return func(ctx context.Context, c *peer.Conn) error {
		var all []Usage
		if w.agent != nil {
			all = w.meter.read(ctx, w.agent.Measure)
		}

		_ = c.SetDeadline(time.Now().Add(usageTimeout))
		for _, u := range append(all, Usage{}) {
			if err := c.SendLine(u); err != nil {
				return err
			}
		}

		return nil
	}, nil
}

// read waits for a second sample if a pod has no rate yet.
func (m *usageMeter) read(ctx context.Context, measure func() map[string]agent.Measurement) []Usage {
	select {
	case m.turn <- struct{}{}:
		defer func() { <-m.turn }()
	case <-ctx.Done():
		return nil
	}

	all := m.sample(measure)
	if slices.ContainsFunc(all, func(u Usage) bool { return u.Window == 0 }) && retry.Sleep(ctx, minUsageWindow) {
		all = m.sample(measure)
	}

	return all
}

func (m *usageMeter) sample(measure func() map[string]agent.Measurement) (all []Usage) {
	if n := len(m.samples); n == 0 || time.Since(m.samples[n-1].time) >= minUsageWindow {
		pods := measure()
		m.samples = append(m.samples, usageSample{time.Now(), pods})
	}

	last := m.samples[len(m.samples)-1]
	for len(m.samples) > 1 &&
		(last.time.Sub(m.samples[1].time) >= usageWindow || last.time.Sub(m.samples[0].time) > maxUsageWindow) {
		m.samples = slices.Delete(m.samples, 0, 1)
	}

	for key, now := range last.pods {
		u, later := Usage{Pod: key, Placement: now.Placement, Memory: now.Memory}, now
		for _, s := range slices.Backward(m.samples[:len(m.samples)-1]) {
			earlier, known := s.pods[key]
			if !known || earlier.Placement != now.Placement || earlier.CPU > later.CPU {
				// A container's time ends with it.
				break
			}
			later, u.Window = earlier, last.time.Sub(s.time)
			u.CPU = int64((now.CPU-earlier.CPU).Seconds()/u.Window.Seconds()*1000 + 0.5)
		}

		all = append(all, u)
	}

	return all
}
