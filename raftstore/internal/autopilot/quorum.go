package autopilot

import (
	"slices"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// Standing is what a server adds to the majority. The numbers are part of the wire protocol.
type Standing uint8

// The standings. A receiver ignores a standing that it does not know.
const (
	HealthyVoter   Standing = iota + 1 // it is reachable, keeps up, and stays a voter
	UnhealthyVoter                     // it counts towards the majority that is needed, and cannot be relied on
	Joining                            // a learner that gets a vote as soon as it is fit
	Standby                            // a learner that could take the place of a voter
)

// Seat is a server's standing.
type Seat struct {
	ID       datadir.NodeID
	Standing Standing
}

// maxLearnerSeats bounds each kind of learner, since the leader sends the seats to every peer.
const maxLearnerSeats = datadir.MaxVoters

// Seats returns the standings of all voters, and of some learners that may vote. The learner with the given ID is never
// left out for lack of room.
func Seats(v View, include datadir.NodeID) []Seat {
	d := (&Planner{}).newDecision(v)
	remaining := d.countRemainingVoters()
	fit := d.listFitLearners()

	var seats []Seat
	counts := map[Standing]int{}
	for _, m := range v.Servers {
		var standing Standing
		switch {
		case m.Voter:
			standing = d.standingOfVoter(m)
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
	c, alive := d.reachable[m.ID]
	keepsUp := m.ID == d.Self.ID || !c.CaughtUpSince.IsZero()
	if alive && keepsUp && d.leaving[m.ID] == "" {
		return HealthyVoter
	}
	return UnhealthyVoter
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
