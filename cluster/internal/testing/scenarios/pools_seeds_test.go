package scenarios

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

// poolStorm has users who take, extend and give up pods through three voters, whose leader is cut off or restarted
// while the set is updated and resized. The pods run on a fourth node, and use all the time that they get to stop.
type poolStorm struct {
	*simulation
	seed uint64

	mu      sync.Mutex
	holds   map[string]*podHold // by pod
	stopped map[string]time.Time
	killed  map[string]time.Time
}

// podHold is what a user knows of a pod. The times differ after a write with an unknown outcome.
type podHold struct {
	id               string
	earliest, latest time.Time // of its end
}

const poolStormMax = 6

func TestPoolsWithChangingLeadersAndLostAnswers(t *testing.T) {
	scale.Gate(t)

	takes := 0
	for seed := range scale.Seeds(t, 50) {
		w := &poolStorm{
			seed: seed, holds: map[string]*podHold{}, stopped: map[string]time.Time{}, killed: map[string]time.Time{},
		}

		cfg := cluster.LocalConfig{Nodes: 4, Node: cluster.Config{Run: w.runPod}}
		cfg.Node.Tune = func(p *cluster.Parts) { p.DNS = nil }
		cfg.Configure = func(c *cluster.Config) {
			if !c.Learner {
				c.Run = nil
			}
		}

		t.Run(fmt.Sprint(seed), func(t *testing.T) { simulate(t, cfg, w.runStorm) })
		takes += len(w.holds)
	}

	t.Logf("%d pods were taken", takes)
}

func (w *poolStorm) runPod(ctx context.Context, r cluster.Running) error {
	note := func(times map[string]time.Time) {
		w.mu.Lock()
		defer w.mu.Unlock()
		times[r.Key()] = time.Now()
	}

	if ctx.Err() == nil {
		<-ctx.Done()
		note(w.stopped)
		<-r.Kill
		note(w.killed)
	}
	return nil
}

func (w *poolStorm) runStorm(s *simulation) {
	w.simulation = s
	random := rand.New(rand.NewPCG(w.seed, 0))
	for _, n := range s.Nodes() {
		s.SetLatency(n.Name(), time.Duration(1+random.IntN(5))*time.Millisecond)
	}

	since := must(s.Node("n1").Sets.Put(s.ctx, poolKey, randomPool(random)))(s.t)
	busy, calm := context.WithCancel(s.ctx)
	defer calm()

	var wg sync.WaitGroup
	wg.Go(func() { w.changeSet(busy, rand.New(rand.NewPCG(w.seed, 1))) })
	for user := range uint64(4) {
		wg.Go(func() {
			random := rand.New(rand.NewPCG(w.seed, 2+user))
			for i := 0; busy.Err() == nil; i++ {
				w.usePod(fmt.Sprint(user, "-", i), random)
			}
		})
	}

	time.Sleep(time.Duration(random.IntN(1500)) * time.Millisecond)
	w.removeLeader(random)

	calm()
	wg.Wait()
	for began := time.Now(); time.Since(began) < 2*poolFailover && w.hasTakeRecords(); {
		time.Sleep(100 * time.Millisecond)
	}

	w.judgeHolds()
	w.judgeHistory(since)
}

func randomPool(random *rand.Rand) workload.Set {
	return workload.Set{
		Pool: &workload.Pool{Buffer: workload.Amount(random.IntN(4)), Max: poolStormMax},
		Pod:  workload.Pod{Image: fmt.Sprint(random.IntN(2))},
	}
}

// call gives f a random voter. Half of the calls end within the time that an answer takes.
func (w *poolStorm) call(random *rand.Rand, f func(context.Context, *cluster.Node) error) error {
	patience := 500 * time.Millisecond
	if random.IntN(2) == 0 {
		patience = time.Duration(random.IntN(30)) * time.Millisecond
	}

	ctx, cancel := context.WithTimeout(w.ctx, patience)
	defer cancel()
	return f(ctx, w.Node(fmt.Sprint("n", 1+random.IntN(3))))
}

func (w *poolStorm) changeSet(ctx context.Context, random *rand.Rand) {
	for retry.Sleep(ctx, time.Duration(random.IntN(4000))*time.Millisecond) {
		w.call(random, func(ctx context.Context, n *cluster.Node) error {
			_, err := n.Sets.Put(ctx, poolKey, randomPool(random))
			return err
		})
	}
}

// removeLeader brings the leader back when another node has had the time to take over.
func (w *poolStorm) removeLeader(random *rand.Rand) {
	leader := w.Node("n4").Leader()
	if leader == "" || leader == "n4" {
		leader = "n1"
	}

	w.silenceNode(leader, poolFailover*4/5, random)
}

// silenceNode cuts a node off for a while, or stops its program.
func (w *poolStorm) silenceNode(name string, d time.Duration, random *rand.Rand) {
	if random.IntN(3) > 0 {
		w.Partition(name)
		time.Sleep(d)
		w.Heal()
	} else {
		w.Node(name).Close()
		time.Sleep(d)
		must(w.Start(name))(w.t)
	}
}

func (w *poolStorm) usePod(id string, random *rand.Rand) {
	opts := workload.TakeOptions{ID: id, TTL: time.Duration(300+random.IntN(1500)) * time.Millisecond}

	var pod workload.Pod
	take := func(ctx context.Context, n *cluster.Node) (err error) {
		pod, err = n.Sets.Take(ctx, poolKey, opts)
		return err
	}

	for began := time.Now(); w.call(random, take) != nil; time.Sleep(10 * time.Millisecond) {
		if time.Since(began) > time.Minute {
			w.t.Errorf("%s gets no pod", id)
			return
		}
	}

	hold := &podHold{id, pod.Expires, pod.Expires}
	w.mu.Lock()
	if other := w.holds[pod.Key()]; other != nil {
		w.t.Errorf("%s was given to %s and to %s", pod.Key(), other.id, id)
	}
	w.holds[pod.Key()] = hold
	w.mu.Unlock()

	time.Sleep(time.Until(pod.Expires) - time.Duration(random.IntN(30))*time.Millisecond)
	switch random.IntN(3) {
	case 0:
		w.extendHold(pod.Key(), hold, random)
	case 1:
		if time.Now().Before(hold.earliest) {
			hold.earliest = time.Now()
		}
		w.call(random, func(ctx context.Context, n *cluster.Node) error {
			_, err := n.Pods.Delete(ctx, pod.Key())
			return err
		})
	}
}

func (w *poolStorm) extendHold(key string, hold *podHold, random *rand.Rand) {
	later := time.Now().Add(time.Second)
	err := w.call(random, func(ctx context.Context, n *cluster.Node) error {
		_, err := n.Pods.SetExpiry(ctx, key, later)
		return err
	})

	if err == nil {
		hold.earliest = later
	}
	if err == nil || errors.Is(err, raftstore.ErrUnknownOutcome) {
		hold.latest = later
	}
}

func (w *poolStorm) judgeHolds() {
	w.mu.Lock()
	defer w.mu.Unlock()

	for key, hold := range w.holds {
		switch killed := w.killed[key]; {
		case killed.IsZero():
			w.t.Errorf("%s still runs %v after its expiry", key, time.Since(hold.latest))
		case killed.Sub(hold.latest) > poolFailover:
			w.t.Errorf("%s has outlived its expiry by %v", key, killed.Sub(hold.latest))
		case w.stopped[key].Before(hold.earliest):
			w.t.Errorf("%s was stopped %v early", key, hold.earliest.Sub(w.stopped[key]))
		}
	}
}

// judgeHistory also sees the pods whose users never heard of them.
func (w *poolStorm) judgeHistory(since raftstore.Revision) {
	store := w.Node("n4").Store
	ctx, cancel := context.WithTimeout(w.ctx, 10*time.Millisecond)
	defer cancel()

	decode := workload.NewPodDecoder()
	active := map[string]string{} // by pod: its ID, if it is taken
	for batch, err := range store.History(ctx, raftstore.Range{Prefix: workload.Prefix + "pods/"}, since) {
		if err != nil && ctx.Err() == nil {
			w.t.Error(err)
		}

		for _, change := range batch.Changes {
			delete(active, change.KV.Key)
			if p, err := decode(change.KV.Value); err == nil && p.Status.Stop != workload.Delete {
				active[change.KV.Key] = w.judgeID(p, active)
			}
		}

		if len(active) > poolStormMax {
			w.t.Errorf("beyond Max: %v", active)
		}
	}

	if w.hasTakeRecords() {
		w.t.Error("the record of an ID is left")
	}
}

func (w *poolStorm) hasTakeRecords() bool {
	for kv, err := range w.Node("n4").Store.Range(w.ctx, raftstore.Range{Prefix: workload.Prefix + "takes/"}) {
		if err != nil || !strings.HasSuffix(kv.Key, "|") {
			return true
		}
	}
	return false
}

func (w *poolStorm) judgeID(p *workload.Pod, others map[string]string) string {
	if p.Status.Taken == nil {
		return ""
	}

	for other, id := range others {
		if id == p.Status.Taken.ID {
			w.t.Errorf("%s has both %s and %s", id, other, p.Key())
		}
	}
	return p.Status.Taken.ID
}
