package glue_test

import (
	"context"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/glue"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/membership/membershiptest"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/scheduler/loop"
)

// brittleNetwork closes each stream that it has dialed after a second, and can refuse all dials.
type brittleNetwork struct {
	clusterparts.Network
	refuses *atomic.Bool
}

func (n brittleNetwork) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	if n.refuses.Load() {
		return nil, syscall.ECONNREFUSED
	}

	c, err := n.Network.DialContext(ctx, network, addr)
	if err == nil {
		time.AfterFunc(time.Second, func() { c.Close() })
	}
	return c, err
}

// n3's store is cut off, so only gossip keeps its vote and its job. Streams between the members end all the time, which
// looks like an exit to the other end.
func TestOnlyARealExitCostsJobsAndVotes(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		refuses := map[string]*atomic.Bool{"n0": {}, "n1": {}, "n2": {}, "n3": {}, "n4": {}}
		gossip := membershiptest.New(t, 5, membershiptest.Configure(func(cfg *membership.Config) {
			cfg.Preset, cfg.Attributes.Resources = membership.LAN, map[string]int64{"cpu": 1}
			cfg.Network = brittleNetwork{cfg.Network, refuses[cfg.Name]}
		}))
		stores := raftstoretest.New(t, 5, raftstoretest.Configure(func(cfg *raftstore.Config) {
			cfg.DeadAfter, cfg.HeartbeatTimeout = time.Minute, 500*time.Millisecond
		}))

		for _, name := range gossip.Names() {
			discover(t, stores.Node(name), gossip.Member(name))
		}

		store := stores.Node("n0")
		campaign(t, store, loop.Config{Nodes: glue.SchedulerNodes(gossip.Member("n0").Watch), LostAfter: time.Second})
		for i := range 5 {
			addJob(t, store, i)
		}
		time.Sleep(2 * time.Second)
		stores.Partition([]string{"n3"})

		for range 10 {
			gossip.Pause("n3") // starved
			time.Sleep(time.Second)
			gossip.Resume("n3")
			time.Sleep(2 * time.Second)

			refuses["n0"].Store(true) // n0 alone takes n3 for dead
			gossip.Cut("n3", "n0")
			time.Sleep(5 * time.Second)
			refuses["n0"].Store(false)
			gossip.Heal()
		}

		wantJobsByNode(t, store, map[string]int{"n0": 1, "n1": 1, "n2": 1, "n3": 1, "n4": 1})
		if peers := store.Peers(); len(peers) != 5 {
			t.Errorf("the store has the peers %+v", peers)
		}

		gossip.Kill("n3")
		gossip.Until("n3 is removed", func() bool { return len(store.Peers()) == 4 })
		time.Sleep(10 * time.Second)
		wantJobsByNode(t, store, map[string]int{"n0": 1, "n1": 1, "n2": 1, "n4": 1, "": 1})
	})
}

func TestQuickRestartsCostNoJob(t *testing.T) {
	scale.Gate(t)

	withStore(t, func(t *testing.T, store *raftstore.Store) {
		gossip := membershiptest.New(t, 3, membershiptest.Configure(func(cfg *membership.Config) {
			cfg.Preset, cfg.Attributes.Resources = membership.LAN, map[string]int64{"cpu": 4}
		}))
		must(newJobs(store).Table.Put(t.Context(), "j", job{Name: "j", Node: "n2"}))
		campaign(t, store, loop.Config{
			Nodes:     glue.SchedulerNodes(gossip.Member("n0").Watch),
			LostAfter: 6 * time.Second,
		})

		for range 6 {
			time.Sleep(3 * time.Second)
			gossip.Kill("n2")
			time.Sleep(2 * time.Second)
			gossip.Restart("n2")
		}

		time.Sleep(10 * time.Second)
		wantJobsByNode(t, store, map[string]int{"n2": 1})
	})
}
