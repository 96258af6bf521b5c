package scenarios

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	storeclient "github.com/clusterparts/clusterparts/raftstore/client"
)

// TestLinearizableUnderLoad is TestLinearizable with one fault, during and after which the store is overloaded.
func TestLinearizableUnderLoad(t *testing.T) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, 100) {
		crossed := allFaults[seed%uint64(len(allFaults))]
		overload := fault{"load and " + crossed.name, func(n *nemesis, victim string) {
			drawOverload(t, n).cross(crossed, victim)
		}}

		if v := runAndCheck(t, int64(seed), []fault{overload}); len(v.Wrong) > 0 {
			t.Errorf("seed %d: %s; saved as %s", v.Seed, strings.Join(v.Wrong, "; "), v.Path)
		}
	}
}

// drawnRate is the bytes a second of the generator's bottleneck. A run must write less than the history holds.
const drawnRate = 256 << 10

// drawnOverload is more writes than a throttled cluster takes, at one node or client.
type drawnOverload struct {
	*nemesis
	at       string
	client   *outsider // nil if at is a node
	link     *pipe     // the client's, if that is the bottleneck; otherwise the disks are
	sizes    []int
	factor   float64 // of the capacity, in an open loop with deadlines
	deadline time.Duration
	patient  int // callers in a closed loop without deadlines

	shedKeys sync.Map
}

func drawOverload(t *testing.T, n *nemesis) *drawnOverload {
	o := &drawnOverload{
		nemesis:  n,
		at:       n.voters()[n.rng.Intn(len(n.voters()))],
		sizes:    [][]int{{4 << 10}, {12 << 10}, {1 << 10, 4 << 10, 16 << 10}}[n.rng.Intn(3)],
		factor:   2 + 8*n.rng.Float64(),
		deadline: time.Duration(1000+n.rng.Intn(1000)) * time.Millisecond,
		patient:  n.rng.Intn(2) * (1 + n.rng.Intn(30)),
	}
	if n.rng.Intn(2) == 0 {
		return o
	}

	network := newNarrowNetwork(n.c.Network(roamingOutsider))
	c, err := storeclient.Open(storeclient.Config{Servers: []string{n.c.Addr(o.at)}, Network: network})
	if err != nil {
		t.Fatal(err)
	}

	o.at, o.client = "a client", &outsider{c, "loader"}
	if n.rng.Intn(2) == 0 {
		o.link = network.up
	}
	return o
}

func (o *drawnOverload) String() string {
	return fmt.Sprintf("%.1f times the capacity of %v bytes within %v and %d patient callers, at %s (narrow link: %v)",
		o.factor, o.sizes, o.deadline, o.patient, o.at, o.link != nil)
}

// store returns nil while the node is down.
func (o *drawnOverload) store() store {
	if o.client != nil {
		return o.client
	}
	return o.storeNamed(o.at)
}

func (o *drawnOverload) throttle(rate int) {
	if o.link != nil {
		o.link.rate.Store(int64(rate))
		return
	}
	for _, name := range o.c.Names() {
		o.c.ThrottleDisk(name, rate)
	}
}

// cross overloads the cluster during a fault, and then again, with the oracles that need a working quorum.
func (o *drawnOverload) cross(f fault, victim string) {
	if o.client != nil {
		defer o.client.Close()
	}

	o.throttle(drawnRate)
	var loading sync.WaitGroup
	loading.Go(func() { o.offer("during", 0, 2*time.Second) })
	o.sleepBetween(200, 1000)
	f.do(o.nemesis, victim)
	o.c.Heal()
	loading.Wait()

	o.waitHealthy()
	o.checkHealthyCluster()
	o.checkRecovery()
	o.throttle(0)
	o.checkShedKeys()
}

// offer returns the calls with a deadline, and the bytes that all callers have written in time after the warm-up.
func (o *drawnOverload) offer(phase string, warmUp, length time.Duration) (hurried *tally, written int) {
	var mu sync.Mutex
	began := time.Now()
	put := func(ctx context.Context, i int) error {
		s := o.store()
		if s == nil {
			time.Sleep(50 * time.Millisecond)
			return raftstore.ErrNoLeader
		}

		// The marker shows later whether this very call was applied.
		_, hasDeadline := ctx.Deadline()
		marker := fmt.Sprint("load/", phase, hasDeadline, i)
		value := noise()[i%4096:][:o.sizes[i%len(o.sizes)]]
		_, err := s.Txn(ctx, raftstore.Txn{Then: []raftstore.Op{
			{Kind: raftstore.PutKey, Key: "load/value", Value: value}, {Kind: raftstore.PutKey, Key: marker},
		}})

		switch at := time.Since(began); {
		case errors.Is(err, raftstore.ErrOverloaded) && !hasDeadline:
			o.reportViolation("%v: a call without a deadline was shed", o)
		case errors.Is(err, raftstore.ErrOverloaded):
			o.shedKeys.Store(marker, true)
		case err != nil && !hasDeadline: // its node has stopped
			time.Sleep(50 * time.Millisecond)
		case err == nil && at >= warmUp && at < warmUp+length:
			mu.Lock()
			defer mu.Unlock()
			written += len(value)
		}
		return err
	}

	usualSize := 0
	for _, size := range o.sizes {
		usualSize += size / len(o.sizes)
	}

	var closed sync.WaitGroup
	closed.Go(func() {
		if got := (workload{warmUp: warmUp, length: length, call: put}).loop(o.patient); warmUp > 0 && o.patient > 0 {
			o.expect(got.ok > 0 && got.failed() == 0, "calls without a deadline: %v", got)
		}
	})

	open := workload{warmUp: warmUp, length: length, deadline: o.deadline, call: put}
	hurried = open.offer(o.factor * drawnRate / float64(usualSize))
	closed.Wait()
	return hurried, written
}

func (o *drawnOverload) expect(holds bool, format string, args ...any) {
	if !holds {
		o.reportViolation("%v: %s", o, fmt.Sprintf(format, args...))
	}
}

// checkHealthyCluster checks goodput, and what must get through beside the load.
func (o *drawnOverload) checkHealthyCluster() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	held, err := o.store().Lock(ctx, "load/held")
	if err != nil {
		o.expect(false, "taking a lock: %v", err)
		return
	}
	term := o.c.Leader().Stats().Term

	const length = 4 * time.Second
	warmUp := o.deadline
	var beside sync.WaitGroup
	beside.Go(func() {
		small := workload{warmUp: warmUp, length: length, deadline: 3 * time.Second, call: putNoise(o.store(), 0)}
		got := small.offer(5)
		o.expect(got.failed() == 0, "small writes: %v", got)
	})
	beside.Go(func() {
		locks := workload{warmUp: warmUp, length: length, deadline: 5 * time.Second}
		locks.call = func(ctx context.Context, i int) error {
			h, err := o.store().Lock(ctx, fmt.Sprint("load/lock", i))
			if err != nil {
				return err
			}
			return h.Release(context.WithoutCancel(ctx))
		}
		got := locks.offer(1)
		o.expect(got.failed() == 0, "locks: %v", got)
	})

	got, written := o.offer("after", warmUp, length)
	beside.Wait()

	// The markers and the generator's other clients take up to a tenth of the bottleneck.
	share := float64(written) / length.Seconds() / (0.9 * drawnRate)
	o.expect(share >= 0.8 && got.ok > 0, "%.0f %% of the capacity; %v", 100*share, got)
	o.expect(got.failed()-got.shed <= got.failed()/10, "too many calls were not shed: %v", got)
	o.expect(held.Err() == nil, "the lock was lost: %v", held.Err())
	o.expect(o.c.Leader().Stats().Term == term, "the leader has changed")
	o.expect(held.Release(ctx) == nil, "the lock cannot be released")
}

// checkRecovery begins when the last call has ended, so at most one deadline after the load.
func (o *drawnOverload) checkRecovery() {
	time.Sleep(o.deadline)
	for _, s := range o.c.Stores() {
		st := s.Stats()
		o.expect(st.QueuedOps < 10, "%s has %d operations queued", st.Name, st.QueuedOps) // of the other clients
	}

	ctx, cancel := context.WithTimeout(context.Background(), 50*time.Millisecond)
	defer cancel()
	err := putNoise(o.store(), 0)(ctx, 0)
	o.expect(err == nil, "a write after the load: %v", err)
}

func (o *drawnOverload) checkShedKeys() {
	for kv, err := range o.c.Leader().Range(context.Background(), raftstore.Range{Prefix: "load/", KeysOnly: true}) {
		_, wasShed := o.shedKeys.Load(kv.Key)
		o.expect(err == nil && !wasShed, "%s was shed, and applied; %v", kv.Key, err)
	}
}
