package autopilot

import (
	"slices"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/proof"
)

// Standing is what a server adds to the majority. The numbers are part of the wire protocol.
type Standing uint8

// The standings. A receiver ignores a standing that it does not know.
const (
	HealthyVoter   Standing = iota + 1 // it keeps up, stays a voter, and works with each other healthy voter
	UnhealthyVoter                     // it counts towards the majority that is needed, and cannot be relied on
	Joining                            // a learner that gets a vote as soon as it is fit
	Standby                            // a learner that could take the place of a voter
	Departing                          // a learner that has said that it stops
)

// Seat is a server's standing.
type Seat struct {
	ID       datadir.NodeID
	Standing Standing
}

// maxLearnerSeats bounds each kind of learner, since the leader sends the seats to every peer.
const maxLearnerSeats = datadir.MaxVoters

// Quorum is the leader's view of the servers.
type Quorum struct {
	Seats    []Seat
	Findings []proof.Finding
}

// AssessQuorum returns the standings of all voters, and of some learners that may vote. The learner with the given ID
// is never left out for lack of room.
func AssessQuorum(v View, include datadir.NodeID) Quorum {
	d := (&Planner{}).newDecision(v)
	q := Quorum{Seats: d.listSeats(include)}
	q.ApplyProof(v.Proof)

	faults := v.Proof.Faults()
	for _, m := range d.currentVoters() {
		isExplained := slices.ContainsFunc(faults, func(f proof.Finding) bool { return f.Concerns(m.ID) })
		if doubt := d.findDoubt(m.ID); doubt != "" && !isExplained && d.leaving[m.ID] == "" {
			q.Findings = append(q.Findings, proof.Finding{Cause: doubt, Node: m.ID})
		}
	}

	for _, seat := range q.Seats {
		if d.reachable[seat.ID].Degraded && seat.Standing != Departing {
			q.Findings = append(q.Findings, proof.Finding{Cause: proof.Discovery, Node: seat.ID})
		}
	}

	q.Findings = proof.Sort(q.Findings)
	return q
}

// ApplyProof takes the findings of p, and leaves only such voters healthy as have answered and can all work together.
func (q *Quorum) ApplyProof(p proof.Proof) {
	var candidates []datadir.NodeID
	for _, seat := range q.Seats {
		if seat.Standing == HealthyVoter && p.HasReport(seat.ID) {
			candidates = append(candidates, seat.ID)
		}
	}

	healthy := p.LargestGroup(candidates)
	for i, seat := range q.Seats {
		if seat.Standing == HealthyVoter && !slices.Contains(healthy, seat.ID) {
			q.Seats[i].Standing = UnhealthyVoter
		}
	}

	q.Findings = slices.Clone(p.Findings)
}

func (d *decision) listSeats(include datadir.NodeID) []Seat {
	remaining := d.countRemainingVoters()
	fit := d.listFitLearners()

	var seats []Seat
	counts := map[Standing]int{}
	for _, m := range d.Servers {
		var standing Standing
		switch {
		case m.Voter:
			standing = d.standingOfVoter(m)
		case include == "" && d.LastStatuses[m.ID].YieldsVote:
			// Announcements pass this on to voters that have started since, which would wait for the learner.
			standing = Departing
		case !d.mayBecomeVoter(m):
			continue
		default:
			standing = d.standingOfLearner(m, remaining, fit)
		}

		counts[standing]++
		if m.Voter || m.ID == include || counts[standing] <= maxLearnerSeats {
			seats = append(seats, Seat{m.ID, standing})
		}
	}

	return seats
}

func (d *decision) standingOfVoter(m Server) Standing {
	if d.findDoubt(m.ID) == "" && d.leaving[m.ID] == "" {
		return HealthyVoter
	}
	return UnhealthyVoter
}

// findDoubt returns what speaks against a voter apart from the findings of the proof, or "".
func (d *decision) findDoubt(id datadir.NodeID) proof.Cause {
	c, alive := d.reachable[id]
	switch {
	case !alive && d.Proof.HasReport(id):
		return proof.Unreachable
	case !d.Proof.Covers(id, c.Boot):
		return proof.Unproven
	case id != d.Self.ID && c.CaughtUpSince.IsZero():
		return proof.Lagging
	}

	return ""
}

// standingOfLearner assumes that the learner will become fit, and the other learners will stay as they are.
func (d *decision) standingOfLearner(m Server, remainingVoters int, fit []Server) Standing {
	// Its namesake may have just lost its directory, and then still seems to be reachable.
	if d.isDuplicate(m.ID) {
		return Joining
	}

	candidates := len(fit)
	if !slices.Contains(fit, m) {
		candidates++
	}

	if d.needsVoter(remainingVoters, candidates) {
		return Joining
	}

	return Standby
}

// AppendSeats encodes seats.
func AppendSeats(b []byte, seats []Seat) []byte {
	b = codec.AppendUint(b, uint64(len(seats)))
	for _, seat := range seats {
		b = codec.AppendString(b, string(seat.ID))
		b = codec.AppendUint(b, uint64(seat.Standing))
	}
	return b
}

// DecodeSeats decodes what AppendSeats has encoded.
func DecodeSeats(d *codec.Decoder) (seats []Seat) {
	for range d.Count() {
		id := datadir.NodeID(d.Text())
		standing := Standing(min(d.Uint(), 255))
		seats = append(seats, Seat{id, standing})
	}
	return seats
}
