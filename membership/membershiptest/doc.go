// Package membershiptest runs clusters of members for tests: in one process, without privileges, on an in-memory
// network with fault injection. Inside a testing/synctest bubble they run in virtual time.
//
//	synctest.Test(t, func(t *testing.T) {
//		c := membershiptest.New(t, 3)
//		c.Crash("n2")
//		c.WaitConverged() // n0 and n1 have detected the crash
//		m, _ := c.Member("n0").Member("n2") // m.State is membership.Failed
//		c.Restart("n2")
//		c.WaitConverged() // all members see its new boot
//		…
//	})
//
// [Cluster.Partition], [Cluster.Cut], [Cluster.Delay] and [Cluster.Loss] inject network faults, and [Cluster.Heal] ends
// them. [Cluster.Crash], [Cluster.Kill], [Cluster.Pause], [Cluster.Restart], [Cluster.Move] and [Cluster.Add] act on
// members. For a graceful departure, call the member itself: c.Member("n1").Leave(ctx). [Cluster.WaitConverged] and
// [Cluster.Until] wait for results. [Seed], [Link] and [Configure] are options for [New].
//
// Unless Configure changes them, members use the membership.Local preset and a RejoinInterval of 1 s, so that even in
// real time a crash or a healed partition is detected within seconds. Flap damping applies as in production: a member
// that fails repeatedly within a minute is reported as back later each time. Prefer a new cluster to breaking the same
// member again.
package membershiptest
