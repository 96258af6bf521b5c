// Package proof draws conclusions from a round of probes among the voters: which of them can work together, and which
// should lead. It does no I/O and reads no clock.
package proof

import (
	"cmp"
	"slices"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// maxSkewSeconds is the difference between two clocks beyond which they are blamed for a refused certificate.
const maxSkewSeconds = 5 * 60

// Proof is the result of a round, and is immutable. The zero value covers no node, and knows of no fault.
type Proof struct {
	Findings []Finding // sorted

	asker   datadir.NodeID
	nodes   []datadir.NodeID
	reports map[datadir.NodeID]Report
}

// New combines the reports that asker has got from nodes. silent lists those of which it has heard nothing at all.
func New(asker datadir.NodeID, nodes, silent []datadir.NodeID, reports map[datadir.NodeID]Report) Proof {
	p := Proof{asker: asker, nodes: nodes, reports: reports}
	for _, report := range reports {
		for _, f := range report.Findings {
			switch {
			case f.Cause == Certificate:
				f = p.blameClock(f)
			case f.Cause == Unreachable && slices.Contains(silent, f.Node) && p.isReachedByNone(f.Node):
				f.From = ""
			}
			p.Findings = append(p.Findings, f)
		}
	}

	p.Findings = Sort(p.Findings)
	return p
}

// Sort sorts findings by node, and drops duplicates.
func Sort(findings []Finding) []Finding {
	slices.SortFunc(findings, func(a, b Finding) int {
		return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.From, b.From), cmp.Compare(a.Cause, b.Cause))
	})
	return slices.Compact(findings)
}

func (p Proof) isReachedByNone(id datadir.NodeID) bool {
	for from, report := range p.reports {
		if !slices.Contains(report.Findings, Finding{Unreachable, id, from}) {
			return false
		}
	}
	return true
}

// blameClock turns a refused certificate into a wrong clock, if the clocks at the two ends are far apart.
func (p Proof) blameClock(f Finding) Finding {
	called, caller := p.reports[f.Node].UnixTime, p.reports[f.From].UnixTime
	switch {
	case called == 0 || caller == 0 || areClose(called, caller):
		return f
	case p.countCloseClocks(caller) < p.countCloseClocks(called):
		return Finding{Clock, f.From, f.Node}
	}
	return Finding{Clock, f.Node, f.From}
}

func areClose(a, b int64) bool { return max(a-b, b-a) <= maxSkewSeconds }

func (p Proof) countCloseClocks(clock int64) (n int) {
	for _, report := range p.reports {
		if areClose(report.UnixTime, clock) {
			n++
		}
	}
	return n
}

// HasReport reports whether a node has answered.
func (p Proof) HasReport(id datadir.NodeID) bool {
	_, ok := p.reports[id]
	return ok
}

// Covers reports whether a node has answered since the start that boot stands for.
func (p Proof) Covers(id datadir.NodeID, boot uint64) bool {
	report, ok := p.reports[id]
	return ok && (report.Boot == boot || report.Boot == 0)
}

// Faults returns the findings without those about strangers that have called.
func (p Proof) Faults() []Finding {
	isStranger := func(f Finding) bool { return !slices.Contains(p.nodes, f.Node) }
	return slices.DeleteFunc(slices.Clone(p.Findings), isStranger)
}

// IsFlawless reports whether there was a round, in which all nodes have answered and found no fault.
func (p Proof) IsFlawless() bool {
	return len(p.nodes) > 0 && len(p.reports) == len(p.nodes) && len(p.Faults()) == 0
}

// FailsOnlyToConnect reports whether all nodes have answered, and each fault is a failure to reach a node anew.
func (p Proof) FailsOnlyToConnect() bool {
	hasOtherCause := func(f Finding) bool { return f.Cause != Unreachable }
	return len(p.reports) == len(p.nodes) && !slices.ContainsFunc(p.Faults(), hasOtherCause)
}

// IsWorseThan reports whether fewer nodes have answered than for an earlier proof, or a new fault was found.
func (p Proof) IsWorseThan(earlier Proof) bool {
	isNew := func(f Finding) bool { return !slices.Contains(earlier.Findings, f) }
	return len(p.reports) < len(earlier.reports) || slices.ContainsFunc(p.Faults(), isNew)
}

// LargestGroup returns as many of ids as possible, such that no fault is known of any of them or between them. Any
// majority of the voters within that group can elect a leader and commit. Where either end of a link could be left out,
// the end that was called is.
func (p Proof) LargestGroup(ids []datadir.NodeID) []datadir.NodeID {
	for _, f := range p.Findings {
		switch {
		case !slices.Contains(ids, f.Node):
		case f.From == "":
			return p.LargestGroup(without(ids, f.Node))
		case slices.Contains(ids, f.From):
			withCaller := p.LargestGroup(without(ids, f.Node))
			withCalled := p.LargestGroup(without(ids, f.From))
			if len(withCalled) > len(withCaller) {
				return withCalled
			}
			return withCaller
		}
	}

	return ids
}

func without(ids []datadir.NodeID, id datadir.NodeID) []datadir.NodeID {
	return slices.DeleteFunc(slices.Clone(ids), func(other datadir.NodeID) bool { return other == id })
}
