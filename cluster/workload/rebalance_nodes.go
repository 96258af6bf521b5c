package workload

import (
	"maps"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/scheduler"
)

// A node is steady once it has been up and unchanged for a while. The wait doubles each time that the node returns,
// until the node has stayed up for forgetReturnsAfter.
const (
	firstSteadyWait    = 30 * time.Second
	maxSteadyWait      = 16 * time.Minute
	forgetReturnsAfter = time.Hour
)

// nodeHistory tells which nodes may get the pods of a set with Rebalance. Its times are those of the leader's clock,
// and begin with the leader's term.
type nodeHistory struct {
	changes int // of all nodes
	records map[string]nodeRecord
}

type nodeRecord struct {
	changed time.Time
	returns int
	isDown  bool
}

// noteNode records a node's new version. before is nil for a new node, and after for a node that is gone.
func (h *nodeHistory) noteNode(name string, before, after *scheduler.Node) {
	if before != nil && after != nil && offerTheSame(before, after) {
		return
	}

	h.changes++
	if after == nil {
		delete(h.records, name)
		return
	}

	record := h.records[name]
	isDown := slices.ContainsFunc(after.Taints, isTaintOfOutage)
	switch {
	case record.isDown && !isDown:
		record.returns++
	case !record.isDown && time.Since(record.changed) >= forgetReturnsAfter:
		record.returns = 0
	}

	if h.records == nil {
		h.records = map[string]nodeRecord{}
	}

	record.changed, record.isDown = time.Now(), isDown
	h.records[name] = record
}

func offerTheSame(a, b *scheduler.Node) bool {
	return a.Unschedulable == b.Unschedulable && slices.Equal(a.Taints, b.Taints) && maps.Equal(a.Labels, b.Labels) &&
		maps.Equal(a.Allocatable, b.Allocatable)
}

func isTaintOfOutage(t scheduler.Taint) bool {
	return t.Key == "node.kubernetes.io/unreachable" || t.Key == "node.kubernetes.io/not-ready"
}

func (h *nodeHistory) isSteady(name string) bool {
	record, known := h.records[name]
	wait := retry.Delay(firstSteadyWait, maxSteadyWait, max(record.returns-1, 0))
	return known && !record.isDown && time.Since(record.changed) >= wait
}
