package raftstore_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// startDiscovery lets nodes follow hints until stop.
func startDiscovery(
	t *testing.T, ctx context.Context, hints []raftstore.Peer, stores ...*raftstore.Store,
) (stop func()) {
	run, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	for _, s := range stores {
		wg.Go(func() {
			err := s.Discover(run, clusterparts.Of(raftstore.Peer.Key, hints...))
			if err != nil && !errors.Is(err, raftstore.ErrRemoved) && !errors.Is(err, clusterparts.ErrClosed) {
				t.Error(err)
			}
		})
	}

	return func() { cancel(); wg.Wait() }
}

// Forget works on any node, for lost and running peers, but never removes the majority.
// The node may stop before or after it sees its own removal.
func TestNodeForgetsItself(t *testing.T) {
	for _, delay := range []time.Duration{0, 100 * time.Millisecond} {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			c := raftstoretest.New(t, 3)
			leader, leaving := c.Leader(), c.Follower()
			name := leaving.Stats().Name
			c.Delay(leader.Stats().Name, name, delay)
			if err := leaving.Forget(ctx, name); err != nil {
				t.Error(err)
			}

			c.Until("it has stopped", func() bool { return errors.Is(leaving.Err(), raftstore.ErrRemoved) })
			if got := voterNames(leader); slices.Contains(got, name) {
				t.Errorf("voters: %v", got)
			}
		})
	}
}

func TestForget(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 5)
		for _, bad := range []string{"", "a b"} {
			var fe *clusterparts.FieldError
			if err := c.Any().Forget(ctx, bad); !errors.As(err, &fe) {
				t.Errorf("%q: %v", bad, err)
			}
		}

		if err := c.Any().Forget(ctx, "nobody"); err != nil {
			t.Errorf("nobody: %v", err)
		}

		lead := c.Leader()
		var rest []string
		for _, n := range c.Names() {
			if c.Node(n) != lead {
				rest = append(rest, n)
			}
		}

		asked := c.Node(rest[0])
		c.Kill(rest[1])
		c.Kill(rest[2])
		time.Sleep(10 * time.Second)

		// Two of five are down. Removing a live one would leave two of four.
		if err := asked.CheckForget(ctx, rest[3]); !errors.Is(err, raftstore.ErrNoMajority) {
			t.Errorf("the check lets the majority be taken away: %v", err)
		}
		if err := asked.CheckForget(ctx, rest[1]); err != nil || len(asked.Peers()) != 5 {
			t.Errorf("the check of a dead peer returns %v, and leaves %v", err, asked.Peers())
		}

		if err := asked.Forget(ctx, rest[3]); !errors.Is(err, raftstore.ErrNoMajority) {
			t.Errorf("the majority is taken away: %v", err)
		}
		if err := asked.Forget(ctx, rest[1]); err != nil {
			t.Error(err)
		}
		if got := voterNames(asked); len(got) != 4 || slices.Contains(got, rest[1]) {
			t.Errorf("voters: %v", got)
		}

		if err := lead.Forget(ctx, rest[2]); err != nil {
			t.Error(err)
		}

		// One that runs, and then the leader.
		if err := asked.Forget(ctx, rest[3]); err != nil {
			t.Error(err)
		}

		c.Until("it knows", func() bool { return errors.Is(c.Node(rest[3]).Err(), raftstore.ErrRemoved) })
		if err := asked.Forget(ctx, lead.Stats().Name); err != nil {
			t.Error(err)
		}

		c.Until("the old leader knows", func() bool { return errors.Is(lead.Err(), raftstore.ErrRemoved) })
		mustPut(t, ctx, asked, "k", "v")
		if st := asked.Stats(); st.Peers != 1 || !st.Leading {
			t.Errorf("%+v", st)
		}
		if err := asked.Forget(ctx, asked.Stats().Name); !errors.Is(err, raftstore.ErrNoMajority) {
			t.Errorf("the last one forgets itself: %v", err)
		}

		// There is no leader to ask.
		short, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()

		two := raftstoretest.New(t, 2)
		other := two.Follower()
		two.Kill(two.Leader().Stats().Name)

		err := other.Forget(short, "n0")
		if !errors.Is(err, raftstore.ErrNoLeader) && !errors.Is(err, raftstore.ErrNoMajority) {
			t.Errorf("without a leader: %v", err)
		}

		// With an empty directory, its name may come back.
		c.Kill(rest[1])
		c.Wipe(rest[1])
		c.Restart(rest[1])
		wantValue(t, ctx, c.Node(rest[1]), "k", "v")
	})
}

// DeadAfter removes an unreachable voter, unless discovery vouches for it or fewer than three would remain.
func TestDeadAfter(t *testing.T) {
	scale.Gate(t)

	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 5, raftstoretest.Configure(func(cfg *raftstore.Config) {
			cfg.DeadAfter = time.Minute
		}))

		var rest []string
		for _, n := range c.Names() {
			if c.Node(n) != c.Leader() {
				rest = append(rest, n)
			}
		}

		stop := startDiscovery(t, ctx, []raftstore.Peer{{Name: rest[0], State: raftstore.PeerStopped}}, c.Node(rest[2]))
		c.Kill(rest[0])
		time.Sleep(fullOrQuick(2*time.Minute, 66*time.Second))
		if got := voterNames(c.Leader()); len(got) != 5 {
			t.Errorf("one that will be back is removed: %v", got)
		}

		stop()
		stop = startDiscovery(t, ctx, []raftstore.Peer{{Name: rest[0], State: raftstore.PeerFailed, ViewAgrees: true}},
			c.Node(rest[2]))
		c.Until("it is removed", func() bool { return len(voterNames(c.Leader())) == 4 })
		stop()
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
		defer cancel()

		c.Kill(rest[1])
		time.Sleep(30 * time.Second)
		if got := voterNames(c.Leader()); len(got) != 4 {
			t.Errorf("one is removed too early: %v", got)
		}

		time.Sleep(fullOrQuick(time.Minute, 36*time.Second))
		if got := voterNames(c.Leader()); len(got) != 3 {
			t.Errorf("one that is dead is not removed: %v", got)
		}

		// The third of three voters is not removed.
		c.Kill(rest[2])
		time.Sleep(fullOrQuick(2*time.Minute, 66*time.Second))
		if got := voterNames(c.Leader()); len(got) != 3 {
			t.Errorf("the third of three is removed: %v", got)
		}

		// They come back, from their own directories: they learn, and then vote.
		for _, n := range rest[:3] {
			c.Restart(n)
		}

		c.Ready()
		mustPut(t, ctx, c.Node(rest[0]), "k", "v")
		c.Until("all vote", func() bool { return len(voterNames(c.Leader())) == 5 })
	})
}

// An odd number of nodes vote, and standby learners replace removed voters.
func TestStandbyLearners(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		fourth := c.Add(nil)
		time.Sleep(fullOrQuick(30*time.Second, 13*time.Second))
		if got := voterNames(c.Leader()); len(got) != 3 {
			t.Errorf("four vote: %v", got)
		}

		for range 3 {
			c.Add(nil)
		}

		c.Until("five vote", func() bool { return len(voterNames(c.Leader())) == 5 })
		time.Sleep(fullOrQuick(30*time.Second, 13*time.Second))
		if st := c.Leader().Stats(); st.Voters != 5 || st.Peers != 7 {
			t.Errorf("%+v", st)
		}

		for _, n := range voterNames(c.Leader()) {
			if n != c.Leader().Stats().Name && n != fourth {
				c.Kill(n)
				if err := c.Leader().Forget(ctx, n); err != nil {
					t.Fatal(err)
				}
				break
			}
		}

		c.Until("one of the reserve votes", func() bool {
			st := c.Leader().Stats()
			return st.Voters == 5 && st.Peers == 6
		})
	})
}

// The voters are spread over the zones, also when a zone comes late.
func TestZones(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3, raftstoretest.Configure(func(cfg *raftstore.Config) { cfg.Voters = 3 }))
		for range 2 {
			c.Add(nil)
		}

		c.Until("all are known", func() bool { return len(c.Leader().Peers()) == 5 })
		hints := []raftstore.Peer{
			{Name: "n0", Zone: "x"}, {Name: "n1", Zone: "x"}, {Name: "n2", Zone: "x"}, {Name: "n3", Zone: "y"},
			{Name: "n4", Zone: "z"},
		}
		defer startDiscovery(t, ctx, hints, c.Stores()...)()

		c.Until("each zone has a voter", func() bool {
			got := voterNames(c.Leader())
			return len(got) == 3 && slices.Contains(got, "n3") && slices.Contains(got, "n4")
		})

		leader := c.Leader()
		time.Sleep(fullOrQuick(time.Minute, 12*time.Second))
		if got := voterNames(c.Leader()); len(got) != 3 || c.Leader() != leader {
			t.Errorf("no rest: %v", got)
		}

		mustPut(t, ctx, c.Node("n1"), "k", "v")
	})
}

// A leader whose discovery source is degraded transfers leadership to a healthy voter.
func TestDegradedLeader(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		var hints []raftstore.Peer
		for _, n := range c.Names() {
			hints = append(hints, raftstore.Peer{Name: n, State: raftstore.PeerAlive, Degraded: true})
		}

		lead, unwell := c.Leader(), c.Follower()
		defer startDiscovery(t, ctx, hints, lead, unwell)()

		c.Until("another one leads", func() bool { return c.Leader() != lead })
		if c.Leader() == unwell {
			t.Error("one that is unwell leads")
		}

		time.Sleep(fullOrQuick(time.Minute, 12*time.Second))
		if l := c.Leader(); l == lead || l == unwell {
			t.Error("one that is unwell leads again")
		}
	})
}

// A voter that must become a learner is demoted only after it has a replacement.
func TestDemoted(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		for _, who := range []string{"follower", "leader"} {
			s := c.Leader()
			if who == "follower" {
				s = c.Follower()
			}

			name := s.Stats().Name
			stop := startDiscovery(t, ctx, []raftstore.Peer{{Name: name, Learner: true}}, c.Stores()...)
			time.Sleep(fullOrQuick(30*time.Second, 3*time.Second))
			if !slices.Contains(voterNames(c.Leader()), name) {
				t.Errorf("the %s votes no more, and nobody instead", who)
			}

			c.Add(nil)
			c.Until("it learns", func() bool {
				got := voterNames(c.Leader())
				return len(got) == 3 && !slices.Contains(got, name)
			})

			stop()
			want := "k" + name
			mustPut(t, ctx, s, want, "v")
		}
	})
}

// Many read replicas: they serve reads, watches and writes, and neither vote nor count.
func TestReadReplicas(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		first := mustPut(t, ctx, c.Any(), "k", "0")

		var replicas []string
		for range 1 + scale.N(5) {
			replicas = append(replicas, c.Add(func(cfg *raftstore.Config) { cfg.Learner = true }))
		}

		c.Ready()
		if st := c.Leader().Stats(); st.Voters != 3 || st.Peers != 3+len(replicas) {
			t.Errorf("%d voters of %d", st.Voters, st.Peers)
		}

		seen := make(chan string, len(replicas))
		run, stop := context.WithCancel(ctx)
		var wg sync.WaitGroup
		for _, n := range replicas {
			s := c.Node(n)
			wantValue(t, ctx, s, "k", "0")
			wantValue(t, ctx, s, "k", "0", raftstore.Local())
			wantValue(t, ctx, s, "k", "0", raftstore.MinRevision(first))

			wg.Go(func() {
				for ev, err := range s.Watch(run, raftstore.Range{Prefix: "k"}) {
					if err == nil && ev.Op == clusterparts.Put && string(ev.Value.Value) == "1" {
						seen <- n
					}
				}
			})
		}

		mustPut(t, ctx, c.Node(replicas[0]), "k", "1")
		for range replicas {
			<-seen
		}

		stop()
		wg.Wait()

		// Without the majority of the voters nothing is linearizable, however many replicas there are.
		var cut []string
		for _, n := range voterNames(c.Leader()) {
			if n != c.Leader().Stats().Name {
				cut = append(cut, n)
			}
		}

		c.Partition(cut)
		short, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()

		var bad sync.WaitGroup
		for _, n := range replicas {
			bad.Go(func() {
				if _, err := c.Node(n).Get(short, "k"); !errors.Is(err, raftstore.ErrNoLeader) {
					t.Errorf("a read without a majority: %v", err)
				}
			})
		}

		bad.Wait()
		for _, n := range replicas {
			wantValue(t, ctx, c.Node(n), "k", "1", raftstore.Local())
		}

		c.Heal()
		c.Ready()

		// A majority of the voters is enough, however few replicas there are.
		for _, n := range replicas {
			c.Kill(n)
		}

		mustPut(t, ctx, c.Leader(), "k", "2")
		if !fullScale() {
			return // what follows takes ten minutes of nine nodes' heartbeats
		}

		// Absent learners are removed, and added again when they return.
		c.Restart(replicas[0])
		ctx, cancel2 := context.WithTimeout(context.Background(), time.Hour)
		defer cancel2()

		time.Sleep(11 * time.Minute)
		if st := c.Leader().Stats(); st.Voters != 3 || st.Peers != 4 {
			t.Errorf("%d voters of %d", st.Voters, st.Peers)
		}

		c.Restart(replicas[1])
		wantValue(t, ctx, c.Node(replicas[1]), "k", "2")
		c.Until("it is a peer", func() bool { return c.Leader().Stats().Peers == 5 })
	})
}

// loadDivisor thins out the write load below full scale.
func loadDivisor() int { return fullOrQuick(1, 12) }

// startWriteLoad puts through all nodes that are up, again and again, until stop, which returns what was acknowledged.
func startWriteLoad(ctx context.Context, c *raftstoretest.Cluster) (stop func() map[string]bool) {
	run, cancel := context.WithCancel(ctx)
	var mu sync.Mutex

	var wg sync.WaitGroup
	acked := map[string]bool{}
	for w := range 6 {
		wg.Go(func() {
			for i := 0; run.Err() == nil; i++ {
				all := c.Stores()
				key := fmt.Sprintf("w%d/%d", w, i)
				short, cancel := context.WithTimeout(run, 3*time.Second)
				if _, err := all[(w+i)%len(all)].Put(short, key, []byte(key)); err == nil {
					mu.Lock()
					acked[key] = true
					mu.Unlock()
				}

				cancel()
				select {
				case <-time.After(time.Duration(loadDivisor()) * 20 * time.Millisecond):
				case <-run.Done():
				}
			}
		})
	}

	return func() map[string]bool {
		cancel()
		wg.Wait()
		return acked
	}
}

// Under load, leadership is transferred and nodes restart, lose their directories, join and leave. No acknowledged
// write is lost, and a transfer does not wait for a timeout.
func TestMembersUnderLoad(t *testing.T) {
	scale.Gate(t)

	inVirtualTime(t, func(t *testing.T, _ context.Context) {
		ctx, cancel := context.WithTimeout(context.Background(), time.Hour)
		defer cancel()

		c := raftstoretest.New(t, 3, raftstoretest.Configure(func(cfg *raftstore.Config) {
			cfg.SnapshotBytes = int64(64<<10) / int64(loadDivisor())
		}))

		stop := startWriteLoad(ctx, c)
		pause := func(begin time.Time, what string) {
			t.Helper()
			short, cancel := context.WithTimeout(ctx, 10*time.Second)
			defer cancel()
			if _, err := c.Follower().Put(short, "probe", nil); err != nil {
				t.Errorf("after %s: %v", what, err)
			}
			if d := time.Since(begin); d > 200*time.Millisecond {
				t.Errorf("%s: the next put took %v", what, d)
			}
		}

		for range 5 {
			time.Sleep(300 * time.Millisecond)
			begin := time.Now()
			if err := c.Leader().TransferLeadership(ctx, ""); err != nil {
				t.Errorf("transfer: %v", err)
			}
			pause(begin, "a transfer")
		}

		for range 3 {
			time.Sleep(300 * time.Millisecond)
			name := c.Leader().Stats().Name
			begin := time.Now()
			if err := c.Node(name).Shutdown(ctx); err != nil {
				t.Error(err)
			}

			c.Stop(name)
			pause(begin, "Shutdown of the leader")
			c.Restart(name)
			c.Ready()
		}

		for range 3 {
			name := c.Follower().Stats().Name
			c.Kill(name)
			time.Sleep(2 * time.Second)
			c.Restart(name)
			c.Ready()
		}

		// The log that an empty follower would need is gone: it gets a snapshot.
		name := c.Follower().Stats().Name
		c.Kill(name)
		c.Wipe(name)
		time.Sleep(time.Second)
		c.Restart(name)
		c.Until("it is there", func() bool { return c.Node(name).Stats().Restored > 0 })

		c.Until("it has its vote again", func() bool {
			st := c.Leader().Stats()
			return st.Voters == 3 && st.Peers == 3
		})

		more := []string{c.Add(nil), c.Add(nil)}
		c.Until("five vote", func() bool { return len(voterNames(c.Leader())) == 5 })
		for _, n := range more {
			if err := c.Any().Forget(ctx, n); err != nil {
				t.Error(err)
			}
			c.Until("it knows", func() bool { return errors.Is(c.Node(n).Err(), raftstore.ErrRemoved) })
			c.Stop(n)
		}

		acked := stop()
		c.Ready()
		t.Logf("%d puts were acknowledged", len(acked))
		if len(acked)*loadDivisor() < 1000 {
			t.Errorf("only %d puts were acknowledged", len(acked))
		}

		for key := range acked {
			for _, s := range c.Stores() {
				wantValue(t, ctx, s, key, key)
			}
		}
	})
}
