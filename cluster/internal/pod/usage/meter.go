package usage

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// Request is the name under which a node serves [Meter.Accept]. The reply is followed by a line with a workload.Usage
// for each pod, and by an empty Usage.
const Request = "usage"

// A rate is the average over a window.
const (
	minWindow   = 500 * time.Millisecond
	usualWindow = 15 * time.Second
	maxWindow   = time.Minute
)

// Measurement is what the runner reports for one placement of a pod.
type Measurement struct {
	runner.Usage
	Placement uint64
	// Containers has the running containers by name, if the pod has several.
	Containers map[string]runner.Usage
}

// continues reports whether the CPU times count from the same starts as in an earlier measurement. A container's CPU
// time ends with the container.
func (m Measurement) continues(earlier Measurement) bool {
	for name, c := range earlier.Containers {
		if c.CPU > m.Containers[name].CPU {
			return false
		}
	}
	return earlier.Placement == m.Placement && earlier.CPU <= m.CPU
}

// Meter turns the CPU times of the local pods into rates. It measures only when it is asked, so an idle node pays
// nothing. It is safe for concurrent use.
type Meter struct {
	measure func() map[string]Measurement

	turn    chan struct{} // a mutex that a request can stop waiting for
	samples []sample      // the oldest first
}

type sample struct {
	time time.Time
	pods map[string]Measurement
}

// NewMeter returns a Meter for the pods that measure returns by key.
func NewMeter(measure func() map[string]Measurement) *Meter {
	return &Meter{measure: measure, turn: make(chan struct{}, 1)}
}

// Accept is the peer.Handler of [Request].
func (m *Meter) Accept(string, json.RawMessage) (func(context.Context, *peer.Conn) error, error) {
	return m.serve, nil
}

func (m *Meter) serve(ctx context.Context, c *peer.Conn) error {
	all := m.read(ctx)

	_ = c.SetDeadline(time.Now().Add(answerTimeout))
	for _, u := range all {
		if err := c.SendLine(u); err != nil {
			return err
		}
	}

	return c.SendLine(workload.Usage{})
}

// read waits for a second sample if a pod has no rate yet.
func (m *Meter) read(ctx context.Context) []workload.Usage {
	select {
	case m.turn <- struct{}{}:
		defer func() { <-m.turn }()
	case <-ctx.Done():
		return nil
	}

	m.takeSample()
	all := m.rates()

	lacksRate := slices.ContainsFunc(all, func(u workload.Usage) bool { return u.Window == 0 })
	if !lacksRate || !retry.Sleep(ctx, minWindow) {
		return all
	}

	m.takeSample()
	return m.rates()
}

// takeSample measures unless the last sample is recent, and drops the samples that the window no longer needs.
func (m *Meter) takeSample() {
	if n := len(m.samples); n == 0 || time.Since(m.samples[n-1].time) >= minWindow {
		pods := m.measure()
		m.samples = append(m.samples, sample{time: time.Now(), pods: pods})
	}

	newest := m.samples[len(m.samples)-1].time
	for len(m.samples) > 1 {
		isNeeded := newest.Sub(m.samples[1].time) < usualWindow
		isTooOld := newest.Sub(m.samples[0].time) > maxWindow
		if isNeeded && !isTooOld {
			break
		}
		m.samples = slices.Delete(m.samples, 0, 1)
	}
}

// rates returns the usage of each pod in the last sample, over the longest window in which its CPU time has not fallen.
func (m *Meter) rates() (all []workload.Usage) {
	last := m.samples[len(m.samples)-1]
	for key, now := range last.pods {
		u := workload.Usage{Pod: key, Placement: now.Placement, Memory: now.Memory}

		first := now
		for _, s := range slices.Backward(m.samples[:len(m.samples)-1]) {
			earlier, known := s.pods[key]
			if !known || !first.continues(earlier) {
				break
			}

			first = earlier
			u.Window = last.time.Sub(s.time)
		}

		u.CPU = millicores(now.CPU-first.CPU, u.Window)
		if len(now.Containers) > 0 {
			u.Breakdown = &workload.UsageBreakdown{Containers: map[string]workload.ContainerUsage{}}
		}

		for name, c := range now.Containers {
			cpu := millicores(c.CPU-first.Containers[name].CPU, u.Window)
			u.Breakdown.Containers[name] = workload.ContainerUsage{Memory: c.Memory, CPU: cpu}
		}

		all = append(all, u)
	}

	return all
}

func millicores(used, window time.Duration) int64 {
	if window == 0 {
		return 0
	}
	return int64(used.Seconds()/window.Seconds()*1000 + 0.5)
}
