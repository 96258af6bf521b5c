package shards_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/shards"
)

func TestLargeGroupMovesQuicklyAndRests(t *testing.T) {
	scale.Gate(t)

	inLab(t, 4096, func(l *lab) {
		l.slowDown("a", "b")
		l.join("n0", "n1", "n2", "a", "b")
		l.awaitBalance()

		for _, name := range []string{"a", "n1"} {
			counts, _ := l.countRunning()
			stop, join := l.observe(func() { l.leave(name) }), l.observe(func() { l.join(name) })
			l.Logf("%s stops: %+v; joins: %+v", name, stop, join)
			if stop.count != counts[name] || join.count != 4096/5 || stop.overlaps+join.overlaps > 0 ||
				max(stop.longestGap, join.longestGap) >= 100*time.Millisecond {
				l.Errorf("%s had %d shards; its stop made %+v, and its return %+v", name, counts[name], stop, join)
			}
		}

		leases, err := l.Leader().Leases(l.Context())
		l.check(err)
		revision := l.Leader().Revision()
		time.Sleep(time.Minute)
		if len(leases) != 5 || l.Leader().Revision() != revision {
			l.Errorf("at rest there are %d leases and %d writes", len(leases), l.Leader().Revision()-revision)
		}

		crashed := time.Now()
		l.Partition([]string{"b"})
		delete(l.members, "b")
		l.awaitBalance()
		if took := time.Since(crashed); took > 6*time.Second {
			l.Errorf("the shards of a silent member have moved after %v", took)
		}
	})
}

func TestFenceNeverHoldsAgain(t *testing.T) {
	inLab(t, 2, func(l *lab) {
		l.join("a")
		l.awaitBalance()
		l.observe(func() { l.join("b") })
		l.observe(func() { l.leave("b") }) // the shard returns to the same member and lease

		runs := l.history()[1]
		if len(runs) != 3 || runs[0].held.Token() >= runs[1].held.Token() ||
			runs[1].held.Token() >= runs[2].held.Token() {
			l.Fatalf("the runs of the shard are %+v", runs)
		}

		for _, s := range []store{l.Leader(), l.members["a"].store} {
			l.expectLost(s, runs[0].held)
			_, err := s.Put(l.Context(), "/written", nil, raftstore.If(runs[2].held.Fence()))
			l.check(err)
		}
	})
}

func TestFunctionSavesItsStateBeforeTheShardMoves(t *testing.T) {
	inLab(t, 4, func(l *lab) {
		l.work = func(ctx context.Context, m *member, held *shards.Held) error {
			<-ctx.Done()
			time.Sleep(time.Duration(held.Shard()) * time.Second)
			if _, err := m.store.Put(context.Background(), "/saved", nil, raftstore.If(held.Fence())); err != nil {
				l.Errorf("saving shard %d: %v", held.Shard(), err)
			}
			return nil
		}
		l.join("a")
		l.awaitBalance()

		for _, change := range []func(){func() { l.join("b") }, func() { l.leave("a") }} {
			if m := l.observe(change); m.count != 2 || m.overlaps > 0 || m.longestGap > 100*time.Millisecond {
				l.Errorf("the moves are %+v; want two, of which neither waits for the other", m)
			}
		}
		l.leave("b")
	})
}

func TestFunctionThatHangsLosesItsShard(t *testing.T) {
	for _, isStop := range []bool{false, true} {
		inLab(t, 2, func(l *lab) {
			l.work = func(context.Context, *member, *shards.Held) error {
				<-l.Context().Done()
				return nil
			}
			l.joinAs(shards.Member{Name: "a", StopTimeout: 3 * time.Second})
			l.awaitBalance()

			began := time.Now()
			l.join("b")
			if a := l.members["a"]; isStop {
				a.stop()
				<-a.done
				if !errors.Is(a.err, shards.ErrNotSaved) || !errors.Is(a.err, context.DeadlineExceeded) {
					l.Errorf("Run returns %v", a.err)
				}
			}
			l.Until("the move", func() bool { return len(l.history()[1]) == 2 })

			runs := l.history()[1]
			if took := runs[1].began.Sub(began); took < 3*time.Second || took > 3100*time.Millisecond {
				l.Errorf("the shard has moved after %v", took)
			}
			l.expectLost(l.Leader(), runs[0].held)
		})
	}
}

func TestFunctionThatFailsRunsAgainAlone(t *testing.T) {
	inLab(t, 4, func(l *lab) {
		l.work = func(ctx context.Context, _ *member, held *shards.Held) error {
			switch held.Shard() {
			case 0:
				return errors.New("it fails")
			case 1:
				panic("it panics")
			case 2:
				<-ctx.Done()
			}
			return nil
		}
		l.join("a")
		time.Sleep(5 * time.Minute)

		runs, stats := l.history(), l.members["a"].Stats()
		for _, failed := range runs[:2] {
			if len(failed) < 10 || len(failed) > 40 || failed[0].held != failed[len(failed)-1].held {
				l.Errorf("a function that fails has run %d times; want pauses that grow, in one tenure", len(failed))
			}
		}
		if len(runs[2]) != 1 || len(runs[3]) != 1 || stats.Local != 4 ||
			int(stats.Failures) != len(runs[0])+len(runs[1]) {
			l.Errorf("the others have run %d and %d times; %+v", len(runs[2]), len(runs[3]), stats)
		}
	})
}

func TestRestartWithKeepForMovesNothing(t *testing.T) {
	inLab(t, 14, func(l *lab) {
		names := []string{"a", "b", "c"}
		for _, name := range names {
			l.joinAs(shards.Member{Name: name, KeepFor: time.Minute})
		}
		l.awaitBalance()

		settled := l.history()
		for _, name := range names {
			l.leave(name)
			time.Sleep(30 * time.Second)
			if s := l.open(l.Leader()).Stats(); s.Kept < 4 || s.Kept != s.Unowned || s.Members != 2 || s.Moving > 0 {
				l.Errorf("while %s restarts: %+v", name, s)
			}
			l.joinAs(shards.Member{Name: name, KeepFor: time.Minute})
			l.awaitBalance()
		}

		for shard, runs := range l.history() {
			since := runs[len(settled[shard])-1:]
			if len(since) != 2 || since[0].member != since[1].member {
				l.Errorf("the runs of shard %d are %+v; want one more, by the same member", shard, since)
			}
		}

		time.Sleep(time.Second)
		if kept, err := l.Leader().Count(l.Context(), raftstore.Range{Prefix: "/shards/g/kept/"}); kept > 0 {
			l.Errorf("%d members still have shards kept for them, %v", kept, err)
		}

		if m := l.observe(func() { l.leave("a") }); m.longestGap < time.Minute || m.longestGap > 61*time.Second {
			l.Errorf("the shards of a member that stays away: %+v", m)
		}
	})
}

func TestAbsentMemberGetsNoFurtherShards(t *testing.T) {
	inLab(t, 12, func(l *lab) {
		l.joinAs(shards.Member{Name: "a", KeepFor: time.Hour})
		l.join("b", "c")
		l.awaitBalance()

		l.leave("a")
		l.leave("b")
		time.Sleep(time.Second)
		if s := l.members["c"].Stats(); s.Local != 8 || s.Kept != 4 {
			l.Errorf("got %+v", s)
		}
	})
}

func TestAnybodyFindsTheOwner(t *testing.T) {
	inLab(t, 8, func(l *lab) {
		onlooker := l.open(l.openClient("onlooker"))
		if owner, ok := onlooker.Owner("key"); ok {
			l.Errorf("without members the owner is %+v", owner)
		}

		brief, cancel := context.WithTimeout(l.Context(), time.Second)
		defer cancel()
		if _, err := onlooker.WaitOwner(brief, "key"); !errors.Is(err, context.DeadlineExceeded) {
			l.Errorf("the wait gives %v", err)
		}

		l.join("a")
		first, err := onlooker.WaitOwner(l.Context(), "key")
		if err != nil || first.Name != "a" || first.Addr != "http://a" || first.Held != nil {
			l.Errorf("the owner is %+v, %v", first, err)
		}

		l.join("n0")
		l.awaitBalance()
		for i := range 100 {
			key := fmt.Sprint("key-", i)
			runs := l.history()[onlooker.ShardOf(key)]
			want := runs[len(runs)-1]
			for name, m := range l.members {
				got, _ := m.Owner(key)
				if got.Name != want.member || got.Token != want.held.Token() ||
					(got.Held == want.held) != (name == want.member) {
					l.Errorf("%s finds %+v for %s; want %+v", name, got, key, want)
				}
			}
		}

		onlooker.Close()
		if _, err := onlooker.WaitOwner(l.Context(), "key"); !errors.Is(err, clusterparts.ErrClosed) {
			l.Errorf("after Close the wait gives %v", err)
		}
	})
}

func TestMemberNeedsNoFunction(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		g := l.open(l.Leader())
		ctx, stop := context.WithCancel(l.Context())
		go func() {
			defer stop()
			if owner, err := g.WaitOwner(ctx, "key"); owner.Held == nil {
				l.Errorf("the owner is %+v, %v", owner, err)
			}
			time.Sleep(time.Second)
		}()

		l.check(g.Run(ctx, shards.Member{Name: "a"}, nil))
		if failures := g.Stats().Failures; failures > 0 {
			l.Errorf("there were %d failures", failures)
		}
	})
}

func TestMemberThatIsCutOffServesNothing(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		l.join("a")
		l.awaitBalance()
		l.Partition([]string{"a"})
		time.Sleep(5 * time.Second)

		if owner, ok := l.members["a"].Owner("key"); ok {
			l.Errorf("the owner is %+v", owner)
		}

		l.Heal()
		owner, err := l.members["a"].WaitOwner(l.Context(), "key")
		if err != nil || owner.Held == nil || owner.Held == l.history()[0][0].held {
			l.Errorf("the owner is %+v, %v; want a new tenure", owner, err)
		}
	})
}

func TestShardsHaveOwnersSoonAfterAnOutage(t *testing.T) {
	inLab(t, 4, func(l *lab) {
		l.joinAs(shards.Member{Name: "n0", TTL: time.Minute})
		l.awaitBalance()
		l.Partition([]string{"n0"}, []string{"n1"}, []string{"n2"})
		time.Sleep(2 * time.Minute)

		healed := time.Now()
		l.Heal()
		l.awaitBalance()
		if took := time.Since(healed); took > 15*time.Second {
			l.Errorf("the shards have owners after %v; want no wait for the former lease", took)
		}
	})
}

func TestSlowFunctionsShareTheirReleases(t *testing.T) {
	inLab(t, 1000, func(l *lab) {
		l.work = func(ctx context.Context, _ *member, held *shards.Held) error {
			<-ctx.Done()
			time.Sleep(time.Duration(held.Shard()) * time.Millisecond)
			return nil
		}
		l.join("a", "b")
		l.awaitBalance()

		before := l.Leader().Revision()
		m := l.observe(func() { l.leave("a") })
		if writes := l.Leader().Revision() - before; writes > 200 || m.longestGap >= 100*time.Millisecond {
			l.Errorf("the moves %+v have taken %d writes", m, writes)
		}
		l.leave("b")
	})
}

func TestMappingIsFixedAndAllocatesNothing(t *testing.T) {
	inLab(t, 1000, func(l *lab) {
		l.join("n0")
		l.awaitBalance()

		// These are the first 16 digits of what sha256sum prints.
		g := l.members["n0"]
		for key, want := range map[string]uint64{"": 0xe3b0c44298fc1c14, "abc": 0xba7816bf8f01cfea} {
			if got := g.ShardOf(key); got != int(want%1000) {
				l.Errorf("the shard of %q is %d, want %d", key, got, want%1000)
			}
		}

		long := strings.Repeat("k", 500)
		if allocations := testing.AllocsPerRun(1000, func() { g.Owner(long) }); allocations > 0 {
			l.Errorf("Owner allocates %v times", allocations)
		}
	})
}

func TestOtherSettingsAreRejected(t *testing.T) {
	inLab(t, 8, func(l *lab) {
		other := shards.Config{Name: "g", Shards: 16}
		early, err := shards.Open(l.Context(), l.Leader(), other)
		l.check(err)
		defer early.Close()

		l.join("a")
		l.awaitBalance()

		_, openErr := shards.Open(l.Context(), l.Leader(), other)
		brief, cancel := context.WithTimeout(l.Context(), time.Second)
		defer cancel()

		runErr := early.Run(brief, shards.Member{Name: "b"}, nil)
		for _, err := range []error{openErr, runErr, early.Err()} {
			if !errors.Is(err, shards.ErrShardCount) {
				l.Errorf("got %v, want ErrShardCount", err)
			}
		}
		if slices.ContainsFunc(l.history(), func(runs []run) bool { return len(runs) != 1 }) {
			l.Error("a shard has moved")
		}

		_, err = l.Leader().Put(l.Context(), "/shards/later/settings", []byte(`{"version":2,"shards":8}`))
		l.check(err)
		_, err = shards.Open(l.Context(), l.Leader(), shards.Config{Name: "later", Shards: 8})
		if !errors.Is(err, raftstore.ErrVersion) {
			l.Errorf("a later format gives %v", err)
		}
	})
}

func TestRowsHaveFormat1(t *testing.T) {
	inLab(t, 2, func(l *lab) {
		l.joinAs(shards.Member{Name: "a", KeepFor: time.Hour})
		l.join("b")
		l.awaitBalance()
		time.Sleep(time.Second)
		kept := slices.IndexFunc(l.history(), func(runs []run) bool { return runs[len(runs)-1].member == "a" })
		l.leave("a")

		var got []string
		for kv, err := range l.Leader().Range(l.Context(), raftstore.Range{Prefix: "/"}) {
			l.check(err)
			got = append(got, kv.Key+" "+string(kv.Value))
		}

		want := []string{
			fmt.Sprintf(`/shards/g/kept/a {"shards":[%d]}`, kept),
			`/shards/g/members/b {"name":"b","addr":"http://b","rules":2}`,
			fmt.Sprintf(`/shards/g/owners/%d {"name":"b","addr":"http://b"}`, 1-kept),
			`/shards/g/settings {"version":1,"shards":2}`,
		}
		if !slices.Equal(got, want) {
			l.Errorf("the rows are %q, want %q", got, want)
		}
	})
}

func TestSecondProcessWithANameWaits(t *testing.T) {
	inLab(t, 4, func(l *lab) {
		first := l.joinAs(shards.Member{Name: "a"})
		l.awaitBalance()
		second := l.joinAs(shards.Member{Name: "a"})
		time.Sleep(time.Minute)

		if owner, _ := second.Owner("key"); owner.Held != nil || first.Stats().Local != 4 {
			l.Errorf("the second finds %+v, and the first has %+v", owner, first.Stats())
		}
		first.stop()
		l.Until("the second has all", func() bool { return second.Stats().Local == 4 })
	})
}

func TestDeletedRowEndsItsTenure(t *testing.T) {
	inLab(t, 2, func(l *lab) {
		l.join("a")
		l.awaitBalance()

		m := l.observe(func() {
			_, err := l.Leader().Delete(l.Context(), "/shards/g/owners/0")
			l.check(err)
			time.Sleep(time.Second)
		})
		if m.count != 1 || m.overlaps > 0 {
			l.Errorf("the moves are %+v", m)
		}
	})
}

func TestShutdownOfTheStoreHandsOver(t *testing.T) {
	inLab(t, 6, func(l *lab) {
		l.join("n0", "n1", "n2")
		l.awaitBalance()

		name := l.Follower().Stats().Name
		leaving := l.members[name]
		delete(l.members, name)
		m := l.observe(func() { l.check(l.Node(name).GracefulStop(l.Context())) })

		<-leaving.done
		if m.count != 2 || m.longestGap > 100*time.Millisecond || !errors.Is(leaving.err, clusterparts.ErrClosed) {
			l.Errorf("the moves are %+v, and Run gives %v", m, leaving.err)
		}
	})
}

func TestLimitsAreAccepted(t *testing.T) {
	inLab(t, 300, func(l *lab) {
		g, err := shards.Open(l.Context(), l.Leader(), shards.Config{Name: strings.Repeat("g", 253), Shards: 300})
		l.check(err)
		defer g.Close()

		ctx, stop := context.WithCancel(l.Context())
		defer stop()

		var started atomic.Int64
		longest := shards.Member{Name: strings.Repeat("<", 253), Addr: strings.Repeat("<", 1024)}
		l.check(g.Run(ctx, longest, func(context.Context, *shards.Held) error {
			if started.Add(1) == 300 {
				stop()
			}
			return nil
		}))
	})
}

func TestBadArgumentsNameTheirField(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		open := func(s shards.Store, cfg shards.Config) error {
			_, err := shards.Open(l.Context(), s, cfg)
			return err
		}
		g, f := l.joinAs(shards.Member{Name: "a"}), func(context.Context, *shards.Held) error { return nil }
		l.awaitBalance()

		for _, c := range []struct {
			field string
			err   error
		}{
			{"store", open(nil, shards.Config{Name: "g", Shards: 1})},
			{"store", open((*client.Client)(nil), shards.Config{Name: "g", Shards: 1})},
			{"Name", open(l.Leader(), shards.Config{Name: "a/b", Shards: 1})},
			{"Shards", open(l.Leader(), shards.Config{Name: "g"})},
			{"Shards", open(l.Leader(), shards.Config{Name: "g", Shards: 1<<16 + 1})},
			{"Name", g.Run(l.Context(), shards.Member{}, f)},
			{"Name", g.Run(l.Context(), shards.Member{Name: "second"}, f)},
			{"Addr", g.Run(l.Context(), shards.Member{Name: "a", Addr: "\xff"}, f)},
			{"KeepFor", g.Run(l.Context(), shards.Member{Name: "a", KeepFor: 30}, f)},
		} {
			if bad, ok := errors.AsType[*clusterparts.FieldError](c.err); !ok || bad.Path != c.field {
				l.Errorf("got %v; want a fault of %s", c.err, c.field)
			}
		}
	})
}
