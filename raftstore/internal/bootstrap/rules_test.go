package bootstrap

import (
	"fmt"
	"math/rand"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/internal/autopilot"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

func TestMain(m *testing.M) { leak.Main(m) }

// A simulation of the protocol with lost, late and repeated messages, crashes and lost directories. All nodes that
// commit choose the same cluster.
func TestFormNeverForks(t *testing.T) {
	type peer struct {
		datadir.Identity
		self     autopilot.PeerStatus
		contacts map[datadir.NodeID]autopilot.PeerStatus
	}

	type msg struct {
		kind     string // hello, accept, accepted, commit
		from, to int
		id       datadir.NodeID // the directory that it was for
		p        *datadir.Proposal
		c        autopilot.PeerStatus
		ok       bool
	}

	formed, wiped := 0, 0
	for seed := range scale.Seeds(t, 3000) {
		rng := rand.New(rand.NewSource(int64(seed)))
		expect := 2 + rng.Intn(3)
		var now time.Time

		boots := 0
		recent := func(i int) *peer {
			boots++
			id := datadir.NodeID(fmt.Sprintf("n%d#%016x", i, boots))
			return &peer{
				datadir.Identity{ID: id},
				autopilot.PeerStatus{ID: id, Addr: fmt.Sprint("h:", i), Expect: expect},
				map[datadir.NodeID]autopilot.PeerStatus{},
			}
		}

		ps := make([]*peer, expect+rng.Intn(expect))
		for i := range ps {
			ps[i] = recent(i)
		}

		yes := make([]map[datadir.NodeID]bool, len(ps))    // answers to the proposer's present proposal
		began := map[datadir.ClusterID]*datadir.Proposal{} // clusters that some node has bootstrapped
		var net []msg

		commit := func(i int, p *datadir.Proposal) {
			if ps[i].Cluster.IsZero() {
				ps[i].Cluster, ps[i].Proposal = p.Cluster, p
				began[p.Cluster] = p
			}
		}

		heard := func(i int) (out []autopilot.PeerStatus) {
			for _, c := range ps[i].contacts {
				out = append(out, c)
			}
			return out
		}

		isRunning := func(id datadir.NodeID) bool {
			return slices.ContainsFunc(ps, func(p *peer) bool { return p.ID == id })
		}

		for step := range 400 {
			now = now.Add(time.Second)
			i := rng.Intn(len(ps))

			me := ps[i]
			me.self.Cluster = me.Cluster
			switch k := rng.Intn(100); {
			case k < 30:
				for j := range ps {
					if j != i {
						net = append(net, msg{kind: "hello", from: i, to: j, c: me.self})
					}
				}
			case k < 50 && me.Cluster.IsZero():
				if isProposalOrphaned(me.Identity, me.self, heard(i), isRunning) ||
					isProposalOutranked(me.Identity, me.self, heard(i)) {
					me.Proposal = nil
				}

				for _, proposer := range ps {
					if p := me.Proposal; p != nil && p.Members[0].ID == proposer.ID &&
						hasWithdrawn(proposer.Identity, p.Cluster) {
						me.Proposal = nil
					}
				}

				p, made := nextProposal(me.Identity, me.self, heard(i), uint64(step))
				if p == nil {
					break
				}
				if !made {
					me.Proposal = p
				}

				yes[i] = map[datadir.NodeID]bool{}
				for _, m := range p.Members[1:] {
					for j := range ps {
						if fmt.Sprint("n", j) == m.ID.Name() {
							net = append(net, msg{kind: "accept", from: i, to: j, id: m.ID, p: p})
						}
					}
				}
			case k == 50 && me.Cluster.IsZero() && step < 300:
				// The node loses its directory. Bootstrapped nodes are exempt: in a small cluster that could erase a
				// quorum's promise, which no protocol survives.
				ps[i], yes[i] = recent(i), nil
				wiped++
			case k == 51:
				yes[i] = nil // a crash loses the answers collected so far
			default:
				if len(net) == 0 {
					break
				}

				n := rng.Intn(len(net))
				m := net[n]
				if rng.Intn(10) > 0 { // otherwise it is delivered again
					net = append(net[:n], net[n+1:]...)
				}
				if rng.Intn(10) == 0 { // lost
					break
				}

				to := ps[m.to]
				to.self.Cluster = to.Cluster
				switch m.kind {
				case "hello":
					m.c.ReceivedAt = now
					if old, ok := to.contacts[m.c.ID]; ok && !old.Cluster.IsZero() {
						m.c.Cluster = old.Cluster // a late hello
					}

					to.contacts[m.c.ID] = m.c
					if !m.c.Cluster.IsZero() && to.Cluster.IsZero() {
						if to.Proposal != nil && to.Proposal.Cluster == m.c.Cluster {
							commit(m.to, to.Proposal)
						} else {
							to.Cluster, to.Proposal = m.c.Cluster, nil // joins
						}
					}
				case "accept":
					if to.ID != m.id {
						break
					}
					ok := refusalReason(to.Identity, m.p, to.self, heard(m.to)) == ""
					if ok && to.Cluster.IsZero() {
						to.Proposal = m.p
					}
					net = append(net, msg{kind: "accepted", from: m.to, to: m.from, id: to.ID, p: m.p, ok: ok})
				case "accepted":
					if m.ok && yes[m.to] != nil && to.Cluster.IsZero() && to.Proposal == m.p {
						yes[m.to][m.id] = true
						if len(yes[m.to]) == expect-1 {
							commit(m.to, m.p)
							for _, o := range m.p.Members[1:] {
								for j := range ps {
									if ps[j].ID == o.ID {
										net = append(net, msg{kind: "commit", from: m.to, to: j, id: o.ID, p: m.p})
									}
								}
							}
						}
					}
				case "commit":
					if to.ID == m.id && to.Cluster.IsZero() && to.Proposal != nil &&
						to.Proposal.Cluster == m.p.Cluster {
						commit(m.to, to.Proposal)
					}
				}
			}

			if len(began) > 1 && len(ps) == expect {
				t.Fatalf("seed %d step %d: %d clusters began", seed, step, len(began))
			}

			of := map[datadir.NodeID]datadir.ClusterID{}
			for id, p := range began {
				for _, m := range p.Members {
					if other, two := of[m.ID]; two && other != id {
						t.Fatalf("seed %d step %d: %s is a member of two clusters", seed, step, m.ID)
					}
					of[m.ID] = id
				}
			}
		}

		formed += len(began)
	}

	t.Logf("%d formed, %d directories lost", formed, wiped)
	if formed < scale.N(3000)/4 {
		t.Errorf("only %d formed", formed)
	}
}

// A node that expects another number prevents the cluster from forming, and each node reports what it waits for.
func TestWaitingReasons(t *testing.T) {
	who := func(name string, expect int) autopilot.PeerStatus {
		return autopilot.PeerStatus{ID: datadir.NodeID(name + "#0123456789abcdef"), Addr: name + ":1", Expect: expect}
	}

	member := who("m", 3)
	member.Cluster = datadir.NewClusterID()
	a, b, c := who("a", 3), who("b", 3), who("c", 3)
	p := &datadir.Proposal{
		Ballot:  1,
		Cluster: datadir.NewClusterID(),
		Members: []datadir.Member{{ID: a.ID, Addr: a.Addr}, {ID: b.ID, Addr: b.Addr}, {ID: c.ID, Addr: c.Addr}},
	}

	for _, x := range []struct {
		self  autopilot.PeerStatus
		fresh []autopilot.PeerStatus
		i     datadir.Identity
		next  bool
		judge string
		waits string
	}{
		{a, []autopilot.PeerStatus{b}, datadir.Identity{}, false, "", "for 3 nodes that expect 3; other nodes found: b"},
		{a, []autopilot.PeerStatus{b, c}, datadir.Identity{}, true, "", "for b, c to accept a cluster"},
		{b, []autopilot.PeerStatus{a, c}, datadir.Identity{}, false, "", "for a to propose a cluster"},
		{b, []autopilot.PeerStatus{a, c}, datadir.Identity{Proposal: p}, false, "", "for a to complete the cluster that it has proposed"},
		{
			a,
			[]autopilot.PeerStatus{b, c, who("d", 2)},
			datadir.Identity{},
			false,
			"knows of a node that expects another number",
			"for all to expect the same number of nodes: here it is 3, d expects 2",
		},
		{b, []autopilot.PeerStatus{a, c, who("d", 0)}, datadir.Identity{}, false, "", "for a to propose a cluster"},
		{a, []autopilot.PeerStatus{b, c, member}, datadir.Identity{}, true, "knows of a cluster", "for b, c to accept a cluster"},
		{who("a", 1), nil, datadir.Identity{}, true, "expects another number of nodes", "for itself to make a cluster of one"},
		{who("a", 0), []autopilot.PeerStatus{b}, datadir.Identity{}, false, "expects another number of nodes", "for a cluster to join: of the nodes met, 1, none belongs to one"},
		{who("a", 2), []autopilot.PeerStatus{b, c}, datadir.Identity{}, false, "expects another number of nodes",
			"for all to expect the same number of nodes: here it is 2, b expects 3"},
	} {
		got, stand := nextProposal(x.i, x.self, x.fresh, 1)
		if (got != nil && !stand) != x.next {
			t.Errorf("%s: proposes %v", x.self.ID, got)
		}

		if got := refusalReason(x.i, p, x.self, x.fresh); got != x.judge {
			t.Errorf("%s: judges %q, want %q", x.self.ID, got, x.judge)
		}
		if got := waitingReason(x.i, x.self, x.fresh); got != x.waits {
			t.Errorf("%s: waits %q, want %q", x.self.ID, got, x.waits)
		}
	}
}

func TestLateStatusOfAPredecessorOrphansNoProposal(t *testing.T) {
	const proposer, other, self = datadir.NodeID("a#0000000000000001"), datadir.NodeID("a#0000000000000002"),
		datadir.NodeID("b#0000000000000003")

	accepted := datadir.Identity{
		ID:       self,
		Proposal: &datadir.Proposal{Members: []datadir.Member{{ID: proposer}, {ID: self}}},
	}
	recent := []autopilot.PeerStatus{{ID: proposer}, {ID: other, ReceivedAt: time.Unix(1, 0)}}
	for _, running := range []datadir.NodeID{proposer, other} {
		got := isProposalOrphaned(accepted, autopilot.PeerStatus{ID: self}, recent, func(id datadir.NodeID) bool {
			return id == running
		})
		if got != (running == other) {
			t.Errorf("while %s runs: orphaned is %v", running, got)
		}
	}
}
