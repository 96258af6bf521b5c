package autopilot

import (
	"fmt"
	"math/rand"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

func TestMain(m *testing.M) { leak.Main(m) }

var (
	cluster = datadir.ClusterID{1}
	start   = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
)

func testNodeID(name string, boot int) datadir.NodeID {
	return datadir.NodeID(fmt.Sprintf("%s#%016x", name, boot))
}

func healthyStatus(i datadir.NodeID) PeerStatus {
	return PeerStatus{ID: i, Addr: "at " + string(i), Cluster: cluster, Voters: 5}
}

// applyStep changes the configuration as Raft would.
func applyStep(servers []Server, s Step) []Server {
	servers = slices.Clone(servers)
	at := slices.IndexFunc(servers, func(m Server) bool { return m.ID == s.ID })
	switch {
	case s.Kind == Remove:
		return slices.Delete(servers, at, at+1)
	case s.Kind == Demote:
		servers[at].Voter = false
	case s.Kind != AddLearner && s.Kind != AddVoter:
	case at < 0:
		return append(servers, Server{s.ID, s.Addr, s.Kind == AddVoter})
	default:
		servers[at].Addr, servers[at].Voter = s.Addr, s.Kind == AddVoter || servers[at].Voter
	}

	return servers
}

func countVoters(servers []Server, alive func(datadir.NodeID) bool) (voters, up int) {
	for _, m := range servers {
		if m.Voter {
			voters++
			if alive(m.ID) {
				up++
			}
		}
	}
	return voters, up
}

// checkStepIsSafe returns the reason why a step is unsafe, or "".
func checkStepIsSafe(v View, s Step) string {
	alive := func(i datadir.NodeID) bool {
		return i == v.Self.ID || slices.ContainsFunc(v.Statuses, func(c PeerStatus) bool { return c.ID == i })
	}

	before, _ := countVoters(v.Servers, alive)
	after := applyStep(v.Servers, s)

	voters, up := countVoters(after, alive)
	at := slices.IndexFunc(v.Servers, func(m Server) bool { return m.ID == s.ID })
	switch {
	case s.Kind == None:
		return ""
	case up <= voters/2:
		return "no majority is left"
	case voters > before+1 || voters < before-1:
		return "more than one vote changed"
	case (s.Kind == Demote || s.Kind == Remove) && s.ID == v.Self.ID:
		return "the leader goes"
	case s.Kind == AddLearner && at >= 0 && v.Servers[at].Voter:
		return "a voter is added as a learner"
	case s.Kind == TransferLeadership && (at < 0 || !v.Servers[at].Voter || !alive(s.ID) || s.ID == v.Self.ID):
		return "leadership goes to nobody who could take it"
	case s.Kind == Demote && voters < MinVoters:
		return "too few voters are left"
	}

	return ""
}

// Enumerates the states of a leader and three peers: member, voter, reachable, gone, forced learner, caught up, long
// silent, and replacement of another. Each step must preserve the majority and the rules. Below scale 1 it takes a
// random sample.
func TestEveryState(t *testing.T) {
	const (
		out = iota
		learner
		voter
	)

	type peer struct {
		in                                  int
		alive, gone, learn, fit, longSilent bool
	}

	var kinds []peer
	for in := range 3 {
		for b := range 32 {
			p := peer{in, b&1 != 0, b&2 != 0, b&4 != 0, b&8 != 0, b&16 != 0}
			switch { // skip equivalent states
			case in == out && !p.alive, !p.alive && p.fit, p.alive && p.longSilent:
				continue
			}
			kinds = append(kinds, p)
		}
	}

	states, steps := 0, map[Kind]int{}
	rng, share := rand.New(rand.NewSource(int64(slices.Collect(scale.Seeds(t, 1))[0]))), scale.Factor()
	me := testNodeID("a", 0)
	for _, same := range []bool{false, true} {
		ids := []datadir.NodeID{testNodeID("b", 1), testNodeID("c", 2), testNodeID("d", 3)}
		if same {
			ids[1] = testNodeID("b", 2) // b lost its directory
		}

		for _, dead := range []time.Duration{0, time.Minute} {
			for i := range kinds {
				for j := range kinds {
					for k := range kinds {
						if rng.Float64() >= share {
							continue
						}
						if same && kinds[i].gone != kinds[j].gone {
							continue // Gone applies to a name
						}

						r := Planner{
							Timing:      TimingFor(500*time.Millisecond, dead),
							term:        1,
							termStart:   start,
							lastSeen:    map[datadir.NodeID]time.Time{},
							unreachable: map[datadir.NodeID]bool{},
						}

						now := start.Add(time.Hour)
						v := View{
							Now:     now,
							Term:    1,
							Self:    healthyStatus(me),
							Servers: []Server{{me, "at " + string(me), true}},
							Hints:   map[string]Hint{},
						}

						for n, x := range []int{i, j, k} {
							p, c := kinds[x], healthyStatus(ids[n])
							if p.in != out {
								v.Servers = append(v.Servers, Server{c.ID, c.Addr, p.in == voter})
								r.lastSeen[c.ID] = now
								if p.longSilent {
									r.lastSeen[c.ID] = start
								}
							}

							if p.gone {
								v.Self.Gone = append(v.Self.Gone, string(c.ID))
							}

							c.Learner = p.learn
							if p.learn {
								v.Hints[c.ID.Name()] = Hint{Learner: true}
							}
							if p.fit {
								c.CaughtUpSince = start
							}
							if p.alive {
								v.Statuses = append(v.Statuses, c)
							}
						}

						all, up := countVoters(v.Servers, func(i datadir.NodeID) bool {
							return i == me || slices.ContainsFunc(v.Statuses, func(c PeerStatus) bool {
								return c.ID == i
							})
						})

						if up <= all/2 {
							continue // nobody leads
						}

						states++
						s, _ := r.NextStep(v)
						steps[s.Kind]++
						if bad := checkStepIsSafe(v, s); bad != "" {
							t.Fatalf("%s: %v %s (%s) with %+v, contacts %+v, hints %+v",
								bad, s.Kind, s.ID, s.Reason, v.Servers, v.Statuses, v.Hints)
						}

						if s.Kind == None || s.Kind == AddLearner || s.Kind == TransferLeadership {
							continue
						}

						x := slices.Index(ids, s.ID)
						p := kinds[[]int{i, j, k}[x]]
						switch {
						case s.Kind == AddVoter && (!p.fit || !p.alive || p.learn || p.gone):
							t.Fatalf("votes and should not: %+v", p)
						case s.Kind == Remove && !p.gone && (p.alive || !same) &&
							(dead == 0 && p.in == voter || !p.longSilent):
							t.Fatalf("is removed and should not: %+v of %+v", p, v.Servers)
						case s.Kind == Remove && s.Reason == reasonDead && p.in == voter && all-1 < MinVoters:
							t.Fatalf("too few voters are left: %+v", v.Servers)
						case s.Kind == Demote && !p.learn:
							t.Fatalf("is demoted and should not: %+v", p)
						}
					}
				}
			}
		}
	}

	t.Logf("%d states, %v", states, steps)
	for k := None; k <= Remove; k++ {
		if steps[k] == 0 && share >= 1 {
			t.Errorf("never %v", k)
		}
	}
}

// simulatedCluster is a cluster in which each step is done at once.
type simulatedCluster struct {
	now     time.Time
	servers []Server
	nodes   map[datadir.NodeID]*PeerStatus
	down    map[datadir.NodeID]bool
	leader  datadir.NodeID
	term    uint64
	hints   map[string]Hint
	rosters map[datadir.NodeID]*Planner
	dead    time.Duration
}

func (w *simulatedCluster) view() View {
	v := View{Now: w.now, Term: w.term, Self: *w.nodes[w.leader], Servers: w.servers, Hints: w.hints}
	for id := range w.nodes {
		if w.hints[id.Name()].Gone {
			v.Self.Gone = append(v.Self.Gone, string(id))
		}
	}

	for i, c := range w.nodes {
		if i != w.leader && !w.down[i] {
			v.Statuses = append(v.Statuses, *c)
		}
	}

	slices.SortFunc(v.Statuses, func(a, b PeerStatus) int { return compareIDs(a.ID, b.ID) })
	return v
}

func compareIDs(a, b datadir.NodeID) int {
	if a < b {
		return -1
	}
	return 1
}

// elect finds a leader among the voters that are up, if they are a majority.
func (w *simulatedCluster) elect() bool {
	voters, up := countVoters(w.servers, func(i datadir.NodeID) bool { return w.nodes[i] != nil && !w.down[i] })
	if up <= voters/2 {
		return false
	}

	for _, m := range w.servers {
		if m.Voter && w.nodes[m.ID] != nil && !w.down[m.ID] {
			if m.ID == w.leader {
				return true
			}
		}
	}

	for _, m := range w.servers {
		if m.Voter && w.nodes[m.ID] != nil && !w.down[m.ID] {
			w.leader, w.term = m.ID, w.term+1
			return true
		}
	}

	return false
}

// step lets the leader take one step, and returns it.
func (w *simulatedCluster) step() (Step, string) {
	r := w.rosters[w.leader]
	if r == nil {
		r = &Planner{Timing: TimingFor(500*time.Millisecond, w.dead)}
		w.rosters[w.leader] = r
	}

	v := w.view()
	s, _ := r.NextStep(v)
	if bad := checkStepIsSafe(v, s); bad != "" {
		return s, bad
	}

	if s.Kind == TransferLeadership {
		w.leader, w.term = s.ID, w.term+1
	}

	w.servers = applyStep(w.servers, s)
	return s, ""
}

// Nodes join, die, return, lose their directories, leave and become learners in random order. No step loses the
// majority, and once the faults end the planner converges on the right voters.
func TestRandomHistories(t *testing.T) {
	for seed := range scale.Seeds(t, 150) {
		rng := rand.New(rand.NewSource(int64(seed)))
		w := &simulatedCluster{
			now:     start,
			term:    1,
			nodes:   map[datadir.NodeID]*PeerStatus{},
			down:    map[datadir.NodeID]bool{},
			hints:   map[string]Hint{},
			rosters: map[datadir.NodeID]*Planner{},
		}
		if rng.Intn(2) == 0 {
			w.dead = time.Minute
		}

		boots := 0
		birth := func(name string) datadir.NodeID {
			boots++
			c := healthyStatus(testNodeID(name, boots))
			c.CaughtUpSince, c.Voters = w.now, 1+2*int(seed%3)
			c.Zone = []string{"", "x", "y", "z"}[rng.Intn(4)]
			w.nodes[c.ID] = &c
			return c.ID
		}

		for i := range 3 {
			i := birth(fmt.Sprint("n", i))
			w.servers = append(w.servers, Server{i, "at " + string(i), true})
		}

		w.leader = w.servers[0].ID
		names := 3
		for range 300 {
			w.now = w.now.Add(time.Duration(rng.Intn(5000)) * time.Millisecond)
			var ids []datadir.NodeID
			for i := range w.nodes {
				ids = append(ids, i)
			}

			slices.SortFunc(ids, compareIDs)
			i := ids[rng.Intn(len(ids))]
			c := w.nodes[i]

			// A node fails only if a majority remains, because the planner could not prevent that loss.
			mayFall := func() bool {
				voters, up := countVoters(w.servers, func(o datadir.NodeID) bool {
					return o != i && w.nodes[o] != nil && !w.down[o]
				})
				return up > voters/2
			}

			switch rng.Intn(14) {
			case 0:
				if names < 9 {
					birth(fmt.Sprint("n", names))
					names++
				}
			case 1, 2:
				if mayFall() {
					w.down[i] = true
				}
			case 3, 4:
				if w.down[i] {
					delete(w.down, i)
					c.CaughtUpSince = w.now
				}
			case 5: // its directory is lost
				if w.down[i] || mayFall() {
					delete(w.nodes, i)
					birth(i.Name())
				}
			case 6:
				if mayFall() && rng.Intn(3) == 0 {
					w.hints[i.Name()] = Hint{Gone: true}
				}
			case 7:
				w.hints[i.Name()] = Hint{Learner: rng.Intn(2) == 0}
			case 8:
				c.Degraded = !c.Degraded
			case 9:
				c.CaughtUpSince = time.Time{}
				if rng.Intn(2) == 0 {
					c.CaughtUpSince = w.now
				}
			case 10:
				c.Addr = fmt.Sprint("moved ", rng.Int())
			}

			if !w.elect() {
				t.Fatalf("seed %d: the majority is lost: %+v", seed, w.servers)
			}

			if s, bad := w.step(); bad != "" {
				t.Fatalf("seed %d: %s: %v %s (%s) of %+v", seed, bad, s.Kind, s.ID, s.Reason, w.servers)
			}
		}

		// No more faults.
		for _, c := range w.nodes {
			c.Degraded, c.CaughtUpSince = false, w.now
		}

		last := Step{}
		quiet := 0
		for range 400 {
			w.now = w.now.Add(5 * time.Second)
			if !w.elect() {
				t.Fatalf("seed %d: the majority is lost: %+v", seed, w.servers)
			}

			s, bad := w.step()
			if bad != "" {
				t.Fatalf("seed %d: %s: %v %s (%s) of %+v", seed, bad, s.Kind, s.ID, s.Reason, w.servers)
			}

			if s.Kind != None {
				quiet, last = 0, s
			} else {
				quiet++
			}
		}

		if quiet < 150 {
			t.Fatalf("seed %d: no rest: %v %s (%s) of %+v", seed, last.Kind, last.ID, last.Reason, w.servers)
		}

		voters, up := countVoters(w.servers, func(i datadir.NodeID) bool { return w.nodes[i] != nil && !w.down[i] })
		want := w.nodes[w.leader].Voters
		usable := 0
		for i := range w.nodes {
			if h := w.hints[i.Name()]; !w.down[i] && !h.Gone && !h.Learner {
				usable++
			}

			want = max(want, w.nodes[i].Voters)
			known := slices.ContainsFunc(w.servers, func(m Server) bool { return m.ID == i })
			holdsMajority := up-1 <= (voters-1)/2 && slices.ContainsFunc(w.servers, func(m Server) bool {
				return m.ID == i && m.Voter
			})

			if h := w.hints[i.Name()]; !w.down[i] && known == h.Gone && i != w.leader && !holdsMajority {
				t.Errorf("seed %d: %s is known %v, gone %v", seed, i, known, h.Gone)
			}
		}

		_, willing := countVoters(w.servers, func(i datadir.NodeID) bool {
			// The others stay until enough can replace them.
			return w.nodes[i] != nil && !w.down[i] && w.hints[i.Name()] == Hint{}
		})

		if least := min(usable, want) - 1; voters < least || willing > max(want, 3)+1 {
			t.Errorf("seed %d: %d voters, %d could vote, %d wanted: %+v", seed, voters, usable, want, w.servers)
		}
	}
}

// The rules, one by one.
func TestRules(t *testing.T) {
	names := []string{"a", "b", "c", "d", "e", "f", "g"}
	type c struct {
		name   string
		voters string // names
		others string // reachable, caught-up learners
		silent string
		dead   time.Duration
		wants  int
		tweak  func(*View, *Planner)
		want   Kind
		who    string
	}

	set := func(name string, f func(*PeerStatus)) func(*View, *Planner) {
		return func(v *View, _ *Planner) {
			if name == "a" {
				f(&v.Self)
			}
			for i := range v.Statuses {
				if v.Statuses[i].ID.Name() == name {
					f(&v.Statuses[i])
				}
			}
		}
	}

	hint := func(name string, h Hint) func(*View, *Planner) {
		return func(v *View, _ *Planner) {
			v.Hints[name] = h
			if h.Gone {
				v.Self.Gone = append(v.Self.Gone, string(testNodeID(name, int(name[0]-'a'))))
			}
		}
	}

	both := func(fs ...func(*View, *Planner)) func(*View, *Planner) {
		return func(v *View, r *Planner) {
			for _, f := range fs {
				f(v, r)
			}
		}
	}

	zones := func(of ...string) func(*View, *Planner) {
		return func(v *View, _ *Planner) {
			for i, z := range of {
				v.Hints[names[i]] = Hint{Zone: z}
			}
		}
	}

	for _, c := range []c{
		{name: "rest", voters: "abc"},
		{name: "a fourth alone waits for a fifth", voters: "abc", others: "d"},
		{name: "two more vote one by one", voters: "abc", others: "de", want: AddVoter, who: "d"},
		{name: "the second of them", voters: "abcd", others: "e", want: AddVoter, who: "e"},
		{name: "more than wanted are in reserve", voters: "abc", others: "de", wants: 3},
		{name: "a second vote is better than none", voters: "a", others: "b", want: AddVoter, who: "b"},
		{name: "an odd number", voters: "ab", others: "c", want: AddVoter, who: "c"},
		{name: "too short", voters: "ab", others: "c", tweak: set("c", func(c *PeerStatus) {
			c.CaughtUpSince = c.CaughtUpSince.Add(59 * time.Minute).Add(51 * time.Second)
		})},
		{name: "behind", voters: "ab", others: "c", tweak: set("c", func(c *PeerStatus) { c.CaughtUpSince = time.Time{} })},
		{name: "degraded, and the last resort", voters: "ab", others: "c", tweak: set("c", func(c *PeerStatus) { c.Degraded = true }), want: AddVoter, who: "c"},
		{name: "degraded beside another", voters: "ab", others: "cd", tweak: set("c", func(c *PeerStatus) { c.Degraded = true }), want: AddVoter, who: "d"},
		{name: "a learner by its own word", voters: "ab", others: "c", tweak: set("c", func(c *PeerStatus) { c.Learner = true })},
		{name: "a learner by hint", voters: "ab", others: "c", tweak: hint("c", Hint{Learner: true})},
		{name: "another cluster's", voters: "ab", tweak: func(v *View, _ *Planner) {
			c := healthyStatus(testNodeID("c", 2))
			c.Cluster = datadir.ClusterID{9}
			v.Statuses = append(v.Statuses, c)
		}},
		{name: "the emptiest zone first", voters: "abc", others: "de", tweak: zones("x", "y", "z", "x", ""), want: AddVoter, who: "d"},
		{name: "a zone without a voter", voters: "abc", others: "d", wants: 3, tweak: zones("x", "x", "y", "z"), want: AddVoter, who: "d"},
		{name: "a zone that has one less", voters: "abcde", others: "f", wants: 5, tweak: zones("x", "x", "y", "y", "z", "z")},
		{name: "not while somebody is silent", voters: "abc", others: "d", silent: "c", wants: 3, tweak: zones("x", "x", "y", "z")},
		{name: "a zone that has two less", voters: "abc", others: "d", wants: 3, tweak: zones("x", "x", "x", "z"), want: AddVoter, who: "d"},
		{name: "one of the fullest zone makes room", voters: "abcd", wants: 3, tweak: zones("x", "x", "x", "z"), want: Demote, who: "c"},
		{name: "a silent one makes room", voters: "abcd", silent: "b", wants: 3, want: Demote, who: "b"},

		{name: "silence removes no voter", voters: "abcd", silent: "d"},
		{name: "unless that is wished", voters: "abcd", silent: "d", dead: time.Minute, want: Remove, who: "d"},
		{name: "but not below three", voters: "abc", silent: "c", dead: time.Minute},
		{name: "first another one votes", voters: "abc", others: "d", silent: "c", dead: time.Minute, want: AddVoter, who: "d"},
		{name: "not too early", voters: "abcd", silent: "d", dead: 2 * time.Hour},
		{name: "a new leader waits as long", voters: "abcd", silent: "d", dead: time.Minute, tweak: func(v *View, _ *Planner) { v.Term = 2 }},
		{name: "failed, and all agree", voters: "abcd", silent: "d", dead: time.Minute, tweak: hint("d", Hint{State: Failed, ViewAgrees: true}), want: Remove, who: "d"},
		{name: "failed, and not all agree", voters: "abcd", silent: "d", dead: time.Minute, tweak: hint("d", Hint{State: Failed})},
		{name: "failed, says one who is unwell", voters: "abcd", silent: "d", dead: time.Minute, tweak: hint("d", Hint{State: Failed, ViewAgrees: true, Degraded: true})},
		{name: "up elsewhere", voters: "abcd", silent: "d", dead: time.Minute, tweak: hint("d", Hint{State: Suspect})},
		{name: "will be back", voters: "abcd", silent: "d", dead: time.Minute, tweak: hint("d", Hint{State: Stopped})},
		{name: "another voter vouches", voters: "abcd", silent: "d", dead: time.Minute, tweak: set("b", func(c *PeerStatus) { c.Vouched = []string{"d"} })},
		{name: "a silent learner is forgotten", voters: "abc", others: "d", silent: "d", want: Remove, who: "d"},

		{name: "gone", voters: "abc", tweak: hint("b", Hint{Gone: true}), want: Remove, who: "b"},
		{name: "another voter says so", voters: "abc", tweak: set("c", func(c *PeerStatus) { c.Gone = []string{string(testNodeID("b", 1))} }), want: Remove, who: "b"},
		{name: "this node knows better", voters: "abc", tweak: both(set("c", func(c *PeerStatus) { c.Gone = []string{string(testNodeID("b", 1))} }), hint("b", Hint{State: Alive}))},
		{name: "gone, but then no majority", voters: "abc", silent: "c", tweak: hint("b", Hint{Gone: true})},
		{name: "learners before voters", voters: "abc", others: "d", tweak: both(hint("b", Hint{Gone: true}), hint("d", Hint{Gone: true})), want: Remove, who: "d"},
		{name: "gone before silent", voters: "abcdefg", silent: "b", dead: time.Minute, tweak: hint("g", Hint{Gone: true}), want: Remove, who: "g"},
		{name: "another one votes first", voters: "abc", others: "d", tweak: hint("b", Hint{Gone: true}), want: AddVoter, who: "d"},
		{name: "who is gone stays out", voters: "abc", tweak: both(hint("d", Hint{Gone: true}), func(v *View, _ *Planner) { v.Statuses = append(v.Statuses, healthyStatus(testNodeID("d", 3))) })},
		{name: "forgotten", voters: "abc", tweak: func(v *View, _ *Planner) { v.Forgotten = map[datadir.NodeID]bool{testNodeID("b", 1): true} }, want: Remove, who: "b"},
		{name: "one that was removed too fast ago", voters: "abc", tweak: both(hint("b", Hint{Gone: true}), func(v *View, r *Planner) { r.windowEnd = v.Now.Add(time.Second) })},

		{name: "hint: learner, and another one can vote", voters: "abc", others: "d", tweak: hint("b", Hint{Learner: true}), want: AddVoter, who: "d"},
		{name: "hint: learner, and it is replaced", voters: "abcd", tweak: hint("b", Hint{Learner: true}), want: Demote, who: "b"},
		{name: "hint: learner, and nobody replaces it", voters: "abc", tweak: hint("b", Hint{Learner: true})},
		{name: "hint: the leader", voters: "abcd", tweak: hint("a", Hint{Learner: true}), want: TransferLeadership, who: "b"},
		{name: "the leader is gone", voters: "abc", tweak: hint("a", Hint{Gone: true}), want: TransferLeadership, who: "b"},
		{name: "the leader is unwell", voters: "abc", tweak: both(set("a", func(c *PeerStatus) { c.Degraded = true }), set("b", func(c *PeerStatus) { c.Degraded = true })), want: TransferLeadership, who: "c"},
		{name: "unwell, and newly elected", voters: "abc", tweak: both(set("a", func(c *PeerStatus) { c.Degraded = true }), func(v *View, _ *Planner) { v.Term = 2 })},
		{name: "all are unwell", voters: "abc", tweak: func(v *View, _ *Planner) {
			v.Self.Degraded = true
			for i := range v.Statuses {
				v.Statuses[i].Degraded = true
			}
		}},
		{name: "moved", voters: "abc", tweak: set("b", func(c *PeerStatus) { c.Addr = "elsewhere" }), want: AddVoter, who: "b"},
		{name: "a learner moved", voters: "abc", others: "d", wants: 3, tweak: set("d", func(c *PeerStatus) { c.Addr = "elsewhere" }), want: AddLearner, who: "d"},
		{name: "new", voters: "abc", tweak: func(v *View, _ *Planner) { v.Statuses = append(v.Statuses, healthyStatus(testNodeID("d", 3))) }, want: AddLearner, who: "d"},
	} {
		now := start.Add(time.Hour)
		r := &Planner{
			Timing:      TimingFor(500*time.Millisecond, c.dead),
			term:        1,
			termStart:   start,
			lastSeen:    map[datadir.NodeID]time.Time{},
			unreachable: map[datadir.NodeID]bool{},
		}

		v := View{Now: now, Term: 1, Hints: map[string]Hint{}}
		for i, n := range names {
			k := healthyStatus(testNodeID(n, i))
			k.CaughtUpSince = start

			k.Voters = 5
			if c.wants > 0 {
				k.Voters = c.wants
			}

			votes := slices.Contains([]byte(c.voters), n[0])
			if !votes && !slices.Contains([]byte(c.others), n[0]) {
				continue
			}

			v.Servers = append(v.Servers, Server{k.ID, k.Addr, votes})
			r.lastSeen[k.ID] = start
			switch {
			case n == "a":
				v.Self = k
			case !slices.Contains([]byte(c.silent), n[0]):
				v.Statuses = append(v.Statuses, k)
			}
		}

		if c.tweak != nil {
			c.tweak(&v, r)
		}

		s, _ := r.NextStep(v)
		if s.Kind != c.want || s.ID.Name() != c.who {
			t.Errorf("%s: %v %q (%s), want %v %q", c.name, s.Kind, s.ID, s.Reason, c.want, c.who)
		}

		if bad := checkStepIsSafe(v, s); bad != "" {
			t.Errorf("%s: %s", c.name, bad)
		}
	}
}

// A node that lost its directory is replaced by the new node with its name only once that node is a voter.
func TestReplaced(t *testing.T) {
	r := &Planner{Timing: TimingFor(500*time.Millisecond, 0)}
	a := healthyStatus(testNodeID("a", 1))
	b := healthyStatus(testNodeID("b", 1))
	old := healthyStatus(testNodeID("c", 1))
	fresh := healthyStatus(testNodeID("c", 2))

	v := View{Now: start, Term: 1, Self: a, Statuses: []PeerStatus{b, fresh}}
	for _, c := range []PeerStatus{a, b, old} {
		v.Servers = append(v.Servers, Server{c.ID, c.Addr, true})
	}

	do := func(want Kind, who datadir.NodeID) {
		t.Helper()
		s, _ := r.NextStep(v)
		if s.Kind != want || s.ID != who {
			t.Fatalf("%v %s (%s), want %v %s", s.Kind, s.ID, s.Reason, want, who)
		}
		v.Servers = applyStep(v.Servers, s)
	}

	do(AddLearner, fresh.ID)
	do(None, "")
	v.Statuses[1].Learner = true // it comes back as a read replica: the old vote stays
	v.Statuses[1].CaughtUpSince, v.Now = start, start.Add(time.Minute)
	do(None, "")
	v.Statuses[1].Learner = false
	do(AddVoter, fresh.ID)
	do(Remove, old.ID)
	do(None, "")
	if voters, _ := countVoters(v.Servers, func(datadir.NodeID) bool { return true }); voters != 3 {
		t.Error(v.Servers)
	}
}

// A peer can be forgotten however many were forgotten before.
func TestForgetsMany(t *testing.T) {
	b := NewPeerTable()
	for i := range 3 * maxPeers {
		id := datadir.NewNodeID(fmt.Sprint("n", i))
		b.Forget(id)
		b.Forget(id)
		if _, forgotten := b.HintsAndForgotten(); !forgotten[id] || len(forgotten) != min(i+1, maxPeers) {
			t.Fatalf("%d: %d are forgotten", i, len(forgotten))
		}
	}
}

func TestDuplicateDoesNotDisplaceLearner(t *testing.T) {
	r := &Planner{Timing: TimingFor(500*time.Millisecond, 0)}
	a := healthyStatus(testNodeID("a", 1))
	first := healthyStatus(testNodeID("b", 2))
	second := healthyStatus(testNodeID("b", 1))
	second.CaughtUpSince = start
	v := View{Now: start.Add(time.Hour), Term: 1, Self: a, Statuses: []PeerStatus{second, first}}
	v.Servers = []Server{{a.ID, a.Addr, true}, {first.ID, first.Addr, false}, {second.ID, second.Addr, false}}

	s, _ := r.NextStep(v)
	if s.Kind != None || !slices.Equal(r.NameConflicts, []NameConflict{{v.Servers[1], v.Servers[2]}}) {
		t.Errorf("both run: %+v, %+v", s, r.NameConflicts)
	}

	table := NewPeerTable()
	table.RecordStatus(second, v.Now, 0, time.Second)
	table.MarkNameTaken(second.ID)
	table.RecordStatus(second, v.Now, 0, time.Second) // an announcement that was on its way

	v.Statuses, v.Now = table.RecentStatuses(v.Now, time.Second), v.Now.Add(time.Minute)
	if s, _ := r.NextStep(v); s.Kind != None {
		t.Errorf("the first is away: %+v", s)
	}
}

func TestIndirectAddressesExpire(t *testing.T) {
	table := NewPeerTable()
	for i := range maxPeers {
		table.AddIndirectAddresses(start, fmt.Sprint("old:", i))
	}
	table.AddIndirectAddresses(start.Add(time.Hour), "new:1")
	if got := table.AnnounceTargets(map[string]bool{}, ""); !slices.Equal(got, []string{"new:1"}) {
		t.Errorf("%d addresses", len(got))
	}
}
