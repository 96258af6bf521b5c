package threads

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/internal/threads/pause"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

const heartbeat = 60 * time.Millisecond

// trial is the life of one cluster.
type trial struct {
	*raftstoretest.Cluster
	*ledger

	t     *testing.T
	calls sync.WaitGroup
}

func TestShortLivedClusters(t *testing.T) {
	scale.Nightly(t)

	for region := range pause.Regions() {
		t.Run(fmt.Sprint("region-", region), func(t *testing.T) {
			for i := range scale.N(25) {
				t.Run(fmt.Sprint(i), func(t *testing.T) {
					t.Parallel()
					pause.Arm(region)
					runTrial(t)
				})
			}
		})
	}
}

func runTrial(t *testing.T) {
	snapshotBytes := pick[int64](4<<10, 4<<10, 1<<20)
	historyBytes, quota := pick[int64](0, 64<<10), pick[int64](0, 1<<30)
	c := &trial{t: t, ledger: newLedger(t)}
	c.Cluster = raftstoretest.Empty(t, raftstoretest.Configure(func(cfg *raftstore.Config) {
		cfg.HeartbeatTimeout, cfg.SnapshotBytes = heartbeat, snapshotBytes
		cfg.HistoryBytes, cfg.Quota = historyBytes, quota
	}))
	defer c.calls.Wait()

	founders := pick(1, 2, 3, 3, 3, 3)
	for range founders {
		c.Add(func(cfg *raftstore.Config) { cfg.BootstrapExpect = founders })
	}

	// Each transition adds features, so that some are first used at a later one.
	order := append(slices.Clone(features), (*trial).useClient)
	rand.Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
	c.use(order[:5])
	c.Ready()

	transitions := []func(){c.transfer, c.restartOne, c.restartOne, c.restartAll, c.join, c.retire}
	for i := range 1 + rand.IntN(3) {
		used := order[3*i : 8+3*i]
		c.use(used)
		time.Sleep(rand.N(4 * time.Millisecond))
		pick(transitions...)()
		c.use(used)
		c.Ready()
	}

	c.calls.Wait()
	c.auditReplicas()
	c.use(features) // these calls meet Close; a client would wait for another replica
	time.Sleep(rand.N(4 * time.Millisecond))
	for _, name := range c.running() {
		c.close(name)
	}
}

func pick[T any](choices ...T) T { return choices[rand.IntN(len(choices))] }

func (c *trial) running() []string {
	return slices.DeleteFunc(c.Names(), func(name string) bool { return c.Node(name) == nil })
}

func (c *trial) pickReplica() string { return pick(c.Leader().Stats().Name, pick(c.running()...)) }

// use calls some of the features within the next few milliseconds. A call on a store that still runs must end.
func (c *trial) use(some []feature) {
	stores := c.Stores()
	for range 4 + rand.IntN(8) {
		c.calls.Go(func() {
			ctx, cancel := context.WithTimeout(c.t.Context(), raftstoretest.Patience)
			defer cancel()

			time.Sleep(rand.N(4 * time.Millisecond))
			store := pick(stores...)
			pick(some...)(c, ctx, store)
			if ctx.Err() != nil {
				c.t.Errorf("a call on %s hangs; it waits %q", store.Stats().Name, store.Stats().Waiting)
			}
		})
	}
}

// close expects that nothing but a call of this test has stopped the replica.
func (c *trial) close(name string) {
	store := c.Node(name)
	_ = store.Close()
	if err := store.Err(); errors.Is(err, raftstore.ErrStorage) || !errors.Is(err, clusterparts.ErrClosed) {
		c.t.Errorf("%s has stopped: %v", name, err)
	}
}

func (c *trial) transfer() { _ = c.Leader().TransferLeadership(c.t.Context(), "") }

func (c *trial) restart(name string) {
	ctx, cancel := context.WithTimeout(c.t.Context(), 20*heartbeat)
	defer cancel()

	switch store := c.Node(name); rand.IntN(3) {
	case 0:
		_ = store.Shutdown(ctx)
	case 1:
		_ = store.GracefulStop(ctx)
	}

	c.close(name)
	c.Stop(name)
	time.Sleep(rand.N(3 * heartbeat / time.Duration(1+rand.IntN(20))))
	if err := c.TryRestart(name); err != nil {
		c.t.Errorf("restarting %s: %v", name, err)
	}
}

func (c *trial) restartOne() { c.restart(c.pickReplica()) }

func (c *trial) restartAll() {
	var restarts sync.WaitGroup
	for _, name := range c.running() {
		restarts.Go(func() { c.restart(name) })
	}
	restarts.Wait()
}

func (c *trial) join() { c.Add(nil) }

func (c *trial) retire() {
	if len(c.running()) == 1 {
		return
	}

	name := c.pickReplica()
	c.Until(name+" has retired", func() bool { return c.Node(name).Retire(c.t.Context()) == nil })
	c.Stop(name)
}

func (c *trial) auditReplicas() {
	ctx, cancel := context.WithTimeout(c.t.Context(), raftstoretest.Patience)
	defer cancel()

	hashes := map[raftstore.Revision]uint64{}
	for _, name := range c.running() {
		keys := map[string]raftstore.KV{}
		for kv, err := range c.Node(name).Range(ctx, raftstore.Range{}) {
			if err != nil {
				c.t.Fatalf("reading %s: %v", name, err)
			}
			keys[kv.Key] = kv
		}
		c.audit(name, keys)

		hash, rev, err := c.Node(name).Hash(ctx, 0)
		if err != nil {
			c.t.Fatalf("hashing %s: %v", name, err)
		}
		if other, isKnown := hashes[rev]; isKnown && other != hash {
			c.t.Errorf("%s differs from another replica at revision %d", name, rev)
		}
		hashes[rev] = hash
	}
}
