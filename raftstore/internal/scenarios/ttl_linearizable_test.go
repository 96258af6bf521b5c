package scenarios

import (
	"context"
	"errors"
	"fmt"
	"math/rand"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// ttlStore is a node or an outsider.
type ttlStore interface {
	store
	Touch(context.Context, string, ...raftstore.WriteOption) (raftstore.Revision, error)
	Add(context.Context, string, int64, ...raftstore.WriteOption) (int64, error)
}

// punctualFaults delay no message, so they are no excuse for a late expiry.
var punctualFaults = []string{"crash", "kill", "slow disk", "failing disk", "transfer", "all crash"}

// ttlRun is a history of adds and of keys with TTLs.
type ttlRun struct {
	*run
	start     time.Time
	badClocks []string           // the nodes whose clocks jump
	disturbed [][2]time.Duration // the periods in which keys may expire late
	byKey     map[string][]ttlOp // guarded by history.mu
}

func TestTTLsAndAddsAreLinearizable(t *testing.T) {
	scale.Gate(t)

	counts := map[string]int{}
	for seed := range scale.Seeds(t, 50) {
		r := &ttlRun{byKey: map[string][]ttlOp{}}
		synctest.Test(t, func(t *testing.T) { r.record(t, int64(seed)) })
		if len(r.Trips) > 0 {
			t.Fatalf("seed %d: %q", seed, r.Trips)
		}

		for key, ops := range r.byKey {
			if result := checkKeyHistory(ops); result != porcupine.Ok {
				for _, o := range ops {
					t.Logf("%+v", o)
				}
				t.Fatalf("seed %d, with %q, disturbed in %v: key %s is %v", seed, r.Faults, r.disturbed, key, result)
			}
		}

		for what, n := range r.Extra {
			counts[what] += n
		}
	}

	t.Log(formatCounts(counts))
	if counts["responses"] < 2*counts["failures"] || counts["expiries"] == 0 {
		t.Error("the histories show too little")
	}
}

func (r *ttlRun) record(t *testing.T, seed int64) {
	rng := rand.New(rand.NewSource(seed))
	nodes := 3 + 2*(rng.Intn(6)/5)
	c := raftstoretest.New(t, nodes, raftstoretest.Seed(seed), raftstoretest.Configure(func(cfg *raftstore.Config) {
		cfg.HeartbeatTimeout, cfg.SnapshotBytes = 150*time.Millisecond, 8<<10
	}))

	ctx, cancel := context.WithCancel(t.Context())
	r.run, r.start = &run{history: &history{Seed: seed}, c: c, stop: ctx}, time.Now()
	defer r.openOutsiders(t)()

	var wg sync.WaitGroup
	stopCallers := func() { cancel(); wg.Wait() }
	defer stopCallers()
	for range 5 {
		own := rand.New(rand.NewSource(rng.Int63()))
		wg.Go(func() { r.callUntilStopped(own) })
	}

	// In one history of eight all clocks jump. Keys may then expire at any time, but still only once.
	n := &nemesis{run: r.run, rng: rng, own: &client{run: r.run, id: 1, rng: rng}}
	r.badClocks = append([]string{n.leader()}, n.others(n.leader())...)
	allClocksJump := seed%8 == 7
	if !allClocksJump {
		r.badClocks = r.badClocks[rng.Intn(2):][:nodes/2]
	}

	n.sleepBetween(50, 400)
	r.loseResponses(n)
	for range 3 {
		r.injectWithClocks(n, allFaults[rng.Intn(len(allFaults))])
		n.sleepBetween(50, 800)
	}

	stopCallers()
	c.Ready()
	r.compareReplicas(t)
	r.markExcuses(allClocksJump)
}

// loseResponses makes an outsider repeat writes that have been applied.
func (r *ttlRun) loseResponses(n *nemesis) {
	for _, name := range r.c.Names() {
		r.c.Delay(name, roamingOutsider, 2*time.Second)
	}
	n.sleepBetween(100, 200)
	r.c.Heal()
	n.sleepBetween(600, 800)
}

// injectWithClocks lets the bad clocks jump during half of the faults.
func (r *ttlRun) injectWithClocks(n *nemesis, f fault) {
	began, hasJumps := time.Since(r.start), n.rng.Intn(2) == 0
	skews := []time.Duration{-24 * time.Hour, -time.Second, -40 * time.Millisecond, 40 * time.Millisecond, time.Hour}
	jump := func() {
		for _, name := range r.badClocks {
			r.c.SkewClock(name, skews[n.rng.Intn(len(skews))])
		}
		r.count("clock jumps")
		n.sleepBetween(1, 300)
	}

	if hasJumps {
		jump()
	}
	n.injectFault(f)
	if hasJumps {
		jump()
	}
	for _, name := range r.badClocks {
		r.c.SkewClock(name, 0)
	}

	// Delayed messages still arrive, and a reading of the clocks is used for two heartbeat timeouts.
	if hasJumps || !slices.Contains(punctualFaults, f.name) {
		r.disturbed = append(r.disturbed, [2]time.Duration{began, time.Since(r.start) + 600*time.Millisecond})
	}
}

func (r *ttlRun) markExcuses(allClocksJump bool) {
	for _, ops := range r.byKey {
		for i := range ops {
			o := &ops[i]
			overlaps := func(period [2]time.Duration) bool { return o.Began <= period[1] && period[0] <= o.Ended }
			o.MayBeEarly, o.MayBeLate = allClocksJump, allClocksJump || slices.ContainsFunc(r.disturbed, overlaps)
			if !o.MayBeLate {
				r.count("calls checked for lateness")
			}
		}
	}
}

func (r *ttlRun) compareReplicas(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), raftstoretest.Patience)
	defer cancel()

	leader := r.c.Leader()
	want, rev, err := leader.Hash(ctx, 0)
	mustSucceed(t, err)
	for _, s := range r.c.Stores() {
		if got, _, err := s.Hash(ctx, rev); err != nil || got != want {
			r.reportViolation("%s differs at revision %d: %v", s.Stats().Name, rev, err)
		}
	}

	for batch, err := range leader.History(ctx, raftstore.Range{}, 1) {
		mustSucceed(t, err)
		for _, change := range batch.Changes {
			if change.Op == clusterparts.Delete { // no caller deletes
				r.count("expiries")
			}
		}
		if batch.Revision >= rev {
			break
		}
	}
}

func (r *ttlRun) callUntilStopped(rng *rand.Rand) {
	calls := []ttlCall{
		callGet, callGet, callGet, callGet, callAdd, callAdd, callAdd,
		callPut, callKeep, callCreate, callReplace, callTouch, callUpdate,
	}

	for r.stop.Err() == nil {
		time.Sleep(time.Duration(1+rng.Intn(50)) * time.Millisecond)
		s, isUp := r.pickStore(rng).(ttlStore)
		if !isUp {
			continue
		}

		o := ttlOp{Call: calls[rng.Intn(len(calls))], Node: s.Stats().Name, Value: 1 + rng.Int63n(1e6)}
		if o.Call != callKeep && rng.Intn(6) > 0 {
			o.TTL = time.Duration(1+rng.Intn(20<<rng.Intn(6))) * time.Millisecond
		}

		// The keys in use change over time, since each unknown outcome doubles the search for its key.
		key := fmt.Sprint("t", int(time.Since(r.start)/time.Second)+rng.Intn(3))
		r.recordCall(s, key, o, time.Duration(100+rng.Intn(400<<rng.Intn(4)))*time.Millisecond)
	}
}

func (r *ttlRun) recordCall(s ttlStore, key string, o ttlOp, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()

	o.Began = time.Since(r.start)
	result, err := o.send(ctx, s, key)
	o.Ended = time.Since(r.start)

	switch {
	case errors.Is(err, raftstore.ErrUnknownOutcome):
		r.count("unknown outcomes")
		o.Ended = never
	case err == nil:
		r.count("responses")
		o.Result = result
	case errors.Is(err, raftstore.ErrNotFound), errors.Is(err, raftstore.ErrConflict) && o.Call != callUpdate:
		r.count("responses")
	default: // the model rejects any effect of this call
		r.count("failures")
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.byKey[key] = append(r.byKey[key], o)
}

func (o ttlOp) options(key string) (opts []raftstore.WriteOption) {
	if o.TTL != 0 {
		opts = append(opts, raftstore.TTL(o.TTL))
	}

	switch {
	case o.Call == callKeep:
		opts = append(opts, raftstore.KeepTTL())
	case o.Call == callCreate:
		opts = append(opts, raftstore.IfAbsent())
	case o.Call == callReplace:
		opts = append(opts, raftstore.If(raftstore.Exists(key)))
	case o.Call == callTouch && o.TTL == 0:
		opts = append(opts, raftstore.NoTTL())
	}
	return opts
}

func (o ttlOp) send(ctx context.Context, s ttlStore, key string) (result int64, err error) {
	opts := o.options(key)
	switch o.Call {
	case callGet:
		kv, err := s.Get(ctx, key)
		if err != nil {
			return 0, err
		}
		return kv.Int()
	case callAdd:
		return s.Add(ctx, key, o.Value, opts...)
	case callUpdate:
		_, err = s.Update(ctx, func(tx *raftstore.Tx) (err error) {
			result, err = tx.Add(key, o.Value, opts...)
			return err
		})
		return result, err
	case callTouch:
		_, err = s.Touch(ctx, key, opts...)
	default:
		_, err = s.Put(ctx, key, strconv.AppendInt(nil, o.Value, 10), opts...)
	}
	return 1, err
}
