// Package glue joins the six parts, for a program that builds its own cluster without package cluster. The parts do
// not import each other, and this package has what lies between them. Use any piece alone:
//
//   - [Advertise] and [Discover] let a store find its peers by gossip.
//   - [Retire] and [Forget] remove a running or a lost machine from both.
//   - [SchedulerNodes] and [NetworkNodes] turn the members of gossip into the nodes of the other parts.
//   - [NetworkPods] ends a pod's readiness when its node stops or restarts.
//   - [AvoidSuspects] steers traffic away from a member as soon as gossip suspects it.
//   - A [Pool] keeps addresses and prefixes in the store, and gives services their virtual IPs and node ports.
//   - [Schedule] runs the scheduler's loop on a table of your own type, under a leader's fence.
//
// A program opens and closes each part itself. Nothing in this package runs beyond the call that started it:
//
//	secure, err := raftstore.LoadSecret("n1", "/etc/app/secret", slog.Default())
//	if err != nil {
//		return err // with a nil TLS, Open fails beyond loopback
//	}
//	members, err := membership.Open(membership.Config{Name: "n1", Cluster: "prod",
//		Listen: ":7946", Seeds: seeds, TLS: secure})
//	defer members.Close()
//	store, err := raftstore.Open(raftstore.Config{Name: "n1", Dir: "/var/lib/app", BootstrapExpect: 3,
//		Listen: ":7001", Advertise: glue.Advertise(members), TLS: secure})
//	defer store.Close()
//	group.Go(func() error { return glue.Discover(ctx, store, members) })
//
// The guide docs/composing.md builds a small orchestrator this way, and examples/mini is the result.
package glue
