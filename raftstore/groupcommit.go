package raftstore

import (
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/logstore"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/internal/proposals"
)

// mergeInterval is the number of batches after which one waits for callers that may not come back.
const mergeInterval = 8

// groupCommitter passes the groups of all nodes to Raft, in batches. Only runAppendLoop uses it.
//
// Left alone, Raft fixes a batch while the one before is still being written, and gives the first caller that returns a
// sync of its own. A call then takes three syncs. So on a slow disk the next batch stays open until the last one is
// applied, and then until that batch's callers are back, for at most half a sync. A single caller never waits for that.
type groupCommitter struct {
	*proposer
	timer *time.Timer

	batch      []proposals.Group
	bytes, ops int    // in batch
	lastIndex  uint64 // at which the last batch ends, unless Raft has dropped entries
	submitted  uint64 // batches
}

// runAppendLoop packs the queued groups into log entries and passes them to Raft. It ignores Raft's futures, some of
// which never complete after a shutdown; outcomes come from the state machine.
func (p *proposer) runAppendLoop() {
	c := groupCommitter{proposer: p, timer: time.NewTimer(0)}
	defer c.timer.Stop()

	for {
		if len(c.batch) == 0 {
			select {
			case group := <-p.groups:
				c.add(group)
			case <-p.life.stopping:
				return
			}
		}

		ops := c.submitBatch()
		sync := p.node.logs.SyncTime()
		if sync < logstore.SlowSync { // each node gathers its own calls then: see proposals.Queue
			continue
		}

		c.gatherDuringCommit()
		if c.expectsCallersBack(ops) {
			c.gatherCallers(c.ops+ops-ops/8, sync/2) // the stragglers are not worth the others' time
		}
	}
}

// expectsCallersBack judges by the calls that have come while a batch of so many operations was committed. If they are
// many, callers do not wait for each other's results, and a wait would only leave the disk idle. They may also be two
// cohorts that take turns, which a single wait merges.
func (c *groupCommitter) expectsCallersBack(ops int) bool {
	return c.ops <= ops/4 || c.submitted%mergeInterval == 0
}

func (c *groupCommitter) add(group proposals.Group) {
	c.batch = append(c.batch, group)
	c.bytes += len(group.Bytes)
	c.ops += mvcc.CountOps(group.Bytes)
}

// arrivals returns the source of further groups, or nil if the batch has as much as Raft writes at once.
func (c *groupCommitter) arrivals() <-chan proposals.Group {
	if c.bytes >= maxAppendEntries*proposals.MaxGroupBytes {
		return nil
	}
	return c.groups
}

// submitBatch returns the number of operations that it has passed to Raft.
func (c *groupCommitter) submitBatch() (ops int) {
	for len(c.arrivals()) > 0 {
		c.add(<-c.groups)
	}

	// Raft syncs the entries that it finds waiting together. So all are built before it gets the first.
	entries := proposals.BuildEntries(c.node.fsm.View().Version, c.batch)
	c.lastIndex = c.node.raft.LastIndex() + uint64(len(entries))
	for _, entry := range entries {
		c.node.raft.Apply(entry, 0)
	}
	c.proposed.Add(uint64(len(entries)))

	c.submitted++
	ops = c.ops
	clear(c.batch)
	c.batch, c.bytes, c.ops = c.batch[:0], 0, 0
	return ops
}

// gatherDuringCommit returns when the last batch is applied. It gives up after a while, since Raft drops the
// entries of a leader that has been deposed.
func (c *groupCommitter) gatherDuringCommit() {
	c.timer.Reset(c.node.rpcTimeout())
	for c.node.fsm.View().Applied < c.lastIndex && c.node.leadership.Load().self {
		select {
		case group := <-c.arrivals():
			c.add(group)
		case <-c.node.fsm.BatchSignal:
		case <-c.timer.C:
			return
		case <-c.life.stopping:
			return
		}
	}
}

// gatherCallers returns when the batch has so many operations or is full, or after patience.
func (c *groupCommitter) gatherCallers(ops int, patience time.Duration) {
	c.timer.Reset(patience)
	defer c.timer.Stop()

	for c.ops < ops && c.arrivals() != nil {
		select {
		case group := <-c.groups:
			c.add(group)
		case <-c.timer.C:
			return
		case <-c.life.stopping:
			return
		}
	}
}
