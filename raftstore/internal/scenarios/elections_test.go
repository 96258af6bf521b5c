package scenarios

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// electionLimit is the time in which a quorum must accept a write again. At a round trip of 400 ms, a round of an
// election lasts up to 4.2 s, and a vote can be split more than once.
const electionLimit = 25 * time.Second

// electorate is a cluster whose links each have a distance, a jitter and a loss of their own.
type electorate struct {
	t       *testing.T
	rng     *rand.Rand
	network *memnet.Net
	names   []string
	disks   map[string]*disk.Disk
	stores  map[string]*raftstore.Store // those that run
}

func newElectorate(t *testing.T, seed uint64, voters int, farthest time.Duration) *electorate {
	e := &electorate{
		t: t, rng: rand.New(rand.NewPCG(seed, 0)), network: memnet.New(memnet.Config{Seed: seed}),
		disks: map[string]*disk.Disk{}, stores: map[string]*raftstore.Store{},
	}
	t.Cleanup(func() {
		e.kill(e.names...)
		e.network.Close()
	})

	for i := range voters {
		name := replicaName(i)
		for _, other := range e.names {
			link := e.drawLink(farthest)
			e.network.SetLink(name, other, link)
			e.network.SetLink(other, name, link)
		}

		e.names = append(e.names, name)
		e.disks[name] = disk.New()
	}
	return e
}

func (e *electorate) drawLink(farthest time.Duration) memnet.Link {
	roundTrip := farthest - time.Duration(e.rng.IntN(3))*farthest/8
	jitter := roundTrip / []time.Duration{4000, 200, 20}[e.rng.IntN(3)]
	return memnet.Link{Latency: roundTrip/2 - jitter, Jitter: jitter, Loss: 0.01 * float64(e.rng.IntN(2))}
}

func (e *electorate) address(name string) string {
	return fmt.Sprint(e.network.Host(name).Addr(), ":7100")
}

func (e *electorate) start(names ...string) {
	var join []string
	for _, name := range e.names {
		join = append(join, e.address(name))
	}

	for _, name := range names {
		secret, err := raftstore.SecretTLS(name, "7f3a9c1e5b8d2046af71c93e0b5d8246")
		if err != nil {
			e.t.Fatal(err)
		}

		host := e.network.Host(name)
		host.Restart()
		e.stores[name], err = raftstore.Open(raftstore.Config{
			Name: name, Dir: "data", FS: e.disks[name], Network: host, TLS: secret, SnapshotBytes: 1 << 20,
			Listen: e.address(name), Join: join, Founders: e.names,
			Logger: slog.New(slog.NewTextHandler(e.t.Output(), nil)).With("on", name),
		})
		if err != nil {
			e.t.Fatal(err)
		}
	}
}

// kill ends processes, whose peers see their connections close.
func (e *electorate) kill(names ...string) {
	for _, name := range names {
		if store := e.stores[name]; store != nil {
			store.Close()
			delete(e.stores, name)
		}
	}
}

// crash turns machines off, whose peers hear nothing.
func (e *electorate) crash(names ...string) {
	for _, name := range names {
		e.network.Host(name).Crash(memnet.Silent)
	}
	e.kill(names...)
}

// running returns the leader first.
func (e *electorate) running() (names []string) {
	for _, name := range e.names {
		switch store := e.stores[name]; {
		case store == nil:
		case store.Stats().Leading:
			names = slices.Insert(names, 0, name)
		default:
			names = append(names, name)
		}
	}
	return names
}

// expectLeader expects that a write succeeds in time.
func (e *electorate) expectLeader(after string) {
	e.t.Helper()
	ctx, cancel := context.WithTimeout(e.t.Context(), electionLimit)
	defer cancel()

	began, store := time.Now(), e.stores[e.running()[0]]
	if _, err := store.Put(ctx, "k", nil); err != nil {
		e.t.Fatalf("%v after %s: %v; it waits %s", electionLimit, after, err, store.Stats().Waiting)
	}

	e.t.Logf("a write succeeded %.1f s after %s", time.Since(began).Seconds(), after)
	e.pause(5 * time.Second)
}

func (e *electorate) pause(most time.Duration) { time.Sleep(time.Duration(e.rng.Int64N(int64(most)))) }

func (e *electorate) restartAll() {
	e.kill(e.names...)
	e.start(e.names...)
	e.expectLeader("a restart of all")
}

func (e *electorate) loseLeader(stop func(...string)) {
	leader := e.running()[0]
	stop(leader)
	e.expectLeader("the loss of the leader")
	e.start(leader)
	e.pause(10 * time.Second)
}

// restartLastOfQuorum lets the first rounds of the election fail.
func (e *electorate) restartLastOfQuorum() {
	followers := e.running()[1:]
	down, last := followers[:len(e.names)/2], followers[len(followers)-1]
	e.crash(down...)
	e.expectLeader("the loss of a minority")

	e.kill(last)
	e.pause(7 * time.Second)
	e.start(last)
	e.expectLeader("the return of a quorum")
	e.start(down...)
}

func (e *electorate) separateAll() {
	e.network.Partition(slices.Collect(slices.Chunk(e.names, 1))...)
	e.pause(20 * time.Second)
	e.network.Heal()
	e.expectLeader("an outage")
}

func TestQuorumAlwaysElects(t *testing.T) {
	scale.Gate(t)

	// The timeouts begin to grow at 100 ms, so around there they change the most.
	for _, farthest := range []time.Duration{1, 105, 150, 400} {
		farthest *= time.Millisecond
		for seed := range scale.Seeds(t, 20) {
			t.Run(fmt.Sprint(farthest, "/", seed), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					e := newElectorate(t, seed, 3+2*int(seed%2), farthest)
					e.start(e.names...)
					e.expectLeader("the first start")

					events := []func(){
						e.restartAll, e.restartAll, e.restartLastOfQuorum, e.separateAll,
						func() { e.loseLeader(e.kill) }, func() { e.loseLeader(e.crash) },
					}
					for _, i := range e.rng.Perm(len(events)) {
						events[i]()
					}
				})
			})
		}
	}
}

// All become candidates at once, so the first round often fails.
func TestDistantVotersRestartTogether(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		e := newElectorate(t, 1, 3, time.Millisecond)
		e.network.SetLinks(memnet.Link{Latency: 200 * time.Millisecond, Jitter: time.Millisecond})
		e.start(e.names...)
		e.expectLeader("the first start")

		for range 20 {
			e.restartAll()
		}
	})
}

// The two voters that are left begin to campaign within a few round trips of each other.
func TestDistantRivalsRarelySplitTheVote(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		e := newElectorate(t, 1, 3, time.Millisecond)
		e.network.SetLinks(memnet.Link{Latency: 199 * time.Millisecond, Jitter: time.Millisecond})
		e.start(e.names...)
		e.expectLeader("the first start")

		const failovers = 30
		splits := 0
		for range failovers {
			time.Sleep(6 * time.Second) // the last leader is back, and follows
			leader := e.running()[0]
			term := e.stores[leader].Stats().Term
			e.crash(leader)
			e.expectLeader("the loss of the leader")
			splits += int(e.stores[e.running()[0]].Stats().Term - term - 1)
			e.start(leader)
		}

		t.Logf("%d failovers took %d more elections", failovers, splits)
		if splits > 3 {
			t.Fail()
		}
	})
}
