package leader

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/watch"
)

// census has what the fate of one node depends on of all the others. It is safe for concurrent use.
type census struct {
	reached  watch.Revision
	recovery *recovery

	mu      sync.Mutex
	nodes   map[string]countedNode
	total   tally
	zones   map[string]tally
	outages map[string]time.Time // by zone: since when most of it is down
	servers map[string]state.NodeState
}

type countedNode struct {
	zone     string
	state    state.NodeState
	session  uint64
	runsPods bool
	isWorker bool
}

// tally counts the nodes that run pods and are not Lost.
type tally struct{ down, all int }

func (t tally) with(n countedNode, sign int) tally {
	if n.runsPods && n.state != state.Lost {
		t.all += sign
		if n.state == state.Down {
			t.down += sign
		}
	}
	return t
}

func newCensus(r *recovery) *census {
	return &census{
		recovery: r,
		nodes:    map[string]countedNode{},
		zones:    map[string]tally{},
		outages:  map[string]time.Time{},
		servers:  map[string]state.NodeState{},
	}
}

// follow takes the watch of a cache, which sends no Reset.
func (c *census) follow(ctx context.Context, nodes clusterparts.Watch[state.NodeInfo]) error {
	for ev, err := range nodes(ctx) {
		switch {
		case err != nil:
			return err
		case ev.Op == clusterparts.Put || ev.Op == clusterparts.Delete:
			c.countNode(ev.Key, &ev.Value)
		default:
			c.reached.Set(ev.Revision)
		}
	}

	return clusterparts.ErrWatchEnded
}

// countNode takes a zero row for one that is gone.
func (c *census) countNode(name string, i *state.NodeInfo) {
	s := &i.Status
	n := countedNode{i.AllLabels()[clusterparts.LabelZone], s.State, s.Session, s.RunsPods, s.Worker}
	c.mu.Lock()
	defer c.mu.Unlock()

	old := c.nodes[name]
	c.nodes[name] = n
	if n.state == "" {
		delete(c.nodes, name)
	}

	c.total = c.total.with(old, -1).with(n, 1)
	c.countInZone(old, -1)
	c.countInZone(n, 1)
	c.noteOutage(old.zone)
	c.noteOutage(n.zone)

	delete(c.servers, name)
	if !n.isWorker && n.state != "" {
		c.servers[name] = n.state
	}

	c.informRecovery(name, old, n)
}

// informRecovery reports the servers that stop or restart, and the workers that come back.
func (c *census) informRecovery(name string, old, n countedNode) {
	stopped := n.state != old.state && (n.state == state.Away || n.state == state.Down)
	restarted := n.session > old.session
	caughtUp := old.state == state.Starting && n.state == state.Up && n.session > 1

	switch {
	case old.state == "":
	case !n.isWorker && (stopped || restarted):
		c.recovery.begin()
	case n.isWorker && (restarted || caughtUp):
		c.recovery.noteStep(returnStep{name, n.state})
	}
}

func (c *census) countInZone(n countedNode, sign int) {
	c.zones[n.zone] = c.zones[n.zone].with(n, sign)
	if n.zone == "" || c.zones[n.zone].all == 0 {
		delete(c.zones, n.zone)
	}
}

func (c *census) noteOutage(zone string) {
	if t := c.zones[zone]; t.down < 3 || 2*t.down <= t.all {
		delete(c.outages, zone)
	} else if c.outages[zone].IsZero() {
		c.outages[zone] = time.Now()
	}
}

func (c *census) serverStates() []state.NodeState {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Collect(maps.Values(c.servers))
}

// maxZoneBrake bounds, in Failovers, how long a survivor can keep the pods of a dead zone from moving.
const maxZoneBrake = 10

// checkBrake returns why the pods of a node are not to be evicted, or "". If most nodes are gone at once, the fault is
// more likely in the network around the store's voters, and the few nodes that are left could not take all pods anyway.
// The same goes, for a while, for the workers in a zone of which most is gone. But to outlive a whole zone is what
// zones are for, so its pods move.
func (c *census) checkBrake(node string, failover time.Duration) string {
	const format = "%d of the %d nodes that run pods%s are down at once; drain or forget those that are really gone"
	c.mu.Lock()
	defer c.mu.Unlock()

	if t := c.total; t.down >= 2 && 2*t.down > t.all {
		return fmt.Sprintf(format, t.down, t.all, "")
	}

	n := c.nodes[node]
	since, isOut := c.outages[n.zone]
	if t := c.zones[n.zone]; n.isWorker && isOut && t.down < t.all && time.Since(since) < maxZoneBrake*failover {
		return fmt.Sprintf(format, t.down, t.all, " in zone "+n.zone)
	}

	return ""
}
