package glue_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts/cluster/glue"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// site has machines m0, m1 and so on. The first three are the founders, and all are seeds.
type site struct {
	t        *testing.T
	network  *memnet.Net
	seeds    []string
	machines []machine
}

func atSite(t *testing.T, size int, test func(*site)) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		s := &site{t: t, network: newNetwork(t, 1), machines: make([]machine, size)}
		for i := range size {
			s.seeds = append(s.seeds, s.network.Host(fmt.Sprint("m", i)).Addr().String()+":7946")
		}
		for i := range size {
			s.startEmpty(i)
		}

		time.Sleep(20 * time.Second)
		test(s)
	})
}

func (s *site) startEmpty(i int) {
	name := fmt.Sprint("m", i)
	host := s.network.Host(name)
	members := must(membership.Open(membership.Config{
		Name: name, Cluster: "test", Network: host, Listen: s.seeds[i], Seeds: s.seeds, ReapAfter: time.Minute,
	}))
	store := must(raftstore.Open(raftstore.Config{
		Name: name, Dir: "data", FS: disk.New(), Network: host, Listen: ":7000", Advertise: glue.Advertise(members),
		Founders: []string{"m0", "m1", "m2"},
	}))

	s.machines[i] = machine{members, store}
	s.t.Cleanup(s.machines[i].kill)
	discover(s.t, store, members)
}

func (m machine) kill() {
	if m.store != nil {
		m.store.Close()
	}
	if m.members != nil {
		m.members.Close()
	}
}

func (s *site) expectOnlyVoters(m machine, want int) {
	s.t.Helper()
	must(m.store.Put(within(s.t, 10*time.Second), "key", nil))
	if peers := m.store.Peers(); len(peers) != want || m.store.Stats().Voters != want {
		s.t.Errorf("the peers are %v; want %d voters", peers, want)
	}
}

func TestMachinesRetireTogether(t *testing.T) {
	for _, retire := range []func(context.Context, machine) error{
		func(ctx context.Context, m machine) error { return glue.Retire(ctx, m.store, m.members) },
		func(ctx context.Context, m machine) error {
			return errors.Join(m.members.Leave(ctx), m.store.Shutdown(ctx))
		},
	} {
		atSite(t, 7, func(s *site) {
			for _, remaining := range []int{3, 1} {
				leaving := len(s.machines) - remaining

				var all errgroup.Group
				for _, m := range s.machines[:leaving] {
					all.Go(func() error { return retire(within(s.t, 20*time.Second), m) })
				}
				check(all.Wait())

				s.machines = s.machines[leaving:]
				s.expectOnlyVoters(s.machines[0], remaining)
			}
		})
	}
}

func TestForgetAMachineThatGossipHasReaped(t *testing.T) {
	atSite(t, 4, func(s *site) {
		m := s.machines[0]
		err := glue.Forget(within(s.t, 5*time.Second), m.store, m.members, "m2")
		if !errors.Is(err, membership.ErrAlive) {
			s.t.Errorf("forgetting a running machine: %v", err)
		}

		s.machines[2].kill()
		time.Sleep(2 * time.Minute)
		if _, isKnown := m.members.Member("m2"); isKnown {
			s.t.Fatal("gossip still knows m2")
		}

		// Several lost packets in a row would fail the standby's probe, as in the next test.
		s.network.SetLinks(memnet.Link{Latency: time.Millisecond})
		check(glue.Forget(within(s.t, 20*time.Second), m.store, m.members, "m2"))
		s.expectOnlyVoters(m, 3)
	})
}

// A dead voter adds nothing to the quorum, so its removal does not wait for a standby.
func TestForgetWhileTheStandbyFailsItsProbe(t *testing.T) {
	atSite(t, 4, func(s *site) {
		m := s.machines[0]
		s.network.SetLinks(memnet.Link{Latency: time.Millisecond})
		s.machines[2].kill()
		time.Sleep(20 * time.Second)

		s.network.Partition([]string{"m3"})
		check(glue.Forget(within(s.t, 20*time.Second), m.store, m.members, "m2"))
		if voters := m.store.Stats().Voters; voters != 2 {
			s.t.Errorf("%d voters while the standby is cut off", voters)
		}

		s.network.Heal()
		time.Sleep(20 * time.Second)
		s.expectOnlyVoters(m, 3)
	})
}

func TestFoundersWaitForTheSeedsOfGossip(t *testing.T) {
	atSite(t, 5, func(s *site) {
		s.network.Partition([]string{"m3", "m4"})
		for _, m := range s.machines[:3] {
			m.kill()
		}
		for i := range 3 {
			s.startEmpty(i)
		}

		founder := s.machines[0].store
		if err := founder.WaitReady(within(s.t, 15*time.Second)); !strings.Contains(fmt.Sprint(err), s.seeds[3]) {
			s.t.Errorf("while two seeds are silent: %v", err)
		}

		s.network.Heal()
		time.Sleep(20 * time.Second)
		if got, want := founder.Stats().Cluster, s.machines[3].store.Stats().Cluster; got != want {
			s.t.Errorf("a founder is in the cluster %q, and a survivor in %q", got, want)
		}
	})
}
