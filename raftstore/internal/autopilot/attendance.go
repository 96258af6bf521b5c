package autopilot

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// Attendance remembers which members were up before a stop or an outage began. Followers do not hear each other, and
// an outage is too late to ask, so each node keeps what its leader has reported. It is safe for concurrent use.
type Attendance struct {
	Timing

	mu      sync.Mutex
	calmAt  time.Time // when there last was a leader, and no voter was stopping
	members map[datadir.NodeID]attendee
}

type attendee struct {
	awaitedUntil time.Time // a stop or an outage that begins later does not wait for the member
	wasLearner   bool      // at calmAt, or since
}

// Observe notes the members, and the seats that a leader has reported at a time. isStopping says whether this node or
// a running voter is about to stop. Call Observe periodically while there is a leader.
func (a *Attendance) Observe(self datadir.NodeID, servers []Server, seats []Seat, at time.Time, isStopping bool) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.members == nil {
		a.members = map[datadir.NodeID]attendee{}
	}
	maps.DeleteFunc(a.members, func(id datadir.NodeID, _ attendee) bool { return !hasServer(servers, id) })

	// Voters that stop one after the other count from the first, since each may be waiting for the same standby.
	if !isStopping {
		a.calmAt = at
	}

	// To a node that has just joined or started, long silent members are new too.
	own, isEstablished := a.members[self]
	isEstablished = isEstablished && !own.wasLearner

	for _, m := range servers {
		member, isKnown := a.members[m.ID]
		member.wasLearner = !m.Voter || member.wasLearner && isStopping

		switch {
		case slices.ContainsFunc(seats, func(s Seat) bool { return s.ID == m.ID && s.Standing != UnhealthyVoter }):
			member.awaitedUntil = at.Add(a.QuorumGrace - a.StatusTTL) // a seat outlasts its node by StatusTTL
		case !isKnown && isEstablished:
			member.awaitedUntil = at.Add(a.StandbyGrace) // it can be ready before the first report lists it
		}

		a.members[m.ID] = member
	}
}

// DescribeStop counts the members for a stop that began at the given time. v need not be a leader's view.
func (a *Attendance) DescribeStop(v View, began time.Time) Stop {
	a.mu.Lock()
	defer a.mu.Unlock()

	d := (&Planner{}).newDecision(v)
	s := Stop{Stopping: v.Now.Sub(began), Members: len(v.Servers), Voters: len(d.currentVoters())}

	for _, m := range v.Servers {
		if m.ID == v.Self.ID {
			s.Votes = m.Voter
			continue
		}

		// An earlier status proves nothing: the member may have crashed just before the stop.
		last, member := v.LastStatuses[m.ID], a.members[m.ID]
		_, isRecent := d.reachable[m.ID]
		responds := isRecent && !last.ReceivedAt.Before(began)

		// A member that the leader has reported since its last status has restarted.
		awaitedUntil := last.ReceivedAt.Add(a.QuorumGrace)
		stops := last.YieldsVote && !member.awaitedUntil.After(awaitedUntil)
		stops = stops || !responds && d.hintFor(m.ID).State == Stopped || d.isGone(m.ID)

		wasHeard := last.ID != "" && awaitedUntil.After(a.calmAt) || member.awaitedUntil.After(a.calmAt)
		if m.Voter {
			s.countVoter(responds, stops, wasHeard)
		}

		// A promotion is half of a handover. Until the demotion, the quorum is larger than before.
		isStandby := !m.Voter || member.wasLearner && s.Voters > MinVoters
		mayVote := !last.Learner && !d.hintFor(m.ID).Learner
		if isStandby && mayVote && wasHeard && !stops {
			s.Standbys = append(s.Standbys, m.ID.Name())
			if !responds {
				s.SilentStandbys++
			}
		}
	}

	if s.Votes {
		s.Yielding++
	}
	return s
}

func (s *Stop) countVoter(responds, stops, wasHeard bool) {
	switch {
	case responds && stops:
		s.Yielding++
	case responds:
		s.Staying++
	case stops:
		s.Stopped++
	case wasHeard:
		s.Missed++
	}
}
