// Package counts measures what a put costs, in units that do not depend on the machine or its load. The check
// "release counts" compiles this file against the last release and against the working tree, so it may use only the
// API that both have.
package counts

import (
	"fmt"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

const (
	puts      = 2000
	valueSize = 256
)

// TestCounts prints a line "count NAME VALUE" for each cost of one put, summed over three nodes.
func TestCounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := raftstoretest.New(t, 3)
		countPuts(t, c, "leader", c.Leader())
		countPuts(t, c, "follower", c.Follower())
	})
}

func countPuts(t *testing.T, c *raftstoretest.Cluster, role string, store *raftstore.Store) {
	// The first round opens the connections and grows the buffers.
	putKeys(t, store)

	var written, syncs atomic.Uint64
	for _, name := range c.Names() {
		c.Disk(name).Intercept(func(op disk.Op) disk.Fault {
			if op.Kind == disk.Write || op.Kind == disk.WriteSync {
				written.Add(uint64(op.Len))
			}
			if op.Kind == disk.WriteSync || op.Kind == disk.Sync || op.Kind == disk.SyncDir {
				syncs.Add(1)
			}
			return disk.Fault{}
		})
	}

	var before, after runtime.MemStats
	sentBefore := c.Traffic()
	runtime.ReadMemStats(&before)
	putKeys(t, store)
	runtime.ReadMemStats(&after)

	report := func(name string, total uint64) {
		fmt.Printf("count %s/%s %.2f\n", role, name, float64(total)/puts)
	}
	report("allocations", after.Mallocs-before.Mallocs)
	report("bytes-written", written.Load())
	report("bytes-sent", c.Traffic()-sentBefore)
	report("syncs", syncs.Load())
}

func putKeys(t *testing.T, store *raftstore.Store) {
	value := make([]byte, valueSize)
	for i := range puts {
		if _, err := store.Put(t.Context(), fmt.Sprintf("key/%08d", i), value); err != nil {
			t.Fatal(err)
		}

		// All nodes finish this put before the next, so that the order of goroutines does not decide what is batched.
		synctest.Wait()
	}
}
