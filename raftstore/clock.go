package raftstore

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
	"github.com/clusterparts/clusterparts/raftstore/internal/wallclock"
)

// quorumClock tells the time of day by a quorum of the voters, for the TTLs of keys. The leader polls the voters, and
// the other nodes ask the leader. A reading is carried forward by the monotonic clock, so few reads wait for one.
type quorumClock struct {
	node    *raftNode
	life    *lifecycle
	updated wakeup // signals a new reading

	last      atomic.Pointer[clockReading]
	ttlWrites atomic.Int64 // since the last fetch began

	// Only the running fetch uses these.
	uncertainty time.Duration // of the last reading
	agreedPoll  *clockPoll    // the last one whose clocks have agreed
	oldestPoll  *clockPoll    // the oldest that may lack responses

	mu         sync.Mutex
	isFetching bool
	waiting    []func(*clockReading) // for the next fetch
}

// clockReading is immutable.
type clockReading struct {
	wallclock.Reading
	own wallclock.Reading // of this node's clock alone

	// isDisputed means that the voters' clocks disagree, and that nothing tells which is right. The bounds span all.
	isDisputed bool
	// isBusy means that at least busyTTLWrites writes have started a TTL between the previous fetch and this one.
	isBusy bool
}

const (
	// maxClockStep is how far this node's clock may leave its monotonic clock before a reading is dropped. The clock
	// has then been corrected, or the machine was suspended.
	maxClockStep = 10 * time.Millisecond

	// A busy node reuses a reading for TTLs, for maxBusyReuse. To wait for a new one would halve its throughput.
	busyTTLWrites = 8
	maxBusyReuse  = 50 * time.Millisecond
)

func (c *quorumClock) readOwnClock() wallclock.Reading {
	before := time.Now()
	bounds := wallclock.Of(c.node.cfg.Now())
	return wallclock.Reading{Bounds: bounds, Sent: before, Received: time.Now()}
}

// estimate returns the time by the last reading, and that reading's age. It returns false if there is no valid reading.
func (c *quorumClock) estimate() (_ wallclock.Bounds, age time.Duration, ok bool) {
	last := c.last.Load()
	if last == nil {
		return wallclock.Bounds{}, 0, false
	}
	return last.At(time.Now()), time.Since(last.Received), c.isValid(last)
}

// isValid reports whether there is a reading, and this node's clock has not stepped since.
func (c *quorumClock) isValid(r *clockReading) bool {
	own := c.readOwnClock()
	return r != nil && !wallclock.AreApart(own.At(own.Received), r.own.At(own.Received), maxClockStep)
}

// recentReading returns a valid one that is not older than maxAge, or nil. It renews that reading in time, so that a
// steady stream of calls never waits.
func (c *quorumClock) recentReading(maxAge time.Duration) *clockReading {
	last := c.last.Load()
	if !c.isValid(last) || time.Since(last.Received) > maxAge {
		return nil
	}

	if time.Since(last.Received) > maxAge/2 {
		c.fetch(nil)
	}
	return last
}

// read returns the time by a recent reading. Errors: those of freshReading.
func (c *quorumClock) read(ctx context.Context) (_ wallclock.Bounds, err error) {
	reading := c.recentReading(2 * c.node.cfg.HeartbeatTimeout)
	if reading == nil {
		reading, err = c.freshReading(ctx)
	}
	if err != nil {
		return wallclock.Bounds{}, err
	}
	return reading.At(time.Now()), nil
}

// readForTTL returns the time from which a TTL counts: the later one, if the clocks are in dispute. It waits for a new
// reading unless the node is busy: if the other clocks have been corrected since the last one, which this node cannot
// see, the key would expire early. Errors: ErrClockSkew, and those of freshReading.
func (c *quorumClock) readForTTL(ctx context.Context, ttl time.Duration) (mvcc.Time, error) {
	began := time.Now()
	c.ttlWrites.Add(1)

	last := c.last.Load()
	if last != nil && last.isBusy && last.suits(ttl) && c.recentReading(maxBusyReuse) == last {
		return last.At(time.Now()).Latest, nil
	}

	reading, err := c.freshReading(ctx)
	if err != nil {
		return 0, err
	}
	if !reading.suits(ttl) {
		return 0, ErrClockSkew
	}

	// A reading that only confirms the time does not prolong the TTL by its round trips.
	now := time.Now()
	start := reading.At(now).Latest
	if c.isValid(last) && began.Sub(last.Received) <= 2*c.node.cfg.HeartbeatTimeout {
		start -= min(start, mvcc.Time(now.Sub(began)/time.Microsecond))
	}
	return start, nil
}

// suits reports whether a dispute is at most a tenth of a TTL. The round trips of the fetch are no part of it.
func (r *clockReading) suits(ttl time.Duration) bool {
	width := wallclock.Until(r.Earliest, r.Latest, math.MaxInt64)
	return !r.isDisputed || width-2*r.Received.Sub(r.own.Sent)-time.Millisecond <= ttl/10
}

// freshReading returns one that has begun after the call. Errors: ctx's error joined with ErrNoLeader, or the reason
// why the store stopped.
func (c *quorumClock) freshReading(ctx context.Context) (*clockReading, error) {
	for {
		fetched := make(chan *clockReading, 1)
		c.fetch(func(r *clockReading) { fetched <- r })

		select {
		case reading := <-fetched:
			if reading != nil {
				return reading, nil
			}
		case <-ctx.Done():
		case <-c.life.stopping:
		}

		if err := c.node.pauseForLeader(ctx); err != nil {
			return nil, err
		}
	}
}

// fetch gets a new reading in the background, unless that is under way. then, unless it is nil, gets a reading that
// begins after the call, or nil if that fails. It must not block.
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
	c.mu.Lock()
	waiting := c.waiting
	c.waiting = nil
	c.mu.Unlock()

	own, isBusy := c.readOwnClock(), c.ttlWrites.Swap(0) >= busyTTLWrites
	result := c.takeReading()
	if result != nil {
		result.own, result.isBusy = own, isBusy
		c.last.Store(result)
		c.updated.wakeLoop()
	}

	c.mu.Lock()
	c.isFetching = len(c.waiting) > 0 && c.life.goUnlessStopping(c.runFetch)
	c.mu.Unlock()

	for _, then := range waiting {
		then(result)
	}
}

// takeReading asks a second time if a reading is far less certain than the last one. Otherwise a message that was held
// up would extend all TTLs that start by that reading. It returns nil if it fails.
func (c *quorumClock) takeReading() *clockReading {
	reading, err := c.askCluster()
	if err == nil && reading.Uncertainty() > 2*c.uncertainty+c.node.cfg.HeartbeatTimeout/10 {
		reading, err = c.askCluster()
	}
	if err != nil {
		return nil
	}

	c.uncertainty = reading.Uncertainty()
	return &reading
}

func (c *quorumClock) askCluster() (clockReading, error) {
	if _, isSelf := c.node.Leader(); isSelf {
		return c.pollVoters()
	}

	// The byte asks for the mark of a dispute, which a leader may otherwise leave out.
	sent := time.Now()
	response, err := c.node.askLeader(c.life.ctx, rpc.KindQuorumClock, []byte{1})
	if err != nil {
		return clockReading{}, err
	}

	response, isDisputed := wallclock.CutDisputed(response)
	reading, err := wallclock.DecodeResponse(response, sent, time.Now())
	return clockReading{Reading: reading, isDisputed: isDisputed}, err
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
		response := wallclock.EncodeResponse(r.At(now), now.Sub(arrived))
		if r.isDisputed {
			response = wallclock.MarkDisputed(response)
		}
		reply(rpc.OK, response)
	})
}
