package scenarios

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/clusterparts/clusterparts/internal/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// Each seed is a series of ordinary operations, under reads, writes and an election.
func TestOperationsKeepTheQuorum(t *testing.T) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, 50) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			o := &operator{rng: rand.New(rand.NewSource(int64(seed))), served: map[*raftstore.Store]bool{}}
			voters := 3 + 2*o.rng.Intn(2)
			deploy(t, 3, o.run, raftstoretest.Seed(int64(seed)),
				raftstoretest.Configure(func(c *raftstore.Config) {
					c.Voters, c.Logger = voters, slog.New(slog.NewTextHandler(t.Output(), nil))
				}))

			if result, _ := linearizable(o.history, 0); result != porcupine.Ok {
				t.Errorf("the history of %d calls is %s", len(o.history), result)
			}
		})
	}
}

type operator struct {
	*deployment
	rng     *rand.Rand
	served  map[*raftstore.Store]bool
	clients sync.WaitGroup
	leaders atomic.Int32
	clock   atomic.Int64 // orders the calls and returns

	mu      sync.Mutex
	history []operation
}

func (o *operator) run(d *deployment) {
	o.deployment = d
	ctx, cancel := context.WithCancel(d.t.Context())
	defer o.clients.Wait()
	defer cancel()

	operations := map[string]func(){
		"blue-green": o.replaceAll, "rolling": o.replaceInTurn, "scale": o.rescale, "restart": o.restartSome,
		"new disk": o.replaceDisk, "sleep": o.sleepThroughChanges, "slow": o.slowDown, "crash": o.crashDuringHandover,
	}
	names := slices.Sorted(maps.Keys(operations))

	for range 4 {
		o.startClients(ctx)
		name := names[o.rng.Intn(len(names))]
		o.t.Logf("%s, with %v", name, o.running())

		operations[name]()
		o.expectWrites()
		o.grow(max(0, 3-len(o.running())))
	}
}

// pick returns some running replicas in a random order.
func (o *operator) pick(n int) []string {
	names := o.running()
	o.rng.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	return names[:n]
}

// staggered spreads concurrent stops over up to 200 ms.
func (o *operator) staggered(hows ...stopFunc) stopFunc {
	how := hows[o.rng.Intn(len(hows))]
	delays := map[*raftstore.Store]time.Duration{}
	for _, store := range o.Stores() {
		delays[store] = time.Duration(o.rng.Intn(2)*o.rng.Intn(200)) * time.Millisecond
	}

	return func(store *raftstore.Store, ctx context.Context) error {
		time.Sleep(delays[store])
		return how(store, ctx)
	}
}

func (o *operator) replaceAll() {
	old := o.running()
	o.grow(3 + o.rng.Intn(3))
	o.stop(o.staggered(gracefully, forGood), old...)
}

func (o *operator) replaceInTurn() {
	for _, name := range o.pick(3) {
		o.grow(1)
		o.stop(o.staggered(gracefully, forGood), name)
	}
}

func (o *operator) rescale() {
	want, have := 1+o.rng.Intn(9), len(o.running())
	switch {
	case want >= have:
		o.grow(want - have)
	case want >= 3:
		o.stop(o.staggered(gracefully, forGood), o.pick(have-want)...)
	default:
		o.stop(o.staggered(forGood), o.pick(have-want)...)
	}
}

func (o *operator) restartSome() {
	names := o.pick(max(1, len(o.running())-3))
	o.stop(o.staggered(gracefully), names...)
	o.expectWrites()

	for _, name := range names {
		o.Restart(name)
	}
}

func (o *operator) replaceDisk() {
	name := o.pick(1)[0]
	o.Crash(name)
	o.Wipe(name)
	o.Restart(name)
}

// sleepThroughChanges needs the sleeper in the election that follows.
func (o *operator) sleepThroughChanges() {
	o.grow(3)
	picked := o.pick(3)
	o.Crash(picked[0])
	o.stop(o.staggered(gracefully), picked[1:]...)

	leader := o.Leader().Stats().Name
	o.Crash(leader)
	o.Restart(picked[0])
	o.expectWrites()
	o.Restart(leader)
}

func (o *operator) crashDuringHandover() {
	o.grow(1)
	picked := o.pick(2)
	victim, delay := picked[1], time.Duration(o.rng.Intn(200))*time.Millisecond

	var outage sync.WaitGroup
	defer outage.Wait()
	outage.Go(func() {
		time.Sleep(delay)
		o.Partition([]string{victim})
		time.Sleep(2 * time.Second)
		o.Crash(victim)
		o.Heal()
		o.Restart(victim)
	})

	o.stop(gracefully, picked[0])
}

func (o *operator) slowDown() {
	slow, latency := o.pick(1)[0], time.Duration(o.rng.Intn(200))*time.Millisecond
	if o.rng.Intn(2) == 0 {
		o.SlowDisk(slow, 2*latency)
		return
	}

	for _, other := range o.running() {
		o.Delay(slow, other, latency)
		o.Delay(other, slow, latency)
	}
}

func (o *operator) startClients(ctx context.Context) {
	for _, store := range o.Stores() {
		if o.served[store] {
			continue
		}

		o.served[store] = true
		client := len(o.served)
		o.clients.Go(func() { store.Lead(ctx, "leader", nil, o.leadAlone) })
		o.clients.Go(func() {
			for i := client; ctx.Err() == nil && store.Err() == nil; i++ {
				o.readOrWrite(ctx, store, client, i)
				time.Sleep(700 * time.Millisecond)
			}
		})
	}
}

func (o *operator) leadAlone(ctx context.Context, _ *raftstore.Held) error {
	if o.leaders.Add(1) > 1 {
		o.t.Error("two functions of Lead overlap")
	}
	defer o.leaders.Add(-1)

	<-ctx.Done()
	time.Sleep(50 * time.Millisecond)
	return nil
}

func (o *operator) readOrWrite(ctx context.Context, store *raftstore.Store, client, i int) {
	op := operation{Client: client, Call: o.clock.Add(1), In: request{Kind: txn}}
	if i%2 == 0 {
		op.In.Then = []write{{Key: 1, Val: int(op.Call)}}
		rev, err := store.Put(ctx, "register", fmt.Append(nil, op.Call))
		op.Out = answer{Rev: rev, Unknown: err != nil}
	} else {
		kv, err := store.Get(ctx, "register")
		if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
			return
		}

		value, _ := strconv.Atoi(string(kv.Value))
		op.In.Read, op.Out.Seen = []int{1}, []cell{{Val: value, Mod: kv.Mod, Count: kv.Version}}
	}

	if !op.Out.Unknown {
		op.Return = o.clock.Add(1)
	}

	o.mu.Lock()
	defer o.mu.Unlock()
	o.history = append(o.history, op)
}
