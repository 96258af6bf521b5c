//go:build unix

package scenarios

import (
	"context"
	"fmt"
	"math/rand"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/porttest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// processCluster is three processes and what their clients know.
type processCluster struct {
	t     *testing.T
	nodes []*nodeProcess

	mu       sync.Mutex
	outcomes map[string]string // of each key that is written once: "" (acknowledged), unknown, failed
	least    [writers]int      // per register: the highest value acknowledged or read
	acked    atomic.Int64
	read     atomic.Int64
	stale    atomic.Int64 // reads that were waiting while their node was stopped, and were answered
}

const writers = 6

// startProcessCluster starts three nodes and waits until they accept writes.
func startProcessCluster(t *testing.T) *processCluster {
	t.Helper()
	c := &processCluster{t: t, outcomes: map[string]string{}}
	dir, addrs := t.TempDir(), porttest.Addrs(t, 3)
	for i, a := range addrs {
		name := fmt.Sprint("n", i)
		c.nodes = append(c.nodes, &nodeProcess{
			cfg: nodeConfig{Name: name, Dir: filepath.Join(dir, name), Listen: a, Join: addrs},
		})
	}

	for _, n := range c.nodes {
		if err := n.start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(n.stop)
	}

	c.waitForWrite("to begin with")
	return c
}

// write writes a key of its own, and then the writer's register, until ctx ends.
func (c *processCluster) write(ctx context.Context, id int) {
	n := c.nodes[id%len(c.nodes)]
	for i := 1; ctx.Err() == nil; i++ {
		key := fmt.Sprintf("once/%d/%d", id, i)
		r := n.send(command{Op: "put", Key: key, Value: i, For: 5 * time.Second})
		c.mu.Lock()
		c.outcomes[key] = r.Outcome
		c.mu.Unlock()

		if r.Outcome != "" {
			c.backOff(ctx)
			continue
		}

		c.acked.Add(1)
		if r := n.send(command{
			Op:    "put",
			Key:   fmt.Sprint("register/", id),
			Value: i,
			For:   5 * time.Second,
		}); r.Outcome == "" {
			c.mu.Lock()
			c.least[id] = max(c.least[id], i)
			c.mu.Unlock()
		}
	}
}

func (c *processCluster) backOff(ctx context.Context) {
	select {
	case <-time.After(20 * time.Millisecond):
	case <-ctx.Done():
	}
}

// readRegister checks that a register is at least as new as any value acknowledged or read before.
func (c *processCluster) readRegister(n *nodeProcess, id int) bool {
	c.mu.Lock()
	least := c.least[id]
	c.mu.Unlock()

	r := n.send(command{Op: "get", Key: fmt.Sprint("register/", id), For: time.Minute})
	if r.Outcome != "" {
		return false
	}

	c.read.Add(1)
	if r.Value < least {
		c.t.Errorf("%s read %d from register %d, which was at %d before the read began", n.cfg.Name, r.Value, id, least)
	}

	c.mu.Lock()
	c.least[id] = max(c.least[id], r.Value)
	c.mu.Unlock()

	return true
}

// waitForWrite waits until a write that starts after this call is acknowledged.
func (c *processCluster) waitForWrite(what string) {
	c.t.Helper()
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()

	for i, end := 0, time.Now().Add(time.Minute); ; i++ {
		for _, n := range c.nodes {
			if r := n.send(command{Op: "put", Key: "progress", Value: i, For: time.Second}); r.Outcome == "" {
				return
			}
		}
		<-tick.C
		if time.Now().After(end) {
			c.t.Fatalf("no write is acknowledged %s", what)
		}
	}
}

// TestKilled writes and reads through three processes while each in turn is killed, or suspended for longer than an
// election. Acknowledged writes must be applied once, unknown ones at most once, and failed ones never. No read may be
// stale, not even one that waited for a suspended node.
func TestKilled(t *testing.T) {
	scale.Gate(t)

	t.Parallel()
	rounds := scale.N(20) // a unit costs half a second
	if testing.Short() {
		rounds = 2
	}

	c := startProcessCluster(t)
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	over := func() { cancel(); wg.Wait() }
	defer over()

	for id := range writers {
		wg.Go(func() { c.write(ctx, id) })
	}

	for i, n := range c.nodes {
		rng := rand.New(rand.NewSource(int64(i)))
		wg.Go(func() {
			for ctx.Err() == nil {
				if !c.readRegister(n, rng.Intn(writers)) || rng.Intn(20) == 0 {
					c.backOff(ctx)
				}
			}
		})
	}

	rng := rand.New(rand.NewSource(1))
	leaders := 0
	for round := range rounds {
		victim := c.nodes[(round/2)%3]
		for _, n := range c.nodes {
			if n.leads() && round%4 < 2 {
				victim = n
			}
		}

		if victim.leads() {
			leaders++
		}

		pause := time.NewTimer(time.Duration(100+rng.Intn(200)) * time.Millisecond)
		<-pause.C
		if round%2 == 0 {
			if err := victim.kill(); err != nil {
				t.Fatal(err)
			}
			pause.Reset(time.Duration(rng.Intn(500)) * time.Millisecond)
			<-pause.C
			if err := victim.start(); err != nil {
				t.Fatal(err)
			}
		} else {
			c.pause(victim, &wg, time.Duration(100+rng.Intn(900))*time.Millisecond)
		}

		c.waitForWrite(fmt.Sprintf("after round %d", round))
		if t.Failed() {
			break
		}
	}

	for end := time.Now().Add(time.Minute); int(c.acked.Load()) < 2*rounds && time.Now().Before(end); {
		c.backOff(ctx)
	}

	over()
	c.check()
	t.Logf("%d rounds, the leader struck in %d; %d writes acknowledged, %d reads, %d of them waiting while their node was stopped",
		rounds, leaders, c.acked.Load(), c.read.Load(), c.stale.Load())
	if got := int(c.acked.Load()); got < 2*rounds {
		t.Errorf("only %d writes were acknowledged in %d rounds", got, rounds)
	}

	if c.stale.Load() == 0 {
		t.Error("no read waited for a stopped node")
	}
}

// pause suspends a node. Before resuming it, it sends it reads of values that other nodes acknowledged meanwhile.
func (c *processCluster) pause(victim *nodeProcess, wg *sync.WaitGroup, d time.Duration) {
	if err := victim.signal(syscall.SIGSTOP); err != nil {
		c.t.Fatal(err)
	}

	timer := time.NewTimer(d)
	<-timer.C
	for id := range writers {
		wg.Go(func() {
			if c.readRegister(victim, id) {
				c.stale.Add(1)
			}
		})
	}

	timer.Reset(5 * time.Millisecond) // for the reads to be sent
	<-timer.C
	if err := victim.signal(syscall.SIGCONT); err != nil {
		c.t.Fatal(err)
	}
}

// checkHashesEqual compares the nodes' states, revisions included.
func (c *processCluster) checkHashesEqual() {
	c.t.Helper()
	var first reply
	for i, n := range c.nodes {
		r := n.send(command{Op: "hash", Value: first.Value, For: 30 * time.Second})
		if i == 0 {
			first = r
		}
		if r.Outcome != "" || r.Hash != first.Hash {
			c.t.Errorf("%s has another state at revision %d than %s: %s %s",
				n.cfg.Name, first.Value, c.nodes[0].cfg.Name, r.Outcome, r.Text)
		}
	}
}

// check reads and verifies all keys through each node.
func (c *processCluster) check() {
	c.checkHashesEqual()
	var all map[string]entry
	for _, n := range c.nodes {
		r := n.send(command{Op: "list", For: time.Minute})
		if r.Outcome != "" {
			c.t.Errorf("reading through %s: %s %s", n.cfg.Name, r.Outcome, r.Text)
			continue
		}

		if all != nil && len(all) != len(r.All) {
			c.t.Errorf("%s has %d keys, another node %d", n.cfg.Name, len(r.All), len(all))
		}

		all = r.All
		for key, fate := range c.outcomes {
			e, there := r.All[key]
			switch {
			case fate == "" && !there:
				c.t.Errorf("%s: %s was acknowledged, and is not there", n.cfg.Name, key)
			case fate == "failed" && there:
				c.t.Errorf("%s: %s was said to have failed, and is there", n.cfg.Name, key)
			case there && e.Version != 1:
				c.t.Errorf("%s: %s was put %d times", n.cfg.Name, key, e.Version)
			}
		}

		for id, least := range c.least {
			if got := r.All[fmt.Sprint("register/", id)].Value; got < least {
				c.t.Errorf("%s: register %d is at %d, and was at %d", n.cfg.Name, id, got, least)
			}
		}
	}
}
