package autopilot

import (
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

// attendee says until when a stop or an outage may begin, and still wait for a member in each of the two roles.
type attendee struct {
	isVoter                  bool
	voterUntil, standbyUntil time.Time
}

// Observe notes the members, and the seats that a leader has reported at a time. isStopping says whether this node or
// a running voter is about to stop. Call Observe periodically while there is a leader.
func (a *Attendance) Observe(self datadir.NodeID, servers []Server, seats []Seat, at time.Time, isStopping bool) {
	a.mu.Lock()
	defer a.mu.Unlock()

	// Voters that stop one after the other count from the first, since each may be waiting for the same standby.
	if !isStopping {
		a.calmAt = at
	}

	// To a node that has just joined or started, long silent members are new too.
	isEstablished := a.members[self].isVoter
	until := at.Add(a.QuorumGrace - a.StatusTTL) // a seat outlasts its node by StatusTTL

	members := make(map[datadir.NodeID]attendee, len(servers))
	for _, m := range servers {
		member, isKnown := a.members[m.ID]
		member.isVoter = m.Voter

		switch {
		case slices.Contains(seats, Seat{m.ID, HealthyVoter}):
			member.voterUntil = until
		case m.Voter:
			// The seats may be older than its promotion.
		case slices.Contains(seats, Seat{m.ID, Standby}), slices.Contains(seats, Seat{m.ID, Joining}):
			member.voterUntil, member.standbyUntil = time.Time{}, until
		case !isKnown && isEstablished:
			member.standbyUntil = at.Add(a.StandbyGrace) // it can be ready before the first report lists it
		}

		// A promotion during a stop is only half of a handover. Until the demotion, the quorum is larger than before.
		if m.Voter && !isStopping {
			member.standbyUntil = time.Time{}
		}

		members[m.ID] = member
	}

	a.members = members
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
		heardUntil := last.ReceivedAt.Add(a.QuorumGrace)
		hasRestarted := member.voterUntil.After(heardUntil) || member.standbyUntil.After(heardUntil)

		// A restart voids what a member has said. A hint that it has stopped may be outdated, so a response wins.
		stops := last.YieldsVote && !hasRestarted || !responds && d.hintFor(m.ID).State == Stopped || d.isGone(m.ID)

		wasHeard := last.ID != "" && heardUntil.After(a.calmAt)
		isStandby := member.standbyUntil.After(a.calmAt)
		if m.Voter {
			s.countVoter(responds, stops, wasHeard || member.voterUntil.After(a.calmAt))
			isStandby = isStandby && s.Voters != MinVoters // three voters are the end of a handover
		} else {
			// A silent learner that was last known as a voter has been demoted, as happens when a node stops.
			isStandby = isStandby || responds || wasHeard && member.voterUntil.IsZero()
			s.HasUnknownLearner = s.HasUnknownLearner || a.calmAt.IsZero() && last.ID == ""
		}

		switch {
		case stops || last.Learner || d.hintFor(m.ID).Learner:
			// It will take no vote, however recently it was a standby.
		case isStandby:
			s.Standbys = append(s.Standbys, m.ID.Name())

			// When an outage ends, the standbys may respond a moment before the voters.
			if !responds || last.CaughtUpSince.IsZero() || v.Now.Sub(last.CaughtUpSince) < a.OutageAfter {
				s.SilentStandbys++
			}
		case !m.Voter && !member.standbyUntil.IsZero():
			// It was silent long before the stop or the outage, so it is worth a warning but no wait.
			s.DeadStandbys = append(s.DeadStandbys, m.ID.Name())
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
