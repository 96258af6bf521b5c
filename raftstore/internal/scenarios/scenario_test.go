//go:debug randseednop=0

package scenarios

import (
	"context"
	"math/rand"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// runScenario runs a seed: clients, watchers and faults, in virtual time.
func runScenario(t *testing.T, seed int64, plan []fault) *history {
	h := &history{Seed: seed}
	rand.Seed(seed) //nolint:staticcheck // Raft draws its timeouts from there
	synctest.Test(t, func(t *testing.T) {
		rng := rand.New(rand.NewSource(seed))
		nodes := 3
		if rng.Intn(6) == 0 {
			nodes = 5
		}

		c := raftstoretest.New(t, nodes, raftstoretest.Seed(seed), raftstoretest.Configure(func(cfg *raftstore.Config) {
			cfg.HeartbeatTimeout = 150 * time.Millisecond
			cfg.SnapshotBytes = 8 << 10
		}))

		ctx, cancel := context.WithCancel(context.Background())
		r := &run{history: h, c: c, stop: ctx, leaseNo: map[raftstore.LeaseID]int{}}
		defer r.openOutsiders(t)()

		var wg sync.WaitGroup
		over := func() { cancel(); wg.Wait() }
		defer over() // if the cluster fails the test

		for id := range 4 {
			cl := &client{run: r, id: id + 1, rng: rand.New(rand.NewSource(seed*100 + int64(id)))}
			wg.Go(cl.loop)
		}

		for i, name := range append(c.Names(), roamingOutsider) {
			wg.Go(func() { r.watcher(name, rand.New(rand.NewSource(seed*100+50+int64(i)))) })
		}

		local := append(c.Names(), roamingOutsider)[rng.Intn(nodes+1)]
		wg.Go(func() { r.reader(local) })
		wg.Go(func() { r.followHistory(rand.New(rand.NewSource(seed*100 + 80))) })

		lock := rand.New(rand.NewSource(seed*100 + 90))
		for range lock.Intn(3) {
			own := rand.New(rand.NewSource(lock.Int63()))
			wg.Go(func() { r.locker(own) })
		}

		own := &client{run: r, id: 50, rng: rand.New(rand.NewSource(seed*100 + 95))}
		n := &nemesis{run: r, rng: rng, own: own}
		n.sleepBetween(50, 200)

		for _, s := range plan {
			n.injectFault(s)
			n.sleepBetween(50, 400)
		}

		n.sleepBetween(200, 400)
		over()
		c.Ready()
		r.finish(t)
	})

	return h
}

// finish reads all keys through each node, and then records each node's replica.
func (r *run) finish(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), raftstoretest.Patience)
	defer cancel()

	r.stop = ctx
	end := &client{run: r, id: 99, rng: rand.New(rand.NewSource(1))}
	for _, s := range r.c.Stores() {
		if err := end.list(ctx, s); err != nil {
			t.Errorf("reading through %s at the end: %v", s.Stats().Name, err)
		}
	}

	newest := uint64(0)
	for _, s := range r.c.Stores() {
		newest = max(newest, s.Revision())
	}

	for _, s := range r.c.Stores() {
		if err := s.WaitRevision(ctx, newest); err != nil {
			t.Errorf("waiting for revision %d on %s: %v", newest, s.Stats().Name, err)
			continue
		}

		have := replica{Node: s.Stats().Name, Oldest: s.Stats().Oldest}
		token := 0
		for rev := have.Oldest; rev <= newest; rev++ {
			st, err := r.readAllKeys(ctx, s, all, raftstore.AtRevision(rev))
			if err != nil {
				t.Errorf("reading %s at revision %d, its oldest is %d: %v", have.Node, rev, have.Oldest, err)
				break
			}

			have.States = append(have.States, st)
			if kv, err := s.Get(ctx, "fenced", raftstore.AtRevision(rev)); err == nil {
				n, _ := strconv.Atoi(string(kv.Value))
				if n < token {
					r.reportViolation("at revision %d a holder with token %d wrote, after one with %d", rev, n, token)
				}
				token = n
			}
		}

		r.Final = append(r.Final, have)
	}
}

// faultPlan returns a seed's faults. The first cycles through all kinds; the others are random.
func faultPlan(seed int64) []fault {
	rng := rand.New(rand.NewSource(^seed))
	plan := []fault{allFaults[seed%int64(len(allFaults))]}
	for range 2 {
		plan = append(plan, allFaults[rng.Intn(len(allFaults))])
	}
	return plan
}
