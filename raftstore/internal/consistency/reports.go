package consistency

import (
	"cmp"
	"maps"
	"slices"
	"sync"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// Report is the hash of a node's state at a hash check.
type Report struct {
	Index  uint64 // log index of the hash check
	Format uint64 // format of the hashed stream; hashes of different formats cannot be compared
	Sum    [32]byte
}

// Append encodes a report.
func (r *Report) Append(b []byte) []byte {
	return append(codec.AppendUint64(codec.AppendUint64(b, r.Index), r.Format), r.Sum[:]...)
}

// DecodeReport decodes a report. It ignores trailing bytes, which a later version may append.
func DecodeReport(b []byte) (r Report, err error) {
	d := &codec.Decoder{B: b}
	r.Index, r.Format = d.Uint64(), d.Uint64()
	copy(r.Sum[:], d.Bytes(uint64(len(r.Sum))))
	return r, d.Err
}

// Verdict is the result of comparing a node's report with those of the voters.
type Verdict int

// The verdicts.
const (
	Unknown Verdict = iota // too few reports, or none from the node itself
	Consistent
	Diverged
	NoMajority // the hashes differ, and none has or can still get a majority
)

// maxRounds is how many hash checks are remembered, since nodes hash at different speeds.
const maxRounds = 4

// ReportSet holds the reports of recent hash checks. It is safe for concurrent use.
type ReportSet struct {
	mu     sync.Mutex
	rounds map[uint64]map[datadir.NodeID]Report
}

// Add records a node's report, and drops the oldest checks beyond maxRounds.
func (b *ReportSet) Add(id datadir.NodeID, r Report) {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.rounds == nil {
		b.rounds = map[uint64]map[datadir.NodeID]Report{}
	}
	if b.rounds[r.Index] == nil {
		b.rounds[r.Index] = map[datadir.NodeID]Report{}
	}

	b.rounds[r.Index][id] = r
	for len(b.rounds) > maxRounds {
		delete(b.rounds, slices.Min(slices.Collect(maps.Keys(b.rounds))))
	}
}

// Evaluate returns the verdict on self for the check at index, and the voters that differ from the majority or, without
// a majority, all voters that reported. final means that no more reports will arrive.
func (b *ReportSet) Evaluate(
	index uint64, self datadir.NodeID, voters []datadir.NodeID, final bool,
) (v Verdict, others []datadir.NodeID) {
	b.mu.Lock()
	defer b.mu.Unlock()

	own, ok := b.rounds[index][self]
	if !ok {
		return Unknown, nil
	}

	votes := map[[32]byte]int{}
	pending := 0
	for _, id := range voters {
		switch r, ok := b.rounds[index][id]; {
		case ok && r.Format == own.Format:
			votes[r.Sum]++
		case !ok && !final:
			pending++
		}
	}

	var sum [32]byte
	most := 0
	for s, n := range votes {
		if n > most {
			sum, most = s, n
		}
	}

	majority := most > len(voters)/2
	for _, id := range voters {
		if r, ok := b.rounds[index][id]; ok && r.Format == own.Format && (!majority || r.Sum != sum) {
			others = append(others, id)
		}
	}

	slices.SortFunc(others, func(a, b datadir.NodeID) int { return cmp.Compare(a, b) })
	switch {
	case majority && own.Sum != sum:
		return Diverged, others
	case majority:
		return Consistent, others
	case len(votes) > 1 && most+pending <= len(voters)/2:
		return NoMajority, others
	}

	return Unknown, nil
}
