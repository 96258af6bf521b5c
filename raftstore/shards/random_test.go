package shards_test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/shards"
)

// TestRandomChanges checks the guarantees under stops, joins, crashes, pauses and partitions:
//
//  1. In the store's order, the tokens of a shard's writes never fall. No planned move overlaps.
//  2. Each shard gets an owner again.
//  3. The counts end within one of each other, and a single stop or join moves no more shards than it must.
func TestRandomChanges(t *testing.T) {
	for seed := range scale.Seeds(t, 100) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			inLab(t, 1+random.IntN(24), func(l *lab) {
				s := &scenario{lab: l, random: random, hosts: []string{"n0", "n1", "n2", "a", "b", "c"}}
				l.work = s.writeTokens
				l.join(s.hosts[random.IntN(len(s.hosts))])
				l.awaitBalance()

				first := l.Leader().Revision() + 1
				for range 8 {
					s.change()
				}
				s.checkTokens(first)
			}, raftstoretest.Seed(int64(seed)))
		})
	}
}

type scenario struct {
	*lab
	random *rand.Rand
	hosts  []string
}

// writeTokens takes a while to return. It then leaves a write behind, as a process does that is paused.
func (s *scenario) writeTokens(ctx context.Context, m *member, held *shards.Held) error {
	write := func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()

		key, token := fmt.Sprint("/tokens/", held.Shard()), strconv.FormatUint(held.Token(), 10)
		_, _ = m.store.Put(ctx, key, []byte(token), raftstore.If(held.Fence())) // checkTokens judges those that succeed
	}

	write(ctx)
	<-ctx.Done()
	time.Sleep(time.Duration(held.Shard()%3) * 200 * time.Millisecond)

	go func() {
		for i := 0; i < 3 && retry.Sleep(s.Context(), 7*time.Second); i++ {
			write(s.Context())
		}
	}()
	return nil
}

func (s *scenario) change() {
	host := s.hosts[s.random.IntN(len(s.hosts))]
	switch s.random.IntN(4) {
	case 0, 1:
		s.joinOrLeaveAlone(host)
	case 2:
		for range 4 { // without a wait for the moves
			s.joinOrLeave(s.hosts[s.random.IntN(len(s.hosts))])
			time.Sleep(time.Duration(s.random.IntN(300)) * time.Millisecond)
		}
	default:
		s.fail(host)
	}

	s.awaitBalance()
	time.Sleep(time.Duration(s.random.IntN(3)) * time.Second)
	s.awaitBalance()
}

func (s *scenario) joinOrLeave(host string) {
	switch {
	case s.members[host] == nil:
		s.join(host)
	case len(s.members) > 1:
		s.leave(host)
	}
}

func (s *scenario) joinOrLeaveAlone(host string) {
	counts, _ := s.countRunning()
	must := counts[host]
	if s.members[host] == nil {
		must = s.shards / (len(s.members) + 1)
	} else if len(s.members) == 1 {
		return
	}

	if m := s.observe(func() { s.joinOrLeave(host) }); m.count != must || m.overlaps > 0 {
		s.Fatalf("the change of %s in %v has made %+v; want %d moves", host, counts, m, must)
	}
}

// fail takes one host out, so the store keeps its quorum. The outage is shorter or longer than a lease.
func (s *scenario) fail(host string) {
	isNode, failed := slices.Contains(s.Names(), host), s.members[host]
	mend := s.Heal
	switch kind := s.random.IntN(3); {
	case isNode && kind == 0:
		s.Pause(host)
		mend = func() { s.Resume(host) }
	case isNode && kind == 1:
		s.Crash(host)
		mend = func() {
			s.Restart(host)
			if failed != nil {
				s.join(host)
			}
		}
	default:
		s.Partition([]string{host})
	}

	time.Sleep(time.Duration(s.random.IntN(6000)) * time.Millisecond)
	if failed != nil && len(s.members) > 1 && s.random.IntN(2) == 0 {
		others := maps.Clone(s.members)
		delete(s.members, host)
		s.awaitBalance()
		s.members = others
	}

	mend()
	time.Sleep(15 * time.Second) // a lease that the outage has worn out ends
}

func (s *scenario) checkTokens(from raftstore.Revision) {
	time.Sleep(30 * time.Second) // for the writes that were left behind
	last, err := s.Leader().Put(s.Context(), "/tokens/end", []byte("0"))
	s.check(err)

	highest := map[string]uint64{}
	for batch, err := range s.Leader().History(s.Context(), raftstore.Range{Prefix: "/tokens/"}, from) {
		s.check(err)
		for _, change := range batch.Changes {
			token, err := strconv.ParseUint(string(change.KV.Value), 10, 64)
			s.check(err)
			if token < highest[change.KV.Key] {
				s.Fatalf("%s is written with the token %d after %d", change.KV.Key, token, highest[change.KV.Key])
			}
			highest[change.KV.Key] = token
		}
		if batch.Revision >= last {
			return
		}
	}
}
