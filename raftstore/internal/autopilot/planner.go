// Package autopilot decides the next change to a cluster's members and voters, and whether a node may stop. It does no
// I/O and reads no clock.
package autopilot

import (
	"cmp"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/proof"
)

// MinVoters is the number of voters that must remain after a demotion or the removal of a dead voter.
const MinVoters = 3

// MaxLag is the number of log entries that a peer may lag and still count as caught up, beyond those that its
// distance explains: see PeerTable.AppliedBefore.
const MaxLag = 250

// Timing holds the durations that the rules use.
type Timing struct {
	Stabilization    time.Duration // how long a learner must keep up before it votes
	DeadAfter        time.Duration // silence after which a voter counts as dead; 0 for never
	LearnerTimeout   time.Duration // silence after which a learner is removed; it is added again when it returns
	RemovalWindow    time.Duration
	UnreachableAfter time.Duration // time after its status expires until a server is reported as unreachable
	StandbyGrace     time.Duration // how long a departing voter waits for a silent learner that no quorum depends on
	StatusTTL        time.Duration // how long an announcement stays valid
	OutageAfter      time.Duration // time without a leader that is more than an election
	HandoverLimit    time.Duration // how long a step of a shutdown without a deadline may take
}

// TimingFor derives the durations from the heartbeat timeout, which is 500 ms by default.
func TimingFor(heartbeat, dead time.Duration) Timing {
	return Timing{
		Stabilization: 20 * heartbeat, DeadAfter: dead, LearnerTimeout: 1200 * heartbeat,
		RemovalWindow: 20 * heartbeat, UnreachableAfter: 2 * heartbeat, StandbyGrace: 6 * heartbeat,
		StatusTTL: 4 * heartbeat, OutageAfter: 10 * heartbeat, HandoverLimit: 60 * heartbeat,
	}
}

// Server is a peer in the configuration.
type Server struct {
	ID    datadir.NodeID
	Addr  string
	Voter bool
}

// View is the input of a decision.
type View struct {
	Now       time.Time
	Term      uint64 // in which this node leads
	Self      PeerStatus
	Servers   []Server     // the newest configuration
	Statuses  []PeerStatus // recently received, sorted by ID
	Hints     map[string]Hint
	Forgotten map[datadir.NodeID]bool
	Proof     proof.Proof // zero if there is no recent one

	LastStatuses map[datadir.NodeID]PeerStatus // of the Servers, however old
}

// Kind is what a step does.
type Kind int

// The kinds of steps.
const (
	None               Kind = iota
	AddLearner              // or update a learner's address
	AddVoter                // or update a voter's address
	Demote                  // make a voter a learner
	Remove                  // from the configuration
	TransferLeadership      // to the server
)

func (k Kind) String() string {
	return [...]string{"none", "learn", "vote", "demote", "remove", "hand over"}[k]
}

// Step is one change.
type Step struct {
	Kind   Kind
	ID     datadir.NodeID
	Addr   string // for AddLearner and AddVoter
	Reason string
}

// ReachabilityChange reports that a server became unreachable, or reachable again.
type ReachabilityChange struct {
	ID          datadir.NodeID
	Unreachable bool
}

// Planner holds the state between decisions. It is not safe for concurrent use.
type Planner struct {
	Timing
	ReachabilityChanges []ReachabilityChange // found by the last call of NextStep
	NameConflicts       []NameConflict       // likewise
	HandedOver          []datadir.NodeID     // likewise: the servers that are about to stop, and may

	term           uint64
	termStart      time.Time                    // time of the term's first decision
	lastSeen       map[datadir.NodeID]time.Time // never before termStart
	unreachable    map[datadir.NodeID]bool      // servers that were reported as unreachable
	silentSince    map[datadir.NodeID]time.Time // voters that earlier leaders could not reach either
	followedAt     time.Time                    // when silentSince was last confirmed
	followedSeats  []Seat                       // as another leader announced them then
	rejectedAt     map[datadir.NodeID]time.Time // learners that have recently failed the probes
	handoverBegan  time.Time                    // zero unless a standby is awaited
	handoverVoters []Server                     // at that time
	voters         int                          // at the last decision
	shrunkAt       time.Time                    // when that number last fell
	windowEnd      time.Time                    // of the current RemovalWindow
	removalsLeft   int                          // voters that may still be removed in that window
}

// NextStep returns the change that is due, and whether another may be due soon. Only the leader calls it.
func (p *Planner) NextStep(v View) (step Step, soon bool) {
	d := p.newDecision(v)
	d.trackHandover()
	p.HandedOver = d.listHandedOver()

	for _, f := range []func() Step{
		d.planAddressUpdate, d.planNewLearner, d.planPromotion, d.planHandover,
		d.planLeaderTransfer, d.planDemotion, d.planRemoval,
	} {
		step = f()
		if step.Kind != None {
			return step, true
		}
	}

	return Step{}, d.recheckSoon
}

// FollowLeader notes which voters another leader cannot reach. Otherwise each rollout would start DeadAfter afresh.
// Call it periodically while this node does not lead.
func (p *Planner) FollowLeader(q Quorum, now time.Time) {
	if len(q.Seats) == 0 { // during an election
		return
	}

	// After a gap, the voter may have been back meanwhile.
	earlier := p.silentSince
	if now.Sub(p.followedAt) > p.Stabilization {
		earlier = nil
	}

	p.silentSince, p.followedAt = map[datadir.NodeID]time.Time{}, now
	p.followedSeats = q.Seats
	for _, f := range q.Findings {
		since, wasSilent := earlier[f.Node]
		if f.Cause == proof.Unreachable || f.Cause == proof.Unproven && wasSilent {
			p.silentSince[f.Node] = cmp.Or(since, now)
		}
	}
}

// RecordRejection lets the other learners go before one that has failed the probes. Call it after NextStep.
func (p *Planner) RecordRejection(id datadir.NodeID, now time.Time) { p.rejectedAt[id] = now }

// Removable reports whether a working majority would remain without the peer.
func Removable(v View, id datadir.NodeID) bool {
	d := (&Planner{}).newDecision(v)
	i := slices.IndexFunc(v.Servers, func(m Server) bool { return m.ID == id })
	return i < 0 || !v.Servers[i].Voter || d.hasQuorumWithout(id)
}
