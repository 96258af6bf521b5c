package raftstore

import (
	"maps"
	"math"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/wallclock"
)

// skewWarningInterval is how often a clock that is wrong is logged.
const skewWarningInterval = 10 * time.Minute

// skewMonitor compares this node's clock with the readings that probes and TTLs take of the other voters anyway.
type skewMonitor struct {
	node *raftNode

	mu       sync.Mutex
	skews    map[skewSource]measuredSkew
	warnedAt time.Time
}

// skewSource keeps the probes' readings, which are in whole seconds, from replacing the exact ones.
type skewSource struct {
	voter   datadir.NodeID
	isProbe bool
}

type measuredSkew struct {
	skew       time.Duration
	validUntil time.Time
}

func newSkewMonitor(n *raftNode) *skewMonitor {
	return &skewMonitor{node: n, skews: map[skewSource]measuredSkew{}}
}

// recordProbe takes the clock from a voter's report, which was requested at sent and has just arrived.
func (m *skewMonitor) recordProbe(voter datadir.NodeID, unixTime int64, sent time.Time) {
	if voter == m.node.id || unixTime == 0 {
		return
	}

	bounds := wallclock.Of(time.Unix(unixTime, 0))
	bounds.Latest = wallclock.Add(bounds.Latest, time.Second)

	reading := wallclock.Reading{Bounds: bounds, Sent: sent, Received: time.Now()}
	m.recordReading(skewSource{voter, true}, reading, m.node.reportedTime)
}

// recordReading keeps only the difference that the reading proves, so a slow link never looks like a wrong clock.
func (m *skewMonitor) recordReading(source skewSource, reading wallclock.Reading, ownClock func() time.Time) {
	n := m.node
	before := time.Now()
	ownReading := wallclock.Reading{Bounds: wallclock.Of(ownClock()), Sent: before, Received: time.Now()}

	now := ownReading.Received
	own, theirs := ownReading.At(now), reading.At(now)
	ahead := wallclock.Until(own.Latest, theirs.Earliest, math.MaxInt64)
	behind := wallclock.Until(theirs.Latest, own.Earliest, math.MaxInt64)
	measured := measuredSkew{max(ahead, behind), now.Add(maxProofAge * n.rpcTimeout()).Add(2 * now.Sub(reading.Sent))}

	m.mu.Lock()
	maps.DeleteFunc(m.skews, func(_ skewSource, s measuredSkew) bool { return now.After(s.validUntil) })
	m.skews[source] = measured

	mustWarn := measured.skew > wallclock.Tolerance && now.Sub(m.warnedAt) >= skewWarningInterval
	if mustWarn {
		m.warnedAt = now
	}
	m.mu.Unlock()

	if mustWarn {
		n.log.Warn("the clocks of two voters differ, so keys may expire late; synchronize the clocks",
			"peer", source.voter.Name(), "ahead", ahead-behind)
	}
}

func (m *skewMonitor) largestSkew() (largest time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()

	for _, s := range m.skews {
		if s.skew > largest && time.Now().Before(s.validUntil) {
			largest = s.skew
		}
	}
	return largest
}
