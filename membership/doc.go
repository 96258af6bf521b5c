// Package membership tracks the nodes of a cluster by gossip, for failure detection and service discovery.
//
// The failure detector is hashicorp/memberlist (SWIM with Lifeguard). This package adds watches, large attributes, TLS,
// and the handling of restarts and changed addresses; DESIGN.md says why.
//
// Run this on each node, with its own name and the same secret file:
//
//	secure, err := membership.LoadSecret("n1", "/etc/app/secret", slog.Default()) // openssl rand -base64 32
//	if err != nil {
//		return err
//	}
//	members, err := membership.Open(membership.Config{
//		Name: "n1", Cluster: "prod", Listen: ":7946", TLS: secure,
//		Seeds: []string{"10.0.0.1:7946", "10.0.0.2:7946"},
//	})
//	…
//	defer members.Close()
//	for ev, err := range members.Watch(ctx) { … } // all current members, Synced, then every change
//
// For a graceful shutdown, call [Members.Shutdown].
//
// Open returns immediately and joins in the background, for as long as it takes; [Members.WaitReady] waits for the
// join. A [Member] is a value with a name, an address, a [State], a health score, and the [Attributes] that it
// publishes: labels, resources, taints, and the addresses of its machine and services, by default up to 64 KiB.
// [Members.Set] changes the local member's attributes, and [Members.WaitConverged] waits until all members have them.
//
// [Members.Publish] and [Members.Subscribe] gossip small messages. [Members.Query] sends a request to all members,
// which reply through [Members.Answer]. [Members.Send] and [Members.QueryMembers] address members by name.
// [Members.RTT], [Members.Nearest] and [Members.Distance] estimate round-trip times.
//
// # States
//
// A member that misses a probe is Suspect. The member becomes Failed unless it refutes the suspicion within a few
// seconds (LAN: about 3 to 6). A failed member is dead or partitioned, and may return. Shutdown announces a temporary
// stop (Stopped), Leave a permanent departure (Left). Only Left, by the member's Leave or an operator's Forget, means
// that the member's role can be reassigned for good. Close announces nothing, so it looks like a crash.
//
// If a process exits while its machine stays up, its member is usually Failed within a second, without being Suspect.
// That needs two other members, which both find its port closed.
//
// # Guarantees
//
// Views are eventually consistent; there is no consensus. Two members may disagree about a third for seconds. In a
// partition, each side sees the other as failed. When the partition ends, however long it lasted, the sides merge
// within a few RejoinIntervals. Make decisions that all nodes must share in a store (raftstore), and use membership for
// hints.
//
// A name refers to the member's latest start. A restart, even at another address, appears immediately as a new Boot.
// Two live nodes with one name are an error that both count (Stats.Conflicts); the node that started later is listed.
//
// A member whose connectivity flaps, or that crashes and is Failed again and again, is reported as down until it has
// been stable for a while (5 s, doubling each time up to 5 min), so that a scheduler does not move work at each flap.
// A restart within ten probe intervals of an exit is no flap.
//
// A member that listens on a wildcard advertises the address that leads to the others, and announces a change of that
// address as a new Boot. A member that receives no UDP, or that the others cannot reach, detects the problem
// (Stats.UDPBlocked, Stats.Unreachable).
//
// Watch sends Synced only after a full state exchange (push/pull) with another member, because a view of the local
// member alone is not a complete snapshot. Without seeds, Watch sends Synced immediately. Peers saved in [Config.Dir]
// count as seeds. If the seeds lead only to the member itself, Synced comes with Stats.Alone. [Members.JoinError] says
// why the member has not joined.
//
// # Security
//
// The recommended protection is one secret that all members share: [LoadSecret] makes a [Config.TLS] of it, which
// encrypts and authenticates all traffic.
//
// Traffic with another cluster name is dropped and counted. Instead of a secret, you can manage keys and certificates
// yourself. With [Config.Keys] all traffic is encrypted and authenticated, but a recorded published message can still
// be replayed to members that started later. Any holder of a key can impersonate any member, unless [Config.TLS] is
// set: then each member has a certificate, and only the member itself can announce its address, its attributes and its
// departure. [Members.AddKey], [Members.UseKey] and [Members.RemoveKey] rotate keys at run time, and with [Plaintext]
// turn encryption on and off. [Config.Admit] can reject members.
//
// Package membershiptest runs in-memory clusters for tests.
package membership
