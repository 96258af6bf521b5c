package raftstore

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
	"github.com/clusterparts/clusterparts/raftstore/internal/wallclock"
)

// quorumClock tells the time of day by a quorum of the voters, for the TTLs of keys. The leader polls the voters, and
// the other nodes ask the leader. A reading is carried forward by the monotonic clock, so few calls wait for one.
type quorumClock struct {
	node    *raftNode
	life    *lifecycle
	updated wakeup // signals a new reading

	last atomic.Value // a *clockReading

	// Only the running fetch uses this.
	uncertainty time.Duration // of the last reading

	mu         sync.Mutex
	isFetching bool
	waiting    []func(*clockReading) // for the running fetch; they get nil if it fails
}

// clockReading is immutable.
type clockReading struct {
	wallclock.Reading
	own wallclock.Reading // of this node's clock alone
}

const (
	// maxClockStep is how far this node's clock may leave its monotonic clock before a reading is dropped. The clock
	// has then been corrected, or the machine was suspended.
	maxClockStep = 10 * time.Millisecond
)

func (c *quorumClock) readOwnClock() wallclock.Reading {
	before := time.Now()
	bounds := wallclock.Of(c.node.cfg.Now())
	return wallclock.Reading{Bounds: bounds, Sent: before, Received: time.Now()}
}

// estimate returns the time by the last reading, and that reading's age. It returns false if there is no valid reading.
func (c *quorumClock) estimate() (_ wallclock.Bounds, age time.Duration, ok bool) {
	last, _ := c.last.Load().(*clockReading)
	if last == nil {
		return wallclock.Bounds{}, 0, false
	}

	own := c.readOwnClock()
	now := own.Received
	return last.At(now), now.Sub(last.Received), !areApart(own.At(now), last.own.At(now), maxClockStep)
}

func areApart(a, b wallclock.Bounds, gap time.Duration) bool {
	return wallclock.Add(a.Latest, gap) < b.Earliest || wallclock.Add(b.Latest, gap) < a.Earliest
}

// read returns the time by a recent reading. Errors: ctx's error joined with ErrNoLeader, or the reason why the store
// stopped.
func (c *quorumClock) read(ctx context.Context) (wallclock.Bounds, error) {
	for {
		now, age, ok := c.estimate()
		if ok && age <= 2*c.node.cfg.HeartbeatTimeout {
			if age > c.node.cfg.HeartbeatTimeout/2 { // so that a steady stream of calls never waits
				c.fetch(nil)
			}
			return now, nil
		}

		if !c.awaitFetch(ctx) {
			if err := c.node.pauseForLeader(ctx); err != nil {
				return wallclock.Bounds{}, err
			}
		}
	}
}

// readForTTL is read for the start of a TTL. It does not reuse a reading that is behind this node's clock: if the other
// clocks have been corrected since, the key would expire early.
func (c *quorumClock) readForTTL(ctx context.Context) (wallclock.Bounds, error) {
	now, err := c.read(ctx)
	if err != nil || wallclock.Of(c.node.cfg.Now()).Earliest <= wallclock.Add(now.Latest, maxClockSkew) {
		return now, err
	}

	c.awaitFetch(ctx)
	return c.read(ctx)
}

// awaitFetch reports whether it has got a new reading.
func (c *quorumClock) awaitFetch(ctx context.Context) bool {
	fetched := make(chan bool, 1)
	c.fetch(func(r *clockReading) { fetched <- r != nil })

	select {
	case ok := <-fetched:
		return ok
	case <-ctx.Done():
	case <-c.life.stopping:
	}
	return false
}

// fetch gets a new reading in the background, unless that is under way. then may be nil, and must not block.
func (c *quorumClock) fetch(then func(*clockReading)) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if then != nil {
		c.waiting = append(c.waiting, then)
	}
	if !c.isFetching {
		c.isFetching = c.life.goUnlessStopping(c.runFetch)
	}
}

func (c *quorumClock) runFetch() {
	var result *clockReading
	own := c.readOwnClock()
	if reading, err := c.takeReading(); err == nil {
		result = &clockReading{reading, own}
		c.last.Store(result)
		c.updated.wakeLoop()
	}

	c.mu.Lock()
	waiting := c.waiting
	c.waiting, c.isFetching = nil, false
	c.mu.Unlock()

	for _, then := range waiting {
		then(result)
	}
}

// takeReading asks a second time if a reading is far less certain than the last one. Otherwise a message that was held
// up would extend all TTLs that start by that reading.
func (c *quorumClock) takeReading() (wallclock.Reading, error) {
	reading, err := c.askCluster()
	if err == nil && reading.Uncertainty() > 2*c.uncertainty+c.node.cfg.HeartbeatTimeout/10 {
		reading, err = c.askCluster()
	}

	if err == nil {
		c.uncertainty = reading.Uncertainty()
	}
	return reading, err
}

func (c *quorumClock) askCluster() (wallclock.Reading, error) {
	if _, isSelf := c.node.Leader(); isSelf {
		return c.pollVoters()
	}

	sent := time.Now()
	response, err := c.node.askLeader(c.life.ctx, rpc.KindQuorumClock)
	if err != nil {
		return wallclock.Reading{}, err
	}
	return wallclock.DecodeResponse(response, sent, time.Now())
}

func (c *quorumClock) handleClock(reply rpc.ReplyFunc) {
	reply(rpc.OK, wallclock.EncodeResponse(c.readOwnClock().Bounds, 0))
}

func (c *quorumClock) handleQuorumClock(reply rpc.ReplyFunc) {
	if _, isSelf := c.node.Leader(); !isSelf {
		reply(rpc.NotLeader, nil)
		return
	}

	arrived := time.Now()
	c.fetch(func(r *clockReading) {
		if r == nil {
			reply(rpc.NotLeader, nil)
			return
		}

		now := time.Now()
		reply(rpc.OK, wallclock.EncodeResponse(r.At(now), now.Sub(arrived)))
	})
}

// voterClock is one voter's response to a poll.
type voterClock struct {
	id      datadir.NodeID
	reading wallclock.Reading
	err     error
}

func (c *quorumClock) pollVoters() (wallclock.Reading, error) {
	voters := c.node.Voters()
	responses := make(chan voterClock, len(voters))
	for _, id := range voters {
		c.askVoter(id, responses)
	}

	quorum := len(voters)/2 + 1
	readings := c.collectReadings(responses, len(voters), quorum)
	if len(readings) < quorum {
		return wallclock.Reading{}, ErrNoLeader
	}

	now := time.Now()
	return wallclock.Reading{Bounds: wallclock.Combine(readings, quorum, now), Sent: now, Received: now}, nil
}

func (c *quorumClock) askVoter(id datadir.NodeID, responses chan<- voterClock) {
	if id == c.node.id {
		responses <- voterClock{id: id, reading: c.readOwnClock()}
		return
	}

	sent := time.Now()
	c.node.rpc.ClientFor(id).Call(rpc.KindClock, nil, func(response []byte, err error) {
		var reading wallclock.Reading
		if err == nil {
			reading, err = wallclock.DecodeResponse(response, sent, time.Now())
		}
		responses <- voterClock{id, reading, err}

		if err == nil { // here, because the poll does not wait for the slower voters
			c.node.skew.recordReading(skewSource{voter: id}, reading, c.node.cfg.Now)
		}
	})
}

// collectReadings waits for a quorum. It waits for the other voters only as long as the readings are uncertain, since
// that is all that more readings could gain.
func (c *quorumClock) collectReadings(responses <-chan voterClock, voters, quorum int) (readings []wallclock.Reading) {
	timeout := time.NewTimer(c.node.rpcTimeout())
	defer timeout.Stop()

	for range voters {
		select {
		case got := <-responses:
			if got.err != nil {
				continue
			}
			readings = append(readings, got.reading)
		case <-timeout.C:
			return readings
		case <-c.life.stopping:
			return nil
		}

		if len(readings) >= quorum {
			bounds := wallclock.Combine(readings, quorum, time.Now())
			timeout.Reset(wallclock.Until(bounds.Earliest, bounds.Latest, c.node.cfg.HeartbeatTimeout))
		}
	}
	return readings
}
