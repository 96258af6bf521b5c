package raftstore

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
	"github.com/clusterparts/clusterparts/raftstore/internal/wallclock"
)

// voterClock is one voter's response to a poll.
type voterClock struct {
	id      datadir.NodeID
	reading wallclock.Reading
	err     error
}

// clockPoll is one round of the leader's requests for the voters' clocks.
type clockPoll struct {
	term           uint64
	began          time.Time
	voters, quorum int
	responses      chan voterClock // has capacity for all, since some arrive after the poll has been evaluated
	pending        atomic.Int32    // responses that have not arrived

	// The responses that have been taken from the channel, without the failures. ids[i] has sent readings[i].
	ids      []datadir.NodeID
	readings []wallclock.Reading
}

func (p *clockPoll) record(got voterClock) {
	if got.err == nil {
		p.ids, p.readings = append(p.ids, got.id), append(p.readings, got.reading)
	}
}

// clockAgreement is a time that a quorum of the clocks has shown.
type clockAgreement struct {
	wallclock.Reading
	poll *clockPoll
}

func (a *clockAgreement) matches(r wallclock.Reading, now time.Time) bool {
	return !areApart(a.At(now), r.At(now), maxClockSkew)
}

func (a *clockAgreement) hasQuorum(now time.Time) bool {
	matching := 0
	for _, r := range a.poll.readings {
		if a.matches(r, now) {
			matching++
		}
	}
	return matching >= a.poll.quorum
}

// hasOutvoted also counts the responses that came too late for the poll.
func (a *clockAgreement) hasOutvoted(id datadir.NodeID) bool {
	for len(a.poll.responses) > 0 {
		a.poll.record(<-a.poll.responses)
	}

	i := slices.Index(a.poll.ids, id)
	return i >= 0 && !a.matches(a.poll.readings[i], time.Now())
}

// settle returns the time by the agreement, for a poll whose readings disagree. It returns false if it cannot tell.
func (a *clockAgreement) settle(p *clockPoll, now time.Time) (_ wallclock.Bounds, ok bool) {
	// Under another leader, the clocks may have agreed on another time.
	if a == nil || a.poll.term != p.term {
		return wallclock.Bounds{}, false
	}

	bounds := a.At(now)
	for i, r := range p.readings {
		switch {
		case a.matches(r, now): // it widens the bounds, so that a drift of the monotonic clock shortens no TTL
			b := r.At(now)
			bounds.Earliest, bounds.Latest = min(bounds.Earliest, b.Earliest), max(bounds.Latest, b.Latest)
			ok = true
		case !a.hasOutvoted(p.ids[i]): // this clock may have been corrected, and the agreement be wrong
			return wallclock.Bounds{}, false
		}
	}
	return bounds, ok
}

func (c *quorumClock) pollVoters() (clockReading, error) {
	p := c.startPoll()
	c.collectReadings(p)
	if len(p.readings) < p.quorum {
		return clockReading{}, ErrNoLeader
	}

	now := time.Now()
	combined := wallclock.Reading{Bounds: wallclock.Combine(p.readings, p.quorum, now), Sent: now, Received: now}
	if !wallclock.Disagree(p.readings, p.quorum, now, maxClockSkew) {
		c.agreement = &clockAgreement{combined, p}
		if !c.agreement.hasQuorum(now) { // the median of clocks that all differ outvotes none
			c.agreement = nil
		}
		return clockReading{Reading: combined}, nil
	}

	settled, isSettled := c.agreement.settle(p, now)
	if isSettled {
		combined.Bounds = settled
	}
	return clockReading{Reading: combined, isDisputed: !isSettled}, nil
}

func (c *quorumClock) startPoll() *clockPoll {
	voters := c.node.Voters()
	p := &clockPoll{
		term:      c.node.raft.CurrentTerm(),
		began:     time.Now(),
		voters:    len(voters),
		quorum:    len(voters)/2 + 1,
		responses: make(chan voterClock, len(voters)),
	}
	for _, id := range voters {
		c.askVoter(id, p)
	}

	if c.oldestPoll == nil || c.oldestPoll.pending.Load() == 0 {
		c.oldestPoll = p
	}
	return p
}

func (c *quorumClock) askVoter(id datadir.NodeID, p *clockPoll) {
	if id == c.node.id {
		p.responses <- voterClock{id: id, reading: c.readOwnClock()}
		return
	}

	p.pending.Add(1)
	sent := time.Now()
	c.node.rpc.ClientFor(id).Call(rpc.KindClock, nil, func(response []byte, err error) {
		var reading wallclock.Reading
		if err == nil {
			reading, err = wallclock.DecodeResponse(response, sent, time.Now())
		}
		p.pending.Add(-1)
		p.responses <- voterClock{id, reading, err}

		if err == nil { // here, because the poll does not wait for the slower voters
			c.node.skew.recordReading(skewSource{voter: id}, reading, c.node.cfg.Now)
		}
	})
}

// countSilentVoters returns the number of voters that have owed a response for a heartbeat timeout.
func (c *quorumClock) countSilentVoters() int {
	if time.Since(c.oldestPoll.began) < c.node.cfg.HeartbeatTimeout {
		return 0
	}
	return int(c.oldestPoll.pending.Load())
}

// collectReadings waits for a quorum. It waits for the other voters only as long as the readings are uncertain, since
// that is all that more readings could gain, and not for silent voters, which would delay every write with a TTL.
func (c *quorumClock) collectReadings(p *clockPoll) {
	timeout := time.NewTimer(c.node.rpcTimeout())
	defer timeout.Stop()

	for left := p.voters - 1; left >= 0; left-- {
		select {
		case got := <-p.responses:
			p.record(got)
		case <-timeout.C:
			return
		case <-c.life.stopping:
			return
		}

		if len(p.readings) < p.quorum {
			continue
		}
		if left <= c.countSilentVoters() {
			return
		}

		bounds := wallclock.Combine(p.readings, p.quorum, time.Now())
		timeout.Reset(wallclock.Until(bounds.Earliest, bounds.Latest, c.node.cfg.HeartbeatTimeout))
	}
}
