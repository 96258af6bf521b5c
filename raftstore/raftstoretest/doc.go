// Package raftstoretest runs clusters of stores in tests: in one process, without privileges, on an in-memory network
// with fault injection. In a testing/synctest bubble they run in virtual time.
//
//	synctest.Test(t, func(t *testing.T) {
//		c := raftstoretest.New(t, 3)
//		old := c.Leader()
//		old.Put(t.Context(), "k", []byte("v"))
//		c.Kill(old.Stats().Name)
//		kv, err := c.Any().Get(t.Context(), "k") // "v"
//		…
//	})
//
// Network faults: [Cluster.Partition], the one-way [Cluster.Cut] and [Cluster.Delay] (which can hold replies back until
// after the next election), and [Cluster.Heal]. Nodes: [Cluster.Stop] (clean), [Cluster.Kill] (kill -9),
// [Cluster.Crash] (power loss), [Cluster.Pause], [Cluster.Restart], [Cluster.Move] (new port), [Cluster.Wipe] (empty
// disk) and [Cluster.Add]. Disk faults: [Cluster.SlowDisk], [Cluster.FailDisk] and, for in-memory disks, everything in
// package disk. [OnDisk], [Seed] and [Configure] are options of New.
//
// Clocks: [Cluster.SkewClock] sets a node's wall clock wrong, which affects the TTLs of keys. Elections and leases use
// only the monotonic clock, and leases allow for a drift of 0.1 %. Pause models a node that stands still.
package raftstoretest
