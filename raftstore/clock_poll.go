package raftstore

import (
	"maps"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
	"github.com/clusterparts/clusterparts/raftstore/internal/wallclock"
)

// clockPoll is one round of the leader's requests for the voters' clocks. It also takes those that respond too late.
type clockPoll struct {
	term      uint64
	began     time.Time
	responded wakeup

	mu       sync.Mutex
	readings wallclock.Poll
	pending  int
}

// result returns the readings so far, and how many voters have yet to respond.
func (p *clockPoll) result() (_ wallclock.Poll, pending int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return maps.Clone(p.readings), p.pending
}

func (p *clockPoll) record(id datadir.NodeID, reading wallclock.Reading, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.pending--
	if err == nil {
		p.readings[string(id)] = reading
	}
	p.responded.wakeLoop()
}

func (c *quorumClock) pollVoters() (clockReading, error) {
	voters := c.node.Voters()
	p := &clockPoll{term: c.node.raft.CurrentTerm(), began: time.Now(), responded: newWakeup()}
	p.readings, p.pending = wallclock.Poll{}, len(voters)
	for _, id := range voters {
		c.askVoter(id, p)
	}

	quorum := len(voters)/2 + 1
	readings := c.awaitReadings(p, quorum)
	if len(readings) < quorum {
		return clockReading{}, ErrNoLeader
	}

	var agreed wallclock.Poll
	if c.agreedPoll.term == p.term { // under another leader, the clocks may have agreed on another time
		agreed, _ = c.agreedPoll.result()
	}

	now := time.Now()
	bounds, verdict := wallclock.Decide(readings, agreed, quorum, now)
	if verdict == wallclock.Agreed {
		c.agreedPoll = p
	}
	return clockReading{Bounds: bounds, Sent: now, Received: now, isDisputed: verdict == wallclock.Disputed}, nil
}

func (c *quorumClock) askVoter(id datadir.NodeID, p *clockPoll) {
	if id == c.node.id {
		p.record(id, c.readOwnClock(), nil)
		return
	}

	sent := time.Now()
	c.node.rpc.ClientFor(id).Call(rpc.KindClock, nil, func(response []byte, err error) {
		var reading wallclock.Reading
		if err == nil {
			reading, err = wallclock.DecodeResponse(response, sent, time.Now())
		}
		p.record(id, reading, err)

		if err == nil { // here, because the poll does not wait for the slower voters
			c.node.skew.recordReading(skewSource{voter: id}, reading, c.node.cfg.Now)
		}
	})
}

// countSilentVoters returns the number of voters that have owed a response for a heartbeat timeout.
func (c *quorumClock) countSilentVoters(latest *clockPoll) int {
	_, pending := c.oldestPoll.result()
	if pending == 0 {
		c.oldestPoll = latest
	}
	if time.Since(c.oldestPoll.began) < c.node.cfg.HeartbeatTimeout {
		return 0
	}
	return pending
}

// awaitReadings waits for a quorum. It waits for the other voters only as long as the readings are uncertain, since
// that is all that more readings could gain, and not for silent voters, which would delay every write with a TTL.
func (c *quorumClock) awaitReadings(p *clockPoll, quorum int) wallclock.Poll {
	timeout := time.NewTimer(c.node.rpcTimeout())
	defer timeout.Stop()

	for {
		readings, pending := p.result()
		if pending == 0 || len(readings) >= quorum && pending <= c.countSilentVoters(p) {
			return readings
		}
		if len(readings) >= quorum {
			bounds, _ := wallclock.Decide(readings, nil, quorum, time.Now())
			timeout.Reset(wallclock.Until(bounds.Earliest, bounds.Latest, c.node.cfg.HeartbeatTimeout))
		}

		select {
		case <-p.responded:
		case <-timeout.C:
			return readings
		case <-c.life.stopping:
			return nil
		}
	}
}
