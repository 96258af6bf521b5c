package scenarios

import (
	"context"
	"fmt"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// footprint is what the replicas of a cluster hold while nothing happens.
type footprint struct{ connections, goroutines, heapKiB int }

func measureFootprint(stores []*raftstore.Store) footprint {
	time.Sleep(15 * time.Minute)

	var f footprint
	for _, store := range stores {
		f.connections += store.Stats().Connections
	}

	f.heapKiB = leak.HeapBytes() >> 10
	f.goroutines = runtime.NumGoroutine()
	return f
}

// visit starts a replica with a new name and address, writes through it, and ends it.
func (c *distantCluster) visit(i int) {
	host := c.network.Host("visitor")
	host.Restart()

	cfg := raftstore.Config{
		Name: fmt.Sprint("visitor-", i), Dir: "data", FS: disk.New(), Network: host, SnapshotBytes: 64 << 10,
		Listen: fmt.Sprint(host.Addr(), ":", 10000+i), Join: []string{fmt.Sprint(c.network.Host("a").Addr(), ":7100")},
	}

	store, err := raftstore.Open(cfg)
	if err != nil {
		c.t.Fatal(err)
	}
	defer store.Close()

	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()
	if _, err := store.Put(ctx, "k", nil); err != nil {
		c.t.Fatalf("writing on %s: %v", cfg.Name, err)
	}
	time.Sleep(time.Second)

	switch i % 3 {
	case 0:
		err = store.GracefulStop(ctx)
	case 1:
		err = store.Retire(ctx)
	case 2:
		host.Crash(memnet.Silent)
		err = c.leader().Forget(ctx, cfg.Name)
	}
	if err != nil {
		c.t.Fatalf("ending %s: %v", cfg.Name, err)
	}
}

// Replicas come and go beside one leader, as under an autoscaler.
func TestDepartedReplicasLeaveNothing(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		c := newDistantCluster(t, "000", 10*time.Millisecond)
		c.configure = func(cfg *raftstore.Config) {
			cfg.TLS, cfg.Logger, cfg.SnapshotBytes = nil, nil, 64<<10
			cfg.FS, cfg.Dir = nil, t.TempDir() // a simulated disk would count as heap
		}
		c.growTo(3)

		const warmUp = 6
		for i := range warmUp {
			c.visit(i)
		}
		before := measureFootprint(c.stores)

		visitors := min(scale.N(200), 1000)
		for i := range visitors {
			c.visit(warmUp + i)
		}
		after := measureFootprint(c.stores)

		// The log's cache and the list of forgotten nodes grow, each up to its limit. A connection takes 260 KiB.
		t.Logf("%d replicas came and went: from %+v to %+v", visitors, before, after)
		if after.connections > before.connections || after.goroutines > before.goroutines ||
			after.heapKiB > before.heapKiB+512+8*visitors {
			t.Error("they have left something behind")
		}
	})
}
