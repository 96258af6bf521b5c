package raftstore

import (
	"context"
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

	last      atomic.Value // a *clockReading
	ttlWrites atomic.Int64 // since the last fetch began

	// Only the running fetch uses these.
	uncertainty time.Duration   // of the last reading
	agreement   *clockAgreement // the last one, or nil
	oldestPoll  *clockPoll      // the oldest that may lack responses, or nil

	mu          sync.Mutex
	isFetching  bool
	waiting     []func(*clockReading) // for the running fetch; they get nil if it fails
	waitingNext []func(*clockReading) // the same for the fetch after it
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
	last, _ := c.last.Load().(*clockReading)
	if last == nil {
		return wallclock.Bounds{}, 0, false
	}

	own := c.readOwnClock()
	now := own.Received
	return last.At(now), now.Sub(last.Received), !last.hasOwnClockStepped(own)
}

func (r *clockReading) hasOwnClockStepped(own wallclock.Reading) bool {
	return areApart(own.At(own.Received), r.own.At(own.Received), maxClockStep)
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

		if c.awaitReading(ctx, c.fetch) == nil {
			if err := c.node.pauseForLeader(ctx); err != nil {
				return wallclock.Bounds{}, err
			}
		}
	}
}

// readForTTL returns the time from which a TTL counts. It waits for a new reading unless the node is busy: if the other
// clocks have been corrected since the last one, which this node cannot see, the key would expire early. Errors:
// ErrClockSkew, and the errors of read.
func (c *quorumClock) readForTTL(ctx context.Context) (mvcc.Time, error) {
	began := time.Now()
	c.ttlWrites.Add(1)
	if last := c.reusableReading(); last != nil {
		return last.At(time.Now()).Latest, nil
	}

	_, age, ok := c.estimate()
	knewTime := ok && age <= 2*c.node.cfg.HeartbeatTimeout

	reading := c.awaitReading(ctx, c.fetchFresh)
	for reading == nil {
		if err := c.node.pauseForLeader(ctx); err != nil {
			return 0, err
		}
		reading = c.awaitReading(ctx, c.fetchFresh)
	}
	if reading.isDisputed {
		return 0, ErrClockSkew
	}

	// A reading that only confirms the time does not prolong the TTL by its round trips.
	now := time.Now()
	start := reading.At(now).Latest
	if knewTime {
		start -= min(start, mvcc.Time(now.Sub(began)/time.Microsecond))
	}
	return start, nil
}

// reusableReading returns nil unless a busy node has taken a reading just now. It renews that reading in time.
func (c *quorumClock) reusableReading() *clockReading {
	last, _ := c.last.Load().(*clockReading)
	if last == nil || !last.isBusy || last.isDisputed {
		return nil
	}

	own := c.readOwnClock()
	age := own.Received.Sub(last.own.Sent)
	if age > maxBusyReuse || last.hasOwnClockStepped(own) {
		return nil
	}

	if age > maxBusyReuse/2 {
		c.fetch(nil)
	}
	return last
}

// awaitReading returns nil if it has got no reading from fetch.
func (c *quorumClock) awaitReading(ctx context.Context, fetch func(then func(*clockReading))) *clockReading {
	fetched := make(chan *clockReading, 1)
	fetch(func(r *clockReading) { fetched <- r })

	select {
	case reading := <-fetched:
		return reading
	case <-ctx.Done():
	case <-c.life.stopping:
	}
	return nil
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

// fetchFresh is fetch for a reading that begins after the call. Concurrent callers share one.
func (c *quorumClock) fetchFresh(then func(*clockReading)) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.waitingNext = append(c.waitingNext, then)
	if !c.isFetching {
		c.isFetching = c.life.goUnlessStopping(c.runFetch)
	}
}

func (c *quorumClock) runFetch() {
	c.mu.Lock()
	c.waiting, c.waitingNext = append(c.waiting, c.waitingNext...), nil
	c.mu.Unlock()

	own, isBusy := c.readOwnClock(), c.ttlWrites.Swap(0) >= busyTTLWrites
	result := c.takeReading()
	if result != nil {
		result.own, result.isBusy = own, isBusy
		c.last.Store(result)
		c.updated.wakeLoop()
	}

	c.mu.Lock()
	waiting := c.waiting
	c.waiting, c.isFetching = nil, false
	if len(c.waitingNext) > 0 {
		c.isFetching = c.life.goUnlessStopping(c.runFetch)
	}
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
	c.fetchFresh(func(r *clockReading) {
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
